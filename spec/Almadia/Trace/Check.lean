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
  same "the membership" (← members) (sorted (node.knownMembership group))
  if role ≠ "follower" && !(node.knownMembership group).hasVotersOf (node.membership group) then throw "the node lacks voters"

/-- The entries as the node really stores them. -/
def stored (log : Log) : Log := if id ∈ group.witnesses then log.map withoutPayload else log

def compareSnapshot (last : LogId) (entries : Log) : Parser Unit := do
  same "the end of the snapshot" last (lastId entries)
  same "the membership of the snapshot" (← members) (sorted (group.membershipAfter entries))

/-- The real write must turn the previous version into the current one. -/
def compareWrite (node : Node) : Parser Unit := do
  let previous := node.writes.getLastD node.disk
  same "the written hard state" ((← list hardState).headD (hardStateOf previous)) (hardStateOf node.memory)
  let snapshots ← list do
    let last ← position
    compareSnapshot group last (node.log.take last.index)
    return node.memory.committed.take last.index
  let before := stored group id (snapshots.headD previous.log)
  let (first, written) := (← number, ← entries)
  unless written = [] ∨ 0 < first ∧ first ≤ before.length + 1 do throw "the write leaves a gap"
  same "the written log" (if written = [] then before else before.take (first - 1) ++ written) (stored group id node.log)

/-- The content of a message from the leader of the node's term. The trace lacks it for a snapshot, and for removed payloads. -/
def sentBy (leader : NodeId) (content : Body → Option Log) : Parser Log := do
  let term := (cluster.node id).term
  let some found := cluster.network.findSome? fun it => if it.sender = leader ∧ it.term = term then content it.body else none
    | throw "no node has sent this"
  return found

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

def receiveAppend : Parser Cluster := do
  let (leader, previous, received, commit, count) := (← number, ← position, ← entries, ← number, ← number)
  let sent ← sentBy cluster id leader fun
    | .append after sent _ => if after = previous ∧ (sent = received ∨ sent.map withoutPayload = received) then some sent else none
    | _ => none
  take group cluster id (.receiveAppend leader previous sent commit count (sent = received))

def receiveSnapshot : Parser Cluster := do
  let (leader, last, hasData) := (← number, ← position, ← number)
  let sent ← sentBy cluster id leader fun
    | .snapshot sent => if lastId sent = last then some sent else none
    | _ => none
  take group cluster id (.receiveSnapshot leader sent (hasData = 1))

def restart : Parser Cluster := do
  let applied ← position
  let next ← take group cluster id (.restart applied.index)
  let node := next.node id
  same "the last applied entry" applied (lastId node.handedOut)
  same "the hard state on the disk" (← hardState) (hardStateOf node.disk)
  same "the last compacted entry" (← position) (lastId (node.disk.log.take node.compacted))
  same "the log on the disk" (← entries) (stored group id (node.disk.log.drop node.compacted))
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
    ("receiveAppend", receiveAppend),
    ("countAcknowledgement", plain do return .countAcknowledgement (← number) (← number)),
    ("commit", plain do return .commit (← number)),
    ("sendHeartbeat", fun group cluster id => do
      let (term, peer, index) := (← number, ← number, ← number)
      send group cluster id (.sendHeartbeat peer index) term (.heartbeat peer index)),
    ("receiveHeartbeat", plain do return .receiveHeartbeat (← number) (← number)),
    ("learnReadIndex", plain do return .learnReadIndex (← number) (← number) (← number)),
    ("sendSnapshot", fun group cluster id => do
      let (term, last) := (← number, ← position)
      let sent := (cluster.node id).furthest.take last.index
      compareSnapshot group last sent
      send group cluster id (.sendSnapshot last.index) term (.snapshot sent)),
    ("receiveSnapshot", receiveSnapshot),
    ("restore", plain do return .restore (← number)),
    ("compact", plain do return .compact (← number)),
    ("join", plain do return .join),
    ("beginWrite", fun group cluster id => do
      compareWrite group id (cluster.node id)
      take group cluster id .beginWrite),
    ("completeWrite", plain do return .completeWrite),
    ("sendPromise", plain do return .sendPromise (← number) (← promise)),
    ("handOut", fun group cluster id => do
      let (index, limit, awaitsCommit) := (← number, ← number, ← number)
      -- The trace has the limit for early entries, which applies only after the last change.
      let commands := ((cluster.node id).log.take index).reverse.takeWhile (!·.payload.isChange)
      let next ← take group cluster id (.handOut index (min limit commands.length) (awaitsCommit = 1))
      same "the batch to apply" (← entries) (stored group id ((next.node id).handedOut.drop (cluster.node id).handedOut.length))
      return next),
    ("apply", plain do return .apply (← number)),
    ("restart", restart),
    ("beginRead", plain do return .read (.beginRead (← number))),
    ("acceptRead", plain do return .read (.acceptRead (← number, ← number))),
    ("sendRound", fun group cluster id => do
      let (term, round) := (← number, ← number)
      send group cluster id (.read (.sendRound round)) term (.read (.round round))),
    ("answerRound", fun group cluster id => do
      let (term, leader, round) := (← number, ← number, ← number)
      send group cluster id (.read (.answerRound leader round)) term (.read (.confirm leader round))),
    ("countAnswer", plain do return .read (.countAnswer (← number) (← number))),
    ("confirmReads", plain do return .read .confirmReads),
    ("answerRead", fun group cluster id => do
      let (term, read, index) := (← number, (← number, ← number), ← number)
      send group cluster id (.read (.answerRead read index)) term (.read (.answer read index))),
    ("finishRead", plain do return .read (.finishRead (← number) (← number) (← number) (← number))) ]

end Almadia.Trace
