/-! # Memberships, their changes and their quorums

The counterpart of `src/membership.rs` and `src/quorum.rs`. -/

namespace Almadia

abbrev NodeId := Nat

structure Membership where
  /-- The voters. In a joint configuration, these are the new voters. -/
  incoming : List NodeId
  /-- The old voters of a joint configuration. Otherwise empty. -/
  outgoing : List NodeId := []
  learners : List NodeId := []
  /-- The outgoing voters that become learners when the joint configuration ends. -/
  learnersNext : List NodeId := []
  deriving DecidableEq, Repr

inductive MemberChange
  | addVoter (id : NodeId)
  | addLearner (id : NodeId)
  | remove (id : NodeId)
  | nothing
  deriving DecidableEq, Repr

inductive Change
  /-- Changes one member, without a joint configuration (Thesis 4.1). -/
  | single (change : MemberChange)
  /-- Changes any number of members, and enters a joint configuration (Thesis 4.3). -/
  | enterJoint (changes : List MemberChange)
  | leaveJoint
  deriving DecidableEq, Repr

def isMajority (voters : List NodeId) (agrees : NodeId → Bool) : Bool :=
  voters.length < 2 * voters.countP agrees

namespace Membership

/-- A quorum is a majority of the voters. A joint configuration needs a majority of both sets. -/
def isQuorum (members : Membership) (agrees : NodeId → Bool) : Bool :=
  isMajority members.incoming agrees && (members.outgoing = [] || isMajority members.outgoing agrees)

def isVoter (members : Membership) (id : NodeId) : Bool :=
  id ∈ members.incoming || id ∈ members.outgoing

def hasVotersOf (members other : Membership) : Bool :=
  members.incoming.isPerm other.incoming && members.outgoing.isPerm other.outgoing

def without (members : Membership) (id : NodeId) : Membership :=
  { members with
    incoming := members.incoming.erase id
    learners := members.learners.erase id
    learnersNext := members.learnersNext.erase id }

def changeMember (members : Membership) : MemberChange → Membership
  | .addVoter id => { members.without id with incoming := members.incoming.insert id }
  | .addLearner id =>
    let others := members.without id
    if id ∈ members.outgoing then { others with learnersNext := id :: others.learnersNext }
    else { others with learners := id :: others.learners }
  | .remove id => members.without id
  | .nothing => members

/-- The membership after a change. An impossible change has no effect. -/
def changed (members : Membership) : Change → Membership
  | .single change =>
    let next := members.changeMember change
    if members.outgoing = [] ∧ next.incoming ≠ [] then next else members
  | .enterJoint changes =>
    let next := changes.foldl changeMember { members with outgoing := members.incoming }
    if members.outgoing = [] ∧ members.incoming ≠ [] ∧ next.incoming ≠ [] then next else members
  | .leaveJoint => { incoming := members.incoming, learners := members.learnersNext ++ members.learners }

end Almadia.Membership
