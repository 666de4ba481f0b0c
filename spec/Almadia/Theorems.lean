import Almadia.Proof.Reads

/-! # The theorems

They hold for any group, and for any number of nodes, terms, entries, changes and crashes. `earlier` and `later` are
any two moments of a run, and `a` and `b` are any two nodes. Both can be the same. The first five are the properties
in Figure 3 of the Raft paper. Read `→` as "then", and skip the proof after `:=`. -/

namespace Almadia

variable {group : Group} {earlier later : Cluster} {a b : NodeId}

/-- A term has at most one leader. -/
theorem election_safety (run : Moments group earlier later) :
    (earlier.node a).isLeader → (later.node b).isLeader → (earlier.node a).term = (later.node b).term →
    a = b :=
  fun x y same => (run.leaders x y same).1

/-- A leader only appends to its log. -/
theorem leader_append_only (run : Moments group earlier later) :
    (earlier.node a).isLeader → (later.node a).isLeader → (earlier.node a).term = (later.node a).term →
    (earlier.node a).log <+: (later.node a).log :=
  fun x y same => (run.leaders x y same).2

/-- If two logs have an entry with the same index and term, they are equal up to and including it. -/
theorem log_matching (run : Moments group earlier later) (id : LogId) :
    holds (earlier.node a).log id → holds (later.node b).log id →
    (earlier.node a).log.take id.index = (later.node b).log.take id.index :=
  run.logs

/-- Once a node has committed entries, each leader of its term or of a later one has them.  In the paper,
`a` is the leader that commits them. -/
theorem leader_completeness (run : Moments group earlier later) :
    (later.node b).isLeader → (earlier.node a).term ≤ (later.node b).term →
    (earlier.node a).memory.committed <+: (later.node b).log :=
  run.leader_has

/-- All state machines receive the same entry at the same position, also across restarts. Positions begin at 0,
and `log[position]? = some x` means that the log has the entry `x` there. -/
theorem state_machine_safety (run : Moments group earlier later) (position : Nat) (x y : Entry) :
    (earlier.node a).handedOut[position]? = some x → (later.node b).handedOut[position]? = some y →
    x = y :=
  run.machines

/-- The entries that a node has committed, or has passed to its state machine. After a crash, the latter can be more. -/
abbrev Node.hasCommitted (node : Node) (entries : Log) : Prop :=
  entries <+: node.memory.committed ∨ entries <+: node.handedOut

/-- Committed entries stay on the disks of a quorum, of the membership after them or before their last change. -/
theorem committed_stays_durable (run : Moments group earlier later) (entries : Log) :
    (earlier.node a).hasCommitted entries → entries ≠ [] →
    ∃ before, before <+: entries ∧ changeCount entries ≤ changeCount before + 1 ∧
      ∃ quorum, (group.membershipAfter before).isQuorum quorum ∧ ∀ id, quorum id → entries <+: (later.node id).disk.log :=
  run.durable

/-- A snapshot replaces only committed entries, whichever writes a crash keeps.  -/
theorem compacted_is_committed (run : Moments group earlier later) :
    ∀ version ∈ (later.node a).versions, (later.node a).compacted ≤ version.commitIndex :=
  fun _ => run.compacted

/-- A read contains all that was committed before it began. -/
theorem read_contains_committed (run : Moments group earlier later) (entries : Log) (token index : Nat) :
    (earlier.node a).hasCommitted entries → token ∉ (earlier.node b).begunReads →
    (token, index) ∈ (later.node b).finishedReads → entries.length ≤ index :=
  run.fresh

/-- A witness never leads. So the entries and snapshots in all messages come from a node with their data. -/
theorem witness_never_leads (run : Moments group earlier later) : (later.node a).isLeader → a ∉ group.witnesses :=
  run.leader_stores_data

/-- The quorum that keeps a committed command has a voter with data. -/
theorem committed_keeps_data (run : Moments group earlier later) (entries : Log) :
    group.quorumsHaveData entries → (earlier.node a).hasCommitted entries → entries ≠ [] →
    ∃ before, before <+: entries ∧ changeCount entries ≤ changeCount before + 1 ∧
      ∃ quorum, (group.membershipAfter before).isQuorum quorum ∧ (∀ id, quorum id → entries <+: (later.node id).disk.log) ∧
        ∃ id, quorum id ∧ (group.membershipAfter before).isVoter id ∧ id ∉ group.witnesses :=
  run.data

/-- A log has at most one change beyond its commit index: in memory, in each write, and on the disk. -/
theorem one_uncommitted_change (run : Moments group earlier later) :
    ∀ version ∈ (later.node a).versions, changeCount version.log ≤ changeCount version.committed + 1 :=
  fun _ => run.changes

/-- If the only first voter adds itself with the first change, a node without members finds the same membership in the log
from there on. These lists have the newest entry first. -/
theorem joining_node_finds_members (founder : NodeId) (term : Nat) (before after : List Entry) :
    let addition : Entry := ⟨term, .change (.single (.addVoter founder))⟩
    group.initial = { incoming := [founder] } → changeCount before = 0 → group.rejects (addition :: before) = false →
    group.withoutMembers.replay (after ++ addition :: before) = group.replay (after ++ addition :: before) :=
  replay_joined after

/-- A quorum before a single or joint change shares a node with each quorum after it. -/
theorem quorums_overlap (members : Membership) (change : Change) (before after : NodeId → Bool) :
    members.isQuorum before → (members.changed change).isQuorum after → ∃ id, before id ∧ after id :=
  Membership.changed_overlaps

end Almadia
