import Almadia.Proof.Invariant

/-! # The rules for the disk and the state machine keep the invariant -/

namespace Almadia.Context

variable {group : Group} {h : History} {me : NodeId} {n : Node} (known : Context group h me n)
include known

/-- A role does not depend on writes, and stays valid when more entries are applied. -/
theorem role_stays {writes disk handedOut applied} (more : n.appliedEntries <+: handedOut.take applied) :
    n.role.Valid group h me { n with writes, disk, handedOut, applied } :=
  known.role.imp (fun it => { it with campaign := it.campaign.imp fun _ => .imp_right (.imp_left (·.trans more)) })
    fun it => { it with oneChange := Nat.le_trans it.oneChange (Nat.succ_le_succ (changeCount_mono more)) }

theorem beginWrite : Preserves group h me (.beginWrite n) := by
  refine known.preserves ⟨fun V member => known.node.stored V ?_, ?_, known.node.handedOut⟩ (known.role_stays List.prefix_rfl)
  · simpa [Rule.beginWrite, Node.versions] using member
  · exact List.pairwise_append.2 ⟨known.node.ordered, by simp, fun V old W new => List.mem_singleton.1 new ▸ (known.node.between old).2⟩

theorem completeWrite : Preserves group h me (.completeWrite n) := by
  unfold Rule.completeWrite Node.completeWrite
  split
  next => exact known.preserves known.node known.role
  next oldest writes pending =>
    have ⟨stored, ordered, handedOut⟩ := known.node
    rw [Node.versions, pending] at stored ordered
    have ⟨first, ordered⟩ := List.pairwise_cons.1 ordered
    exact known.preserves ⟨fun V member => stored V (.tail _ member), ordered, handedOut⟩ (known.role_stays List.prefix_rfl)
      (first oldest (.head _)).toGrows

theorem sendPromise {term promise} (enabled : Enabled group h (.sendPromise n term promise)) :
    Preserves group h me (.sendPromise n term promise) := by
  simp [Enabled, Rule.sendPromise, ← known.disk] at enabled
  exact known.sends enabled.2

theorem handOut {index} (enabled : Enabled group h (.handOut n index)) : Preserves group h me (.handOut n index) := by
  simp [Enabled, Rule.handOut] at enabled
  obtain ⟨new, within, durable, term, _⟩ := enabled
  have more : n.handedOut <+: n.log.take index :=
    List.prefix_take_iff.2 ⟨known.node.handedOut.trans n.memory.committed_prefix, Nat.le_of_lt new⟩
  have d : Committed group h n.disk.term (n.log.take index) := by
    rcases term with same | stored
    · exact same ▸ known.node.memory.committed.shorter (take_mono _ within)
    · exact known.node.disk.committed.shorter (List.prefix_take_iff.2 ⟨durable _ (.head _), Nat.le_trans (List.length_take_le _ _) stored⟩)
  simp only [Rule.handOut, List.prefix_iff_eq_append.1 more]
  refine known.preserves ⟨fun V member => ?_, known.node.ordered, take_mono _ within⟩ (known.role_stays ?_)
  · exact ⟨(known.node.stored V member).1, durable V member, d.later (known.node.between member).1.term⟩
  · exact List.prefix_take_iff.2 ⟨(List.take_prefix _ _).trans more, List.length_take_le _ _⟩

theorem apply {index} (enabled : Enabled group h (.apply n index)) : Preserves group h me (.apply n index) := by
  simp [Enabled, Rule.apply] at enabled
  exact known.preserves { known.node with } (known.role_stays (take_mono _ (Nat.le_of_lt enabled.1)))

theorem restart {applied} (enabled : Enabled group h (.restart n applied)) : Preserves group h me (.restart n applied) := by
  simp [Enabled, Rule.restart] at enabled
  obtain ⟨valid, has, d⟩ := known.node.stored n.disk (.head _)
  have has := (List.take_prefix applied _).trans has
  have d := d.shorter (List.take_prefix applied _)
  have next := valid.commitTo has d
  rw [List.length_take_of_le enabled] at next
  refine known.preserves ⟨?_, List.pairwise_pair.2 next.before, ?_⟩ trivial
  · exact List.forall_mem_cons.2 ⟨⟨valid, has, d⟩, List.forall_mem_singleton.2 ⟨next.valid, has, d⟩⟩
  · exact List.prefix_take_iff.2 ⟨has, Nat.le_trans (List.length_take_le _ _) (Nat.le_max_right _ _)⟩

end Almadia.Context
