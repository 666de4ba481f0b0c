import Almadia.Rules

/-! # The rules for reads (Thesis 6.4)

They change neither a role nor a log. A read on the leader takes the same steps as one on a follower, with messages
from the node to itself. Answers from a lease have no rule.

`read.1` is the node of a read, and `read.2` its token. -/

namespace Almadia.Rule

variable (group : Group) (self : NodeId) (node : Node)

/-- A read begins. Its token consists of the incarnation of the node and a counter. The request has no term. -/
def beginRead (token : Nat) : Rule where
  requires := [(.tokenIsNew, token ∉ node.begunReads)]
  becomes := { node with begunReads := token :: node.begunReads }
  sends := some (0, .read (.request token))

/-- A leader notes a read. Only heartbeats with a new number can confirm it. -/
def acceptRead (read : Read) : Rule where
  receives := some ⟨read.1, 0, .read (.request read.2)⟩
  requires := [(.isLeader, node.isLeader)]
  becomes := { node with rounds.waiting := ⟨read, node.commitIndex, node.rounds.last + 1⟩ :: node.rounds.waiting }

/-- A heartbeat begins a round, or repeats one. -/
def sendRound (number : Nat) : Rule where
  requires := [(.isLeader, node.isLeader)]
  becomes := { node with rounds.last := max node.rounds.last number }
  sends := some (node.term, .read (.round number))

/-- A node in the same term answers, even if that term is not durable. -/
def answerRound (leader : NodeId) (number : Nat) : Rule where
  receives := some ⟨leader, node.term, .read (.round number)⟩
  becomes := node
  sends := some (node.term, .read (.confirm leader number))

/-- A leader counts an answer of its term. -/
def countAnswer (peer : NodeId) (number : Nat) : Rule where
  receives := some ⟨peer, node.term, .read (.confirm self number)⟩
  requires := [(.isLeader, node.isLeader)]
  becomes := { node with rounds.answers := (peer, number) :: node.rounds.answers }

/-- A read is confirmed when a quorum of the current membership has answered its round or a later one. -/
def confirmReads : Rule :=
  let hasQuorum (it : Pending) := (node.membership group).isQuorum fun voter =>
    voter = self || node.rounds.answers.any fun (peer, number) => peer = voter && it.round ≤ number
  { requires := [(.isLeader, node.isLeader)]
    becomes := { node with
      rounds.confirmed := node.rounds.waiting.filter hasQuorum ++ node.rounds.confirmed
      rounds.waiting := node.rounds.waiting.filter fun it => !hasQuorum it } }

/-- The answer is a commit index from after the arrival of the read, and names an entry of the leader's own term.
The code takes the one at the start of the round. -/
def answerRead (read : Read) (index : Nat) : Rule where
  requires := [
    (.isLeader, node.isLeader),
    (.readIsConfirmed, ∃ it ∈ node.rounds.confirmed, it.read = read ∧ it.index ≤ index),
    (.indexIsCommitted, index ≤ node.commitIndex),
    (.entryIsOfOwnTerm, holds node.log ⟨node.term, index⟩)]
  becomes := node
  sends := some (node.term, .read (.answer read index))

/-- The embedder receives the read index. The node can be in a later term by now. -/
def finishRead (leader : NodeId) (term token index : Nat) : Rule where
  receives := some ⟨leader, term, .read (.answer (self, token) index)⟩
  becomes := { node with finishedReads := (token, index) :: node.finishedReads }

end Almadia.Rule
