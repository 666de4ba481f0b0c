import Almadia.Proof.Logs
import Almadia.Proof.Quorums

/-! # The history of a run, and why every leader has all committed entries

The proof attaches a history to each cluster. No rule can read it. This file reasons only about histories: if each
election has had a supporting quorum, no leader lacks an entry that was committed in an earlier term. -/

namespace Almadia

structure History where
  /-- The log of the leader of each term, as far as it has grown. -/
  log : Nat → Log := fun _ => []
  /-- `won term node log`: the node has won this term with this log. -/
  won : Nat → NodeId → Log → Prop := fun _ _ _ => False
  /-- `decided term index`: the leader of this term has raised its commit index to this value. -/
  decided : Nat → Nat → Prop := fun _ _ => False
  disk : NodeId → Stored := fun _ => {}

/-- A later version keeps all promises, and adds none for an earlier term. -/
structure Grows (old new : Stored) : Prop where
  term : old.term ≤ new.term
  kept : ∀ {p}, p ∈ old.promises → p ∈ new.promises
  added : ∀ {p}, p ∈ new.promises → p ∈ old.promises ∨ old.term ≤ p.1

theorem Grows.refl (stored) : Grows stored stored := ⟨Nat.le_refl _, id, .inl⟩

theorem Grows.trans {a b c} (x : Grows a b) (y : Grows b c) : Grows a c :=
  ⟨Nat.le_trans x.term y.term, y.kept ∘ x.kept, fun p => (y.added p).elim x.added (.inr ∘ Nat.le_trans x.term)⟩

