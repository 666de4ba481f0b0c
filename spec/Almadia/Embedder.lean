import Almadia.Node

/-! # The duties of the embedder

These are the only premises of the theorems. They are built into the definitions and the conditions that this list names.

1. All nodes begin with an empty log. They have the same membership (`Group.initial`), or none (`Rule.join`).
2. With `membership_from_log`, the group begins with one voter, whose first change adds itself. A node that joins then
   finds the true voters in the log (`logAddsEveryVoter`, `joining_node_finds_members`). No node can check this.
3. All nodes reject the same changes (`Group.rejects`). The node enforces the rest: it accepts only the next committed
   change. `force_unsafe_conf_change` is outside the proof.
4. The membership of a node results from its applied entries, also at a start and in a snapshot (`Node.membership`).
   `Applied` keeps the two together, and a used log does not start without it. If a program stores them separately, the
   node refuses a membership that its log or its past changes contradict.
5. Writes are atomic and ordered, and a durable write stays (`Node.completeWrite`, `Node.restart`).
6. A state machine and its snapshots contain exactly what its node has handed out, up to some entry (`Node.restart`,
   `Rule.sendSnapshot`). `Applied::advance` refuses a gap, and the node uses no state that was discarded.
7. The embedder reports a write, sends the messages that wait for it, and restores its snapshot only when it is
   durable. So the rules can read `Node.disk`. Entries that are handed out wait for no write (`Rule.apply`). The node
   stops if `advance` skips a `Ready`, or if the storage lacks a snapshot or one of the first writes.
8. The embedder compacts only entries that are applied and within the stored commit index (`Rule.compact`). At a start,
   the state machine has at least these (`snapshotIsRestored`). The node enforces this second part.
9. An id belongs to one node with one disk, and is never reused (`Cluster.node`). Neither is an incarnation (`tokenIsNew`).
10. The network invents no messages, and has none of other groups (`Cluster.network`). It changes a message only
    with `remove_payloads`. The messages of the specification always have their data, so the condition `hasPayloads`
    excludes no run. Only the trace check uses it, to reject a real data node that accepts a message without data.
11. A node is a witness always or never (`Group.witnesses`). One theorem needs a node with data in every quorum
    (`Group.quorumsHaveData`).
12. All nodes follow the rules from their first start: they run this core. It enforces that changes do not overlap.
    Only `almadia-raft` replaces this check with its own.
13. The embedder serves a read only when its state machine has applied the read index. `read_contains_committed` is about
    this index. The node enforces this: it returns a read only when the index is reported as applied.

The rustdoc of each call states the duties that concern it. `tests/duties.rs` lists these places. -/

namespace Almadia

/-- The choices of the embedder that are the same on all nodes. -/
structure Group where
  initial : Membership
  /-- Whether the embedder rejects a change. The list has its entry, and then all earlier entries, newest first. -/
  rejects : List Entry → Bool := fun _ => false
  /-- The nodes that store no data of commands. Their logs in the specification keep it, so that a theorem can name
  an entry. It never leaves them, because only a leader sends entries (`witness_never_leads`). -/
  witnesses : List NodeId := []

/-- The membership after these entries, newest first. -/
def Group.replay (group : Group) : List Entry → Membership
  | [] => group.initial
  | entry :: earlier =>
    let before := group.replay earlier
    match entry.payload with
    | .command _ => before
    | .change change => if group.rejects (entry :: earlier) then before else before.changed change

def Group.membershipAfter (group : Group) (log : Log) : Membership := group.replay log.reverse

def Group.withoutMembers (group : Group) : Group := { group with initial := { incoming := [] } }

/-- A change takes effect when it is applied. -/
def Node.membership (node : Node) (group : Group) : Membership := group.membershipAfter node.appliedEntries

/-- The membership as far as the node knows it. Before its first snapshot, a node that joins knows only the members that
its applied entries have added. By duty 2, that is no member or `Node.membership`. -/
def Node.knownMembership (node : Node) (group : Group) : Membership :=
  let knowsAll : Bool := match node.membersFrom with
    | none => false
    | some index => index ≤ node.applied
  node.membership (if knowsAll then group else group.withoutMembers)

/-- No membership up to the end of this log has a quorum that consists of witnesses. -/
def Group.quorumsHaveData (group : Group) (log : Log) : Prop :=
  ∀ before quorum, before <+: log → (group.membershipAfter before).isQuorum quorum →
    ∃ id, quorum id ∧ (group.membershipAfter before).isVoter id ∧ id ∉ group.witnesses

/-- The oldest write becomes durable as a whole. -/
def Node.completeWrite (node : Node) : Node :=
  match node.writes with
  | [] => node
  | oldest :: writes => { node with disk := oldest, writes }

/-- A crash loses the memory and the pending writes. The state machine begins with `applied` entries (`Config::applied`),
and can be ahead of the log. These count as committed if the log has the last one. -/
def Node.restart (node : Node) (applied : Nat) : Node :=
  let handedOut := node.furthest.take applied
  let memory := if holds node.disk.log (lastId handedOut) then node.disk.commitTo handedOut.length else node.disk
  { node with role := .follower, rounds := {}, writes := [], memory, handedOut, applied }

end Almadia
