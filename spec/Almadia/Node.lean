import Almadia.Log

/-! # Messages, and the state of a node -/

namespace Almadia

/-- The content of a message that waits for the disk of its sender. -/
inductive Promise
  | requestVote (last : LogId)
  | vote (candidate : NodeId)
  /-- The log of the sender equals that of the leader up to this index. -/
  | acknowledge (index : Nat)
  deriving DecidableEq, Repr

/-- A read: the node on which it has begun, and its token. -/
abbrev Read := NodeId × Nat

/-- No message about reads waits for a disk. -/
inductive ReadBody
  | request (token : Nat)
  /-- The number of a round, as a part of a heartbeat. -/
  | round (number : Nat)
  /-- The answer to such a heartbeat. -/
  | confirm (leader : NodeId) (round : Nat)
  | answer (read : Read) (index : Nat)
  deriving DecidableEq, Repr

/-- Other messages of the core can only make a node enter a term, step down or campaign. A node may do
that at any time, so they are left out. -/
inductive Body
  | promise (promise : Promise)
  | append (previous : LogId) (entries : Log) (leaderCommit : Nat)
  | heartbeat (receiver : NodeId) (leaderCommit : Nat)
  /-- The last committed entry, as a part of a vote request, a pre-vote request or a refusal. -/
  | committed (last : LogId)
  /-- A snapshot stands for these entries. A real one has their last position, and the state and the membership after them. -/
  | snapshot (entries : Log)
  | read (body : ReadBody)
  deriving DecidableEq, Repr

structure Message where
  sender : NodeId
  /-- The term of the sender. On the wire, a pre-vote request contains the next one. -/
  term : Nat
  body : Body
  deriving DecidableEq, Repr

/-- One version of the state that a node stores: in its memory, in a write, or on its disk. -/
structure Stored where
  term : Nat := 0
  votedFor : Option NodeId := none
  commitIndex : Nat := 0
  /-- All entries from the index 1 on. A real node has a snapshot in place of the first `Node.compacted` ones.
  A real witness lacks the data of the commands: see `Group.witnesses`. -/
  log : Log := []
  /-- The messages that may leave once this version is durable, with their terms: the `messages_after_persist`
  of this write and of all earlier ones. A real disk does not contain them, so adding one needs no write.
  For example, a vote is first only in the memory, then also in a write, and may leave when the disk has it.
  The own vote among those of the disk stands for `vote_is_durable()`, and a leader's own acknowledgement for
  `durability.log()`. -/
  promises : List (Nat × Promise) := []

/-- A pre-candidate counts as a follower. -/
inductive Role
  | follower
  | candidate (votes : List NodeId)
  /-- A match index is at most the highest of these acknowledgements, so it may also fall (Deviation D4). -/
  | leader (acknowledgements : List (NodeId × Nat))

/-- A read at a leader, with the commit index at its arrival and the first round that has begun later. -/
structure Pending where
  read : Read
  index : Nat
  round : Nat

/-- What a leader knows about reads. -/
structure Rounds where
  /-- The highest number that a heartbeat has had. -/
  last : Nat := 0
  /-- The peers that have answered heartbeats, with the numbers of these. -/
  answers : List (NodeId × Nat) := []
  waiting : List Pending := []
  confirmed : List Pending := []

structure Node where
  role : Role := .follower
  memory : Stored := {}
  /-- The writes that are not durable yet, oldest first. -/
  writes : List Stored := []
  disk : Stored := {}
  /-- The entries that the state machine has, or has received to apply. -/
  handedOut : Log := []
  /-- The number of these entries that count as applied. Their membership changes are in effect. -/
  applied : Nat := 0
  /-- The longest that `handedOut` has been. The embedder can have saved the state after any part of it. -/
  furthest : Log := []
  /-- The number of entries that the disk has only as a snapshot. -/
  compacted : Nat := 0
  /-- The applied index from which the node knows all members. On a node that joins, this is the end of its first snapshot. -/
  membersFrom : Option Nat := some 0
  rounds : Rounds := {}
  /-- The tokens of all reads that have ever begun here, and the read indexes that the embedder has received.
  These are records for the theorems, so they outlast a crash. -/
  begunReads : List Nat := []
  finishedReads : List (Nat × Nat) := []

