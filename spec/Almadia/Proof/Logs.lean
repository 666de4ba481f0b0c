import Almadia.Log

/-! # Facts about logs and their beginnings -/

namespace Almadia

variable {A B C : Log} {i j : Nat}

theorem comparable (a : A <+: C) (b : B <+: C) : A <+: B ∨ B <+: A := List.prefix_or_prefix_of_prefix a b

theorem prefix_of_shorter (a : A <+: C) (b : B <+: C) (h : A.length ≤ B.length) : A <+: B :=
  List.prefix_of_prefix_length_le a b h

theorem changeCount_mono (h : A <+: B) : changeCount A ≤ changeCount B := h.sublist.countP_le

theorem take_length_eq (h : A <+: B) : B.take A.length = A := (List.prefix_iff_eq_take.1 h).symm

theorem take_eq_of_prefix (h : A <+: B) (short : i ≤ A.length) : B.take i = A.take i := by
  obtain ⟨_, rfl⟩ := h
  exact List.take_append_of_le_length short

theorem take_mono (A : Log) (h : i ≤ j) : A.take i <+: A.take j := List.take_prefix_take_left h

@[simp] theorem lastTerm_nil : lastTerm [] = 0 := rfl

@[simp] theorem lastTerm_concat (entry) : lastTerm (A ++ [entry]) = entry.term := by simp [lastTerm]

theorem changeCount_concat (entry) : changeCount (A ++ [entry]) = changeCount A + if entry.payload.isChange then 1 else 0 := by
  simp [changeCount, List.countP_cons]

theorem holds_le {id} (h : holds A id) : id.index ≤ A.length := by
  have := congrArg LogId.index h
  simp [lastId] at this
  omega

/-- If equal positions mean equal logs, a merge yields the received log, unless the own log contains it. -/
theorem merge_eq (base own received : Log)
    (matching : ∀ P Q, P <+: base ++ own → Q <+: base ++ received → lastId P = lastId Q → P = Q) :
    merge own received = if received <+: own then own else received := by
  fun_induction merge own received generalizing base with
  | case1 => simp
  | case2 => simp
  | case3 old own new received same ih =>
    have : old = new := by
      simpa using matching (base ++ [old]) (base ++ [new]) (by simp) (by simp) (by simp [lastId, same])
    subst this
    rw [ih (base ++ [old]) (by simpa using matching)]
    by_cases h : received <+: own <;> simp [h]
  | case4 old own new received differs =>
    have : new ≠ old := by grind
    simp [this]

end Almadia
