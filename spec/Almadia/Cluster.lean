import Almadia.Reads

/-! # A cluster, and its runs -/

namespace Almadia

inductive ReadAction
  | beginRead (token : Nat)
  | acceptRead (read : Read)
  | sendRound (number : Nat)
  | answerRound (leader : NodeId) (number : Nat)
  | countAnswer (peer : NodeId) (number : Nat)
  | confirmReads
  | answerRead (read : Read) (index : Nat)
  | finishRead (leader : NodeId) (term token index : Nat)

def ReadAction.rule (group : Group) (self : NodeId) (node : Node) : ReadAction → Rule
  | .beginRead token => .beginRead node token
  | .acceptRead read => .acceptRead node read
  | .sendRound number => .sendRound node number
  | .answerRound leader number => .answerRound node leader number
  | .countAnswer peer number => .countAnswer self node peer number
  | .confirmReads => .confirmReads group self node
  | .answerRead read index => .answerRead node read index
  | .finishRead leader term token index => .finishRead self node leader term token index

inductive Action
  | enterTerm (term : Nat)
  | stepDown
  | campaign
  | grantVote (candidate : NodeId) (last : LogId)
  | countVote (voter : NodeId)
  | becomeLeader
  | sendCommit
  | learnCommit (sender : NodeId) (term : Nat) (last : LogId)
  | propose (payload : Payload)
  | sendAppend (previous : Nat) (count : Nat)
  | receiveAppend (leader : NodeId) (previous : LogId) (entries : Log) (leaderCommit count : Nat) (hasPayloads : Bool)
  | countAcknowledgement (peer : NodeId) (index : Nat)
  | commit (index : Nat)
  | sendHeartbeat (peer : NodeId) (index : Nat)
  | receiveHeartbeat (leader : NodeId) (index : Nat)
  | learnReadIndex (leader : NodeId) (token index : Nat)
  | sendSnapshot (index : Nat)
  | receiveSnapshot (leader : NodeId) (entries : Log) (hasPayloads : Bool)
  | restore (index : Nat)
  | compact (index : Nat)
  | join
  | beginWrite
  | completeWrite
  | sendPromise (term : Nat) (promise : Promise)
  | handOut (index early : Nat) (awaitsCommit : Bool)
  | apply (index : Nat)
  | restart (applied : Nat)
  | read (action : ReadAction)

def Action.rule (group : Group) (self : NodeId) (node : Node) : Action → Rule
  | .enterTerm term => .enterTerm node term
  | .stepDown => .stepDown node
  | .campaign => .campaign group self node
  | .grantVote candidate last => .grantVote node candidate last
  | .countVote voter => .countVote self node voter
  | .becomeLeader => .becomeLeader group self node
  | .sendCommit => .sendCommit node
  | .learnCommit sender term last => .learnCommit node sender term last
  | .propose payload => .propose node payload
  | .sendAppend previous count => .sendAppend node previous count
  | .receiveAppend leader previous entries leaderCommit count hasPayloads =>
    .receiveAppend group self node leader previous entries leaderCommit count hasPayloads
  | .countAcknowledgement peer index => .countAcknowledgement node peer index
  | .commit index => .commit group self node index
  | .sendHeartbeat peer index => .sendHeartbeat node peer index
  | .receiveHeartbeat leader index => .receiveHeartbeat self node leader index
  | .learnReadIndex leader token index => .learnReadIndex self node leader token index
  | .sendSnapshot index => .sendSnapshot node index
  | .receiveSnapshot leader entries hasPayloads => .receiveSnapshot group self node leader entries hasPayloads
  | .restore index => .restore node index
  | .compact index => .compact node index
  | .join => .join node
  | .beginWrite => .beginWrite node
  | .completeWrite => .completeWrite node
  | .sendPromise term promise => .sendPromise node term promise
  | .handOut index early awaitsCommit => .handOut node index early awaitsCommit
  | .apply index => .apply node index
  | .restart applied => .restart node applied
  | .read action => action.rule group self node

structure Cluster where
  /-- The nodes that have taken an action. -/
  nodes : List (NodeId × Node) := []
  /-- All messages that were ever sent. A node can receive each of them at any time, again, or never. -/
  network : List Message := []

namespace Cluster

/-- There is a node for every number. -/
def node (cluster : Cluster) (id : NodeId) : Node := (cluster.nodes.lookup id).getD {}

def allows (cluster : Cluster) (rule : Rule) : Bool :=
  rule.receives.all (· ∈ cluster.network) && rule.requires.all (·.2)

def after (cluster : Cluster) (id : NodeId) (rule : Rule) : Cluster where
  nodes := (id, rule.becomes) :: cluster.nodes.filter (·.1 ≠ id)
  network := match rule.sends with
    | none => cluster.network
    | some (term, body) => ⟨id, term, body⟩ :: cluster.network

/-- The cluster after an action of one node, or `none` if the rule does not allow it. -/
def step (group : Group) (cluster : Cluster) (id : NodeId) (action : Action) : Option Cluster :=
  let rule := action.rule group id (cluster.node id)
  if cluster.allows rule then some (cluster.after id rule) else none

end Cluster

/-- `Run group first last`: any number of steps, or none, leads from `first` to `last`. -/
inductive Run (group : Group) (first : Cluster) : Cluster → Prop
  | empty : Run group first first
  | step {before id action after} :
    Run group first before → before.step group id action = some after → Run group first after

/-- Two moments in the life of a cluster that has begun with empty nodes. They can be the same moment. -/
def Moments (group : Group) (earlier later : Cluster) : Prop := Run group {} earlier ∧ Run group earlier later

end Almadia
