import Almadia.Node

/-! # The duties of the embedder

These are the only premises of the theorems. They are built into the definitions below, and into `Cluster.lean`.

1. All nodes begin with the same membership, and with an empty log (`Group.initial`). So do nodes that are added later.
2. All nodes reject the same changes (`Group.rejects`).
3. The membership of a node results from its applied entries, also at a start (`Node.membership`).
4. Writes are atomic and ordered, and a durable write stays (`Node.completeWrite`, `Node.restart`).
5. A state machine contains only entries that its node has handed out, in their order (`Node.restart`).
6. The embedder reports a write, and sends the messages that wait for it, only when it is durable. So the rules
   can read `Node.disk`.
7. An id belongs to one node with one disk, and is never reused (`Cluster.node`).
8. The network neither invents nor changes messages, and has none of other groups (`Cluster.network`).
9. All nodes follow `Rules.lean` from their first start: they run this core with `validate_conf_changes`, and use none of
   the features that `docs/proof.md` lists as only tested. -/

namespace Almadia

/-- The choices of the embedder that are the same on all nodes. -/
structure Group where
  initial : Membership
  /-- Whether the embedder rejects a change. The list has its entry, and then all earlier entries, newest first. -/
  rejects : List Entry → Bool := fun _ => false

/-- The membership after these entries, newest first. -/
def Group.replay (group : Group) : List Entry → Membership
  | [] => group.initial
  | entry :: earlier =>
    let before := group.replay earlier
    match entry.payload with
    | .command _ => before
    | .change change => if group.rejects (entry :: earlier) then before else before.changed change

def Group.membershipAfter (group : Group) (log : Log) : Membership := group.replay log.reverse

/-- A change takes effect when it is applied. -/
def Node.membership (node : Node) (group : Group) : Membership := group.membershipAfter node.appliedEntries

/-- The oldest write becomes durable as a whole. -/
def Node.completeWrite (node : Node) : Node :=
  match node.writes with
  | [] => node
  | oldest :: writes => { node with disk := oldest, writes }

/-- A crash loses the memory and the pending writes. The state machine keeps its first `applied` entries
(`Config::applied`), and these count as committed. -/
def Node.restart (node : Node) (applied : Nat) : Node :=
  { disk := node.disk, memory := node.disk.commitTo applied, handedOut := node.handedOut.take applied, applied }

end Almadia