structure Extends (h h' : History) : Prop where
  log : ∀ t, h.log t <+: h'.log t
  won : ∀ {t c L}, h.won t c L → h'.won t c L
  decided : ∀ {t k}, h.decided t k → h'.decided t k
  disk : ∀ v, Grows (h.disk v) (h'.disk v)

theorem Extends.refl (h) : Extends h h := ⟨fun _ => List.prefix_rfl, id, id, fun _ => .refl _⟩

theorem Extends.trans {a b c} (x : Extends a b) (y : Extends b c) : Extends a c :=
  ⟨fun t => (x.log t).trans (y.log t), y.won ∘ x.won, y.decided ∘ x.decided, fun v => (x.disk v).trans (y.disk v)⟩

section
variable (group : Group) (h : History)

abbrev Promised (v : NodeId) (t : Nat) (p : Promise) : Prop := (t, p) ∈ (h.disk v).promises

def Acknowledged (v : NodeId) (t index : Nat) : Prop := ∃ k, index ≤ k ∧ Promised h v t (.acknowledge k)

/-- The leader of the last term of this log has had this log. -/
def Genuine (L : Log) : Prop := L <+: h.log (lastTerm L)

/-- The leader of term `w` was elected without the entries `P`. -/
def Lacks (w : Nat) (P : Log) : Prop := ∃ c L, h.won w c L ∧ ¬ P <+: L

/-- `L` still has the first `k` entries of the leader of `u`, as far as all later leaders before `bound` have them. -/
def Keeps (bound u k : Nat) (L : Log) : Prop :=
  k ≤ (h.log u).length ∧ ∀ P, P <+: h.log u → P.length ≤ k → P <+: L ∨ ∃ w, u < w ∧ w < bound ∧ Lacks h w P

/-- A voter in term `t` has compared `last` with a log that keeps its earlier acknowledgements. -/
def Compared (bound t : Nat) (promises : List (Nat × Promise)) (last : LogId) : Prop :=
  ∃ M, Genuine h M ∧ isUpToDate last M ∧ ∀ u k, (u, .acknowledge k) ∈ promises → u < t → Keeps h bound u k M

structure Supports (bound t : Nat) (c : NodeId) (L : Log) (v : NodeId) : Prop where
  vote : Promised h v t (.vote c)
  term : t ≤ (h.disk v).term
  compared : Compared h bound t (h.disk v).promises (lastId L)

/-- These entries are committed in this term or earlier. A leader commits `P` with the membership after `A`. -/
inductive Committed : Nat → Log → Prop
  | nil : Committed 0 []
  | commit {t A P} : Committed t A → changeCount P ≤ changeCount A + 1 → P <+: h.log t → lastTerm P = t →
    Quorum group A (Acknowledged h · t P.length) → h.decided t P.length → Committed t P
  | weaken {t u P R} : Committed t P → t ≤ u → R <+: P → Committed u R

/-- A campaign in term `t` with the log `L`, and with the membership after `A`. -/
structure Campaign (t : Nat) (L A : Log) : Prop where
  genuine : Genuine h L
  older : lastTerm L < t
  committed : Committed group h (t - 1) A
  applied : A <+: L
  oneChange : changeCount L ≤ changeCount A + 1

def Elected (bound t : Nat) (c : NodeId) (L : Log) : Prop :=
  ∃ A, Campaign group h t L A ∧ Quorum group A (Supports h bound t c L)

structure History.Sound : Prop where
  tree : ∀ {t P}, P <+: h.log t → Genuine h P ∧ lastTerm P ≤ t
  owned : ∀ {t}, h.log t ≠ [] → ∃ c L, h.won t c L
  unique : ∀ {t c d L M}, h.won t c L → h.won t d M → c = d
  elected : ∀ {t c L}, h.won t c L → L <+: h.log t ∧ t ≤ (h.disk c).term ∧ Elected group h t t c L
  decided : ∀ {t k}, h.decided t k → h.log t ≠ []
  data : ∀ {t c L}, h.won t c L → c ∉ group.witnesses

/-- Leader Completeness for the leaders before `bound`. -/
def Complete (bound : Nat) : Prop := ∀ {u w P}, Committed group h u P → u < w → w < bound → ¬ Lacks h w P

end

variable {group : Group} {h h' : History} {L M P R A : Log} {b t u w k c v : Nat}

/-! ## These facts stay true when the history grows -/

theorem Genuine.mono (e : Extends h h') (g : Genuine h L) : Genuine h' L := g.trans (e.log _)

theorem Acknowledged.mono (e : Extends h h') : Acknowledged h v t k → Acknowledged h' v t k :=
  .imp fun _ => .imp_right (e.disk v).kept

theorem Keeps.mono (e : Extends h h') (keeps : Keeps h b u k L) : Keeps h' b u k L := by
  refine ⟨Nat.le_trans keeps.1 (e.log u).length_le, fun P p short => ?_⟩
  refine (keeps.2 P (prefix_of_shorter p (e.log u) (Nat.le_trans short keeps.1)) short).imp_right ?_
  exact fun ⟨w, x, y, c, L, won, no⟩ => ⟨w, x, y, c, L, e.won won, no⟩

theorem Compared.mono {old new last} (e : Extends h h') (fresh : ∀ {p}, p ∈ new → p ∈ old ∨ t ≤ p.1) :
    Compared h b t old last → Compared h' b t new last :=
  fun ⟨M, g, up, keeps⟩ => ⟨M, g.mono e, up, fun u k p lt => (keeps u k ((fresh p).resolve_right (Nat.not_le.2 lt)) lt).mono e⟩

theorem Committed.mono (e : Extends h h') (d : Committed group h t P) : Committed group h' t P := by
  induction d with
  | nil => exact .nil
  | commit _ few p last q decided ih => exact .commit ih few (p.trans (e.log _)) last (q.imp fun _ => .mono e) (e.decided decided)
  | weaken _ le p ih => exact ih.weaken le p

theorem Campaign.mono (e : Extends h h') (x : Campaign group h t L A) : Campaign group h' t L A :=
  { x with genuine := x.genuine.mono e, committed := x.committed.mono e }

theorem Elected.mono (e : Extends h h') : Elected group h b t c L → Elected group h' b t c L :=
  fun ⟨A, x, q⟩ => ⟨A, x.mono e, q.imp fun v s => ⟨(e.disk v).kept s.vote, Nat.le_trans s.term (e.disk v).term,
    s.compared.mono e fun p => ((e.disk v).added p).imp_right (Nat.le_trans s.term)⟩⟩

theorem Committed.later (d : Committed group h t P) (le : t ≤ u) : Committed group h u P := d.weaken le List.prefix_rfl

theorem Committed.shorter (d : Committed group h t P) (p : R <+: P) : Committed group h t R := d.weaken (Nat.le_refl _) p

/-! ## Consequences of a sound history -/

theorem Genuine.matching (a : Genuine h L) (b : Genuine h M) (same : lastId L = lastId M) : L = M := by
  simp only [lastId, LogId.mk.injEq] at same
  exact (prefix_of_shorter a (same.1 ▸ b) (by omega)).eq_of_length same.2

theorem Committed.origin (d : Committed group h u P) : ∃ w, w ≤ u ∧ P <+: h.log w ∧ Committed group h w P := by
  induction d with
  | nil => exact ⟨0, by omega, by simp, .nil⟩
  | commit a few p last q decided => exact ⟨_, Nat.le_refl _, p, .commit a few p last q decided⟩
  | weaken _ le p ih => obtain ⟨w, _, q, d⟩ := ih; exact ⟨w, by omega, p.trans q, d.shorter p⟩

namespace History.Sound

variable (sound : h.Sound group)
include sound

theorem genuine (g : Genuine h L) (p : P <+: L) : Genuine h P := (sound.tree (p.trans g)).1

theorem has_or_lacks (led : h.log w ≠ []) (P) : P <+: h.log w ∨ Lacks h w P := by
  obtain ⟨c, L, won⟩ := sound.owned led
  by_cases p : P <+: L
  · exact .inl (p.trans (sound.elected won).1)
  · exact .inr ⟨c, L, won, p⟩

theorem has_before (complete : Complete group h b) (d : Committed group h u P) (le : u ≤ w) (lt : w < b)
    (led : h.log w ≠ []) : P <+: h.log w := by
  obtain ⟨x, _, p, d⟩ := d.origin
  by_cases same : x = w
  · exact same ▸ p
  · exact (sound.has_or_lacks led P).resolve_right (complete d (by omega) lt)

theorem agree_before (complete : Complete group h b) (p : Committed group h u P) (r : Committed group h w R)
    (hu : u < b) (hw : w < b) : P <+: R ∨ R <+: P := by
  obtain ⟨x, _, px, dx⟩ := p.origin
  obtain ⟨y, _, ry, dy⟩ := r.origin
  by_cases ex : h.log x = []; · simp_all
  by_cases ey : h.log y = []; · simp_all
  rcases Nat.le_total x y with le | le
  · exact comparable (sound.has_before complete dx le (by omega) ey) ry
  · exact comparable px (sound.has_before complete dy le (by omega) ex)

/-- Raft 5.4.3: a log has a committed entry if it is as up-to-date as a log that has it. -/
theorem upToDate_has (complete : Complete group h b) (d : Committed group h (lastTerm P) P) (p : P <+: M)
    (m : Genuine h M) (l : Genuine h L) (lt : lastTerm L < b) (up : isUpToDate (lastId L) M) : P <+: L := by
  rcases up with later | ⟨same, longer⟩
  · have later : lastTerm M < lastTerm L := later
    have := (sound.tree (p.trans m)).2
    have led : h.log (lastTerm L) ≠ [] := fun empty => by
      have : L = [] := by simpa [Genuine, empty] using l
      simp [this] at later
    refine (comparable (sound.has_before complete d (by omega) lt led) l).resolve_right fun short => ?_
    have := (sound.tree ((short.trans p).trans m)).2
    omega
  · exact p.trans (prefix_of_shorter m (same ▸ l) longer)

/-- The central step. The winner has the entries from which a committing leader had its membership, by induction.
So both memberships differ by at most one change, and a voter has acknowledged the committed entry. -/
theorem winner_has (complete : Complete group h b) (le : t ≤ b) (elected : Elected group h b t c L)
    (d : Committed group h u P) : u < t → P <+: L := by
  obtain ⟨A, campaign, votes⟩ := elected
  induction d with
  | nil => simp
  | weaken _ _ p ih => exact fun _ => p.trans (ih (by omega))
  | @commit u B P earlier few p last acks decided ih =>
    intro lt
    have d := Committed.commit earlier few p last acks decided
    rcases sound.agree_before complete d campaign.committed (by omega) (by omega) with short | long
    · exact short.trans campaign.applied
    have := changeCount_mono long
    have := changeCount_mono (ih lt)
    have := campaign.oneChange
    obtain ⟨v, ⟨k, within, ack⟩, _, _, M, m, up, keeps⟩ := Quorum.overlap (ih lt) campaign.applied (by omega) (by omega) acks votes
    rcases (keeps u k ack lt).2 P p within with has | ⟨w, x, y, lacks⟩
    · exact sound.upToDate_has complete (last ▸ d) has m campaign.genuine (Nat.lt_of_lt_of_le campaign.older le) up
    · exact absurd lacks (complete d x y)

theorem complete (b) : Complete group h b := by
  induction b using Nat.strongRecOn with
  | ind b ih =>
    rintro u w P d lt bound ⟨c, L, won, no⟩
    exact no (sound.winner_has (ih w bound) (Nat.le_refl _) (sound.elected won).2.2 d lt)

theorem leader_has (d : Committed group h t P) (led : h.log t ≠ []) : P <+: h.log t :=
  sound.has_before (sound.complete (t + 1)) d (Nat.le_refl _) (by omega) led

theorem agree (p : Committed group h u P) (r : Committed group h w R) : P <+: R ∨ R <+: P :=
  sound.agree_before (sound.complete (u + w + 1)) p r (by omega) (by omega)

theorem committed_genuine (d : Committed group h t P) : Genuine h P :=
  have ⟨_, _, p, _⟩ := d.origin
  (sound.tree p).1

/-- The number of committed changes determines the membership. -/
theorem same_membership (p : Committed group h u P) (r : Committed group h w R) (same : changeCount P = changeCount R) :
    group.membershipAfter P = group.membershipAfter R := by
  rcases sound.agree p r with x | x
  · exact ((membership_near x (by omega)).resolve_right fun it => by omega).symm
  · exact (membership_near x (by omega)).resolve_right fun it => by omega

/-- Two winners of a term have a voter in common, because each has the applied entries of the other. -/
theorem common_voter {d} (x : Elected group h (t + 1) t c L) (y : Elected group h t t d M) :
    ∃ v, Promised h v t (.vote c) ∧ Promised h v t (.vote d) := by
  have ⟨A, a, p⟩ := x
  have ⟨B, b, q⟩ := y
  have := a.older
  have inL := sound.winner_has (sound.complete _) (by omega) x b.committed (by omega)
  have inM := sound.winner_has (sound.complete _) (by omega) y a.committed (by omega)
  obtain ⟨v, i, j⟩ := Quorum.overlap a.applied inL (Nat.le_trans (changeCount_mono inM) b.oneChange)
    (Nat.le_trans (changeCount_mono inL) a.oneChange) p q
  exact ⟨v, i.vote, j.vote⟩

end Almadia.History.Sound
