import Almadia.Embedder

/-! # The quorums of two memberships overlap if at most one change lies between them -/

namespace Almadia

theorem count_le_of_disjoint {p q : NodeId → Bool} (apart : ¬ ∃ v, p v ∧ q v) (voters : List NodeId) :
    voters.countP p + voters.countP q ≤ voters.length := by
  induction voters <;> grind

def Overlap (a b : List NodeId) : Prop := ∀ p q, isMajority a p → isMajority b q → ∃ v, p v ∧ q v

theorem Overlap.same (voters) : Overlap voters voters := by
  intro p q hp hq
  false_or_by_contra
  have := count_le_of_disjoint ‹_› voters
  grind [isMajority]

theorem Overlap.insert (voters id) : Overlap voters (voters.insert id) := by
  by_cases member : id ∈ voters
  · simpa [member] using Overlap.same voters
  intro p q hp hq
  rw [List.insert_of_not_mem member] at hq
  false_or_by_contra
  have := count_le_of_disjoint ‹_› voters
  grind [isMajority]

theorem Overlap.erase (voters id) : Overlap voters (voters.erase id) := by
  by_cases member : id ∈ voters
  · intro p q hp hq
    have same := List.perm_cons_erase member
    rw [isMajority, same.countP_eq, same.length_eq] at hp
    generalize voters.erase id = others at hp hq
    false_or_by_contra
    have := count_le_of_disjoint ‹_› others
    grind [isMajority]
  · simpa [List.erase_of_not_mem member] using Overlap.same voters

theorem outgoing_stays (changes : List MemberChange) (members : Membership) :
    (changes.foldl .changeMember members).outgoing = members.outgoing := by
  induction changes generalizing members with
  | nil => rfl
  | cons change _ ih => cases change <;> grind [Membership.changeMember, Membership.without]

theorem Membership.majority {members : Membership} {p} (h : members.isQuorum p) : isMajority members.incoming p := by
  grind [isQuorum]

theorem Membership.changed_overlaps {members : Membership} {change p q} (hp : members.isQuorum p)
    (hq : (members.changed change).isQuorum q) : ∃ v, p v ∧ q v := by
  have same := Overlap.same _ p q (majority hp)
  cases change with
  | leaveJoint => exact same (majority hq :)
  | enterJoint changes =>
    have := outgoing_stays changes { members with outgoing := members.incoming }
    apply same
    grind [changed, isQuorum]
  | single change =>
    have hq := majority hq
    simp only [changed] at hq
    split at hq
    · cases change with
      | addVoter id => exact Overlap.insert _ id p q (majority hp) hq
      | addLearner id => exact Overlap.erase _ id p q (majority hp) (by grind [changeMember, without])
      | remove id => exact Overlap.erase _ id p q (majority hp) hq
      | nothing => exact same hq
    · exact same hq

variable {group : Group} {A B C : Log}

theorem replay_near (newer earlier : List Entry) (few : changeCount newer ≤ 1) :
    group.replay (newer ++ earlier) = group.replay earlier ∨
      (changeCount newer = 1 ∧ ∃ change, group.replay (newer ++ earlier) = (group.replay earlier).changed change) := by
  induction newer with
  | nil => simp
  | cons entry newer ih =>
    have count : changeCount (entry :: newer) = changeCount newer + if entry.payload.isChange then 1 else 0 :=
      List.countP_cons
    simp only [List.cons_append, Group.replay]
    cases h : entry.payload <;> simp [h, Payload.isChange] at count <;> grind

theorem replay_joined {founder term before} (after : List Entry) (alone : group.initial = { incoming := [founder] })
    (first : changeCount before = 0) (accepted : group.rejects (⟨term, .change (.single (.addVoter founder))⟩ :: before) = false) :
    group.withoutMembers.replay (after ++ ⟨term, .change (.single (.addVoter founder))⟩ :: before) =
      group.replay (after ++ ⟨term, .change (.single (.addVoter founder))⟩ :: before) := by
  induction after with
  | nil =>
    have initial (it : Group) : it.replay before = it.initial := by
      simpa [first, Group.replay] using replay_near (group := it) before [] (by omega)
    simp [Group.replay, initial, Group.withoutMembers, alone, accepted, Membership.changed, Membership.changeMember, Membership.without]
  | cons _ _ ih =>
    simp only [List.cons_append, Group.replay, ih]
    rfl

theorem membership_near (h : A <+: B) (few : changeCount B ≤ changeCount A + 1) :
    group.membershipAfter B = group.membershipAfter A ∨
      (changeCount A < changeCount B ∧ ∃ change, group.membershipAfter B = (group.membershipAfter A).changed change) := by
  obtain ⟨rest, rfl⟩ := h
  have count : changeCount (A ++ rest) = changeCount A + changeCount rest.reverse := by simp [changeCount]
  simp only [Group.membershipAfter, List.reverse_append]
  exact (replay_near rest.reverse A.reverse (by omega)).imp_right fun h => ⟨by omega, h.2⟩

/-- A quorum of the membership after `applied` has this property. -/
def Quorum (group : Group) (applied : Log) (property : NodeId → Prop) : Prop :=
  ∃ agrees, (group.membershipAfter applied).isQuorum agrees ∧ ∀ v, agrees v → property v

theorem Quorum.imp {p q} (h : Quorum group A p) (f : ∀ v, p v → q v) : Quorum group A q :=
  let ⟨agrees, quorum, all⟩ := h; ⟨agrees, quorum, fun v x => f v (all v x)⟩

theorem Quorum.meet {p q} (h : A <+: B) (few : changeCount B ≤ changeCount A + 1) :
    Quorum group A p → Quorum group B q → ∃ v, p v ∧ q v := by
  rintro ⟨a, ha, fa⟩ ⟨b, hb, fb⟩
  suffices ∃ v, a v ∧ b v by grind
  rcases membership_near (group := group) h few with same | ⟨_, _, next⟩
  · exact Overlap.same _ a b (Membership.majority ha) (Membership.majority (same ▸ hb))
  · exact Membership.changed_overlaps ha (next ▸ hb)

theorem Quorum.overlap {p q} (a : A <+: C) (b : B <+: C) (ab : changeCount A ≤ changeCount B + 1)
    (ba : changeCount B ≤ changeCount A + 1) (hp : Quorum group A p) (hq : Quorum group B q) : ∃ v, p v ∧ q v := by
  rcases List.prefix_or_prefix_of_prefix a b with h | h
  · exact meet h ba hp hq
  · exact (meet h ab hq hp).imp fun _ => And.symm

end Almadia
