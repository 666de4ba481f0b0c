import Almadia.Trace.Parse

/-! # The check of one line of a trace

Only `Cluster.step` changes the cluster, so an accepted trace is a `Run`. All other code compares real values with
those of the specification. -/

namespace Almadia.Trace

def same {α} [DecidableEq α] [Repr α] (what : String) (real specified : α) : Parser Unit :=
  unless real = specified do
    throw s!"{what} differs\n  in the code:          {repr real}\n  in the specification: {repr specified}"

def hardStateOf (stored : Stored) : HardState := ⟨stored.term, stored.votedFor.getD 0, stored.commitIndex⟩

def sorted (members : Membership) : Membership :=
  ⟨members.incoming.mergeSort, members.outgoing.mergeSort, members.learners.mergeSort, members.learnersNext.mergeSort⟩

variable (group : Group) (cluster : Cluster) (id : NodeId)

def compareState : Parser Unit := do
  let node := cluster.node id
  let role := if node.isLeader then "leader" else if node.isCandidate then "candidate" else "follower"
  same "the role" (["follower", "candidate", "leader"].getD (← number) "") role
  same "the hard state" (← hardState) (hardStateOf node.memory)
  same "the end of the log" (← position) (lastId node.log)
  same "the membership" (← members) (sorted (node.membership group))

/-- The real write must turn the previous version into the current one. -/
def compareWrite (node : Node) : Parser Unit := do
  let previous := node.writes.getLastD node.disk
  same "the written hard state" ((← list hardState).headD (hardStateOf previous)) (hardStateOf node.memory)
  let (first, written) := (← number, ← entries)
  same "the written log" (if written = [] then previous.log else previous.log.take (first - 1) ++ written) node.log

def take (action : Action) : Parser Cluster := do
  if let some next := cluster.step group id action then return next
  let rule := action.rule group id (cluster.node id)
  match rule.requires.find? (!·.2) with
  | some (condition, _) => throw s!"{repr condition} does not hold"
  | none => throw s!"no node has sent {repr rule.receives}"

def send (action : Action) (term : Nat) (body : Body) : Parser Cluster := do
  let next ← take group cluster id action
  same "the message" (some ⟨id, term, body⟩) next.network.head?
  return next

/-- The actions by their names in a trace. -/
def actions : List (String × (Group → Cluster → NodeId → Parser Cluster)) :=
  let plain (action : Parser Action) := fun group cluster id => action >>= take group cluster id
  [ ("enterTerm", plain do return .enterTerm (← number)),
    ("stepDown", plain do return .stepDown),
    ("campaign", plain do return .campaign),
    ("grantVote", plain do return .grantVote (← number) (← position)),
    ("countVote", plain do return .countVote (← number)),
    ("becomeLeader", plain do return .becomeLeader),
    ("sendCommit", fun group cluster id => do send group cluster id .sendCommit (← number) (.committed (← position))),
    ("learnCommit", plain do return .learnCommit (← number) (← number) (← position)),
    ("propose", plain do return .propose (← payload)),
    ("sendAppend", fun group cluster id => do
      let (term, previous, sent) := (← number, ← position, ← entries)
      send group cluster id (.sendAppend previous.index sent.length) term (.append previous sent (← number))),
    ("receiveAppend", plain do return .receiveAppend (← number) (← position) (← entries) (← number)),
    ("countAcknowledgement", plain do return .countAcknowledgement (← number) (← number)),
    ("commit", plain do return .commit (← number)),
    ("sendHeartbeat", fun group cluster id => do
      let (term, peer, index) := (← number, ← number, ← number)
      send group cluster id (.sendHeartbeat peer index) term (.heartbeat peer index)),
    ("receiveHeartbeat", plain do return .receiveHeartbeat (← number) (← number)),
    ("beginWrite", fun group cluster id => do
      compareWrite (cluster.node id)
      take group cluster id .beginWrite),
    ("completeWrite", plain do return .completeWrite),
    ("sendPromise", plain do return .sendPromise (← number) (← promise)),
    ("handOut", fun group cluster id => do
      let next ← take group cluster id (.handOut (← number))
      same "the batch to apply" (← entries) ((next.node id).handedOut.drop (cluster.node id).handedOut.length)
      return next),
    ("apply", plain do return .apply (← number)),
    ("restart", fun group cluster id => do
      let next ← take group cluster id (.restart (← number))
      same "the hard state on the disk" (← hardState) (hardStateOf (next.node id).disk)
      same "the log on the disk" (← entries) (next.node id).disk.log
      return next) ]

end Almadia.Trace