def Stored.committed (stored : Stored) : Log := stored.log.take stored.commitIndex

def Stored.commitTo (stored : Stored) (index : Nat) : Stored :=
  { stored with commitIndex := max stored.commitIndex index }

def Stored.promise (stored : Stored) (promise : Promise) : Stored :=
  { stored with promises := (stored.term, promise) :: stored.promises }

def Stored.enterTerm (stored : Stored) (term : Nat) : Stored := { stored with term, votedFor := none }

def Stored.voteFor (stored : Stored) (candidate : NodeId) : Stored :=
  Stored.promise { stored with votedFor := some candidate } (.vote candidate)

/-- A leader appends an entry. Like a follower, it acknowledges the entry when it is durable. -/
def Stored.appendOwn (stored : Stored) (payload : Payload) : Stored :=
  let log := stored.log ++ [{ term := stored.term, payload }]
  Stored.promise { stored with log } (.acknowledge log.length)

/-- Adds an acknowledgement of these entries, if this version has them and the term. -/
def Stored.acknowledge (term : Nat) (entries : Log) (stored : Stored) : Stored :=
  if stored.term = term ∧ entries <+: stored.log then stored.promise (.acknowledge entries.length) else stored

namespace Node

abbrev term (node : Node) : Nat := node.memory.term

abbrev log (node : Node) : Log := node.memory.log

abbrev commitIndex (node : Node) : Nat := node.memory.commitIndex

def isLeader (node : Node) : Bool := node.role matches .leader _

def isCandidate (node : Node) : Bool := node.role matches .candidate _

def votes (node : Node) : List NodeId := if let .candidate votes := node.role then votes else []

def acknowledgements (node : Node) : List (NodeId × Nat) := if let .leader all := node.role then all else []

def appliedEntries (node : Node) : Log := node.handedOut.take node.applied

def withHandedOut (node : Node) (entries : Log) : Node :=
  { node with handedOut := entries, furthest := if node.furthest.length < entries.length then entries else node.furthest }

abbrev hasAppliedAllChanges (node : Node) : Prop :=
  changeCount node.memory.committed ≤ changeCount node.appliedEntries

/-- All versions of the stored state, oldest first. -/
def versions (node : Node) : List Stored := node.disk :: node.writes ++ [node.memory]

/-- Acknowledges the log up to `index`. The message waits only for the first write that contains the current
term and these entries. If the disk has them already, it does not wait. -/
def acknowledge (node : Node) (index : Nat) : Node :=
  let add := Stored.acknowledge node.term (node.log.take index)
  { node with memory := add node.memory, writes := node.writes.map add, disk := add node.disk }

/-- The node follows a leader whose log equals `log` up to `last`. It commits at most up to there, and acknowledges
that index or a higher commit index (Figure 2, Deviation D3). -/
def accept (node : Node) (log : Log) (last leaderCommit : Nat) : Node :=
  let memory := Stored.commitTo { node.memory with log } (min leaderCommit last)
  acknowledge { node with role := .follower, memory } (max node.commitIndex last)

/-- Whether a leader has the acknowledgement of a peer for this index. -/
def peerHas (node : Node) (peer : NodeId) (index : Nat) : Bool :=
  node.acknowledgements.any fun (sender, last) => sender = peer && index ≤ last

/-- Whether a durable write of this leader's term reaches this index. -/
def diskHas (node : Node) (index : Nat) : Bool :=
  node.disk.promises.any fun
    | (term, .acknowledge last) => term = node.term && index ≤ last
    | _ => false

end Almadia.Node
