import Almadia.Proof.Freshness
import Almadia.Proof.Safety

/-! # The invariant of one read

It says that each step of the read has happened after the history `start`. While the read has not begun, it has no
steps. So `start` can then be replaced by the current history. -/

namespace Almadia

section
variable (group : Group) (start h : History) (read : Read)

/-- The leader `n` of term `t` has used this round. If that was after the arrival of the read, `v` has seen it after `start`. -/
def Heard (n : Node) (v : NodeId) (t round : Nat) : Prop :=
  n.isLeader → n.term = t → round ≤ n.rounds.last ∧ ∀ it ∈ n.rounds.waiting, it.read = read → it.round ≤ round → Within start v t

abbrev Begun (cluster : Cluster) : Prop := read.2 ∈ (cluster.node read.1).begunReads

def ReadBody.Valid (cluster : Cluster) (sender : NodeId) (t : Nat) : ReadBody → Prop
  | .request token => token ∈ (cluster.node sender).begunReads
  | .round number => (∃ L, h.won t sender L) ∧ Heard start read (cluster.node sender) sender t number
  | .confirm leader number => (∃ L, h.won t leader L) ∧ Heard start read (cluster.node leader) sender t number
  | .answer it index => it = read → Begun read cluster ∧ Fresh group start index

structure Reader (begun : Prop) (me : NodeId) (n : Node) : Prop where
  answers : ∀ it ∈ n.rounds.answers, Heard start read n it.1 n.term it.2
  waiting : n.isLeader → ∀ it ∈ n.rounds.waiting, it.read = read → begun ∧ Covers start n.term it.index
  confirmed : n.isLeader → ∀ it ∈ n.rounds.confirmed, it.read = read →
    begun ∧ Covers start n.term it.index ∧ Latest group start n.term
  finished : ∀ it ∈ n.finishedReads, (me, it.1) = read → begun ∧ Fresh group start it.2

structure Reading (cluster : Cluster) : Prop where
  node : ∀ v, Reader group start read (Begun read cluster) v (cluster.node v)
  network : ∀ {sender t body}, ⟨sender, t, .read body⟩ ∈ cluster.network → body.Valid group start h read cluster sender t

/-- A step keeps the messages about a node valid. A node wins a term only once, so its rounds are unique in it. -/
structure Advances (me : NodeId) (n n' : Node) : Prop where
  begun : ∀ {token}, token ∈ n.begunReads → token ∈ n'.begunReads
  heard : ∀ {v t round}, (∃ L, h.won t me L) → Heard start read n v t round → Heard start read n' v t round

/-- What holds for all rules but those for reads. -/
def Rule.IgnoresReads (n : Node) (rule : Rule) : Prop :=
  rule.becomes.begunReads = n.begunReads ∧ rule.becomes.finishedReads = n.finishedReads ∧ (∀ t body, rule.sends ≠ some (t, .read body)) ∧
    (rule.becomes.isLeader → rule.becomes.term = n.term ∧
      (n.isLeader ∧ rule.becomes.rounds = n.rounds ∨ n.isCandidate ∧ rule.becomes.rounds = {}))

end

variable {group : Group} {start h h' : History} {read : Read} {cluster later : Cluster} {me : NodeId} {n : Node} {rule : Rule}

theorem Action.ignoresReads (action : Action) (conditions : (action.rule group me n).requires.all (·.2)) :
    (∃ it, action = .read it) ∨ (action.rule group me n).IgnoresReads n := by
  cases action
  case read it => exact .inl ⟨it, rfl⟩
  all_goals right
  case becomeLeader => exact ⟨rfl, rfl, nofun, fun _ => ⟨rfl, .inr ⟨(Bool.and_eq_true_iff.1 conditions).1, rfl⟩⟩⟩
  case countAcknowledgement => exact ⟨rfl, rfl, nofun, fun _ => ⟨rfl, .inl ⟨(Bool.and_eq_true_iff.1 conditions).1, rfl⟩⟩⟩
  all_goals
    clear conditions
    simp only [Action.rule, Rule.learnCommit, Rule.receiveAppend, Rule.completeWrite, Node.completeWrite]
    try split
  all_goals
    refine ⟨rfl, rfl, nofun, fun is => ?_⟩
    first | exact ⟨rfl, .inl ⟨is, rfl⟩⟩ | exact absurd is Bool.false_ne_true

theorem ReadBody.Valid.after {body : ReadBody} {sender t} (valid : body.Valid group start h read cluster sender t)
    (advances : Advances start h read me (cluster.node me) rule.becomes) : body.Valid group start h read (cluster.after me rule) sender t := by
  have all (v) : Advances start h read v (cluster.node v) ((cluster.after me rule).node v) := by
    rw [Cluster.node_after]
    split
    next same => exact same ▸ advances
    next => exact ⟨id, fun _ => id⟩
  cases body with
  | request => exact (all _).begun valid
  | round | confirm => exact ⟨valid.1, (all _).heard valid.1 valid.2⟩
  | answer => exact fun is => (valid is).imp_left (all _).begun

namespace Reading

variable (reading : Reading group start h read cluster)
include reading

theorem after (advances : Advances start h read me (cluster.node me) rule.becomes)
    (node : Reader group start read (Begun read cluster) me rule.becomes)
    (sent : ∀ t body, rule.sends = some (t, .read body) → body.Valid group start h read (cluster.after me rule) me t) :
    Reading group start h read (cluster.after me rule) := by
  have begun : Begun read cluster → Begun read (cluster.after me rule) :=
    (ReadBody.Valid.after (group := group) (body := .request read.2) (t := 0) · advances)
  refine ⟨fun v => ?_, fun member => ?_⟩
  · have old : Reader group start read (Begun read cluster) v ((cluster.after me rule).node v) := by
      rw [Cluster.node_after]
      split
      next same => exact same ▸ node
      next => exact reading.node v
    exact ⟨old.answers, fun is it x y => (old.waiting is it x y).imp_left begun,
      fun is it x y => (old.confirmed is it x y).imp_left begun, fun it x y => (old.finished it x y).imp_left begun⟩
  · simp only [Cluster.after] at member
    split at member
    · exact (reading.network member).after advances
    · rcases List.mem_cons.1 member with ⟨⟨⟩⟩ | old
      · exact sent _ _ ‹_›
      · exact (reading.network old).after advances

theorem mono (e : Extends h h') : Reading group start h' read cluster := by
  refine ⟨reading.node, fun {_ _ body} member => ?_⟩
  have valid := reading.network member
  cases body with
  | request | answer => exact valid
  | round | confirm => exact valid.imp_left (.imp fun _ => e.won)

/-- Before the read begins, any history can be the start. -/
theorem restart (new : ¬ Begun read cluster) : Reading group h' h read cluster := by
  have heard {c v t round} (old : Heard start read (cluster.node c) v t round) : Heard h' read (cluster.node c) v t round :=
    fun is term => ⟨(old is term).1, fun it x y => absurd ((reading.node c).waiting is it x y).1 new⟩
  refine ⟨fun v => ?_, fun {_ _ body} member => ?_⟩
  · have old := reading.node v
    exact ⟨fun it x => heard (old.answers it x), fun is it x y => absurd (old.waiting is it x y).1 new,
      fun is it x y => absurd (old.confirmed is it x y).1 new, fun it x y => absurd (old.finished it x y).1 new⟩
  · have valid := reading.network member
    cases body with
    | request => exact valid
    | round | confirm => exact valid.imp_right heard
    | answer => exact fun is => absurd (valid is).1 new

variable (known : Context group h me (cluster.node me))
include known

theorem other (ignores : rule.IgnoresReads (cluster.node me)) : Reading group start h read (cluster.after me rule) := by
  obtain ⟨begun, finished, sent, leader⟩ := ignores
  have old := reading.node me
  refine reading.after ⟨(begun ▸ ·), ?_⟩ ⟨fun it member is _ => ?_, fun is => ?_, fun is => ?_, finished ▸ old.finished⟩
    fun t body is => absurd is (sent t body)
  · rintro v t round ⟨L, won⟩ heard is rfl
    obtain ⟨term, ⟨was, same⟩ | ⟨stands, _⟩⟩ := leader is
    · exact same ▸ heard was term.symm
    · exact absurd (term ▸ won) ((known.candidacy stands).fresh L)
  all_goals obtain ⟨term, ⟨was, same⟩ | ⟨_, same⟩⟩ := leader is <;> rw [term, same]
  · exact old.answers it (same ▸ member) was rfl
  · simp [same] at member
  · exact old.waiting was
  · simp
  · exact old.confirmed was
  · simp

theorem action (e : Extends start h) (action : ReadAction) (allowed : cluster.allows (action.rule group me (cluster.node me))) :
    Reading group start h read (cluster.after me (action.rule group me (cluster.node me))) := by
  have old := reading.node me
  cases action <;> simp only [ReadAction.rule] at allowed ⊢
  case beginRead token =>
    refine reading.after ⟨.tail _, fun _ => id⟩ { old with } ?_
    rintro _ _ ⟨⟩
    simp [ReadBody.Valid, Cluster.node_after, Rule.beginRead]
  case acceptRead new =>
    simp [Cluster.allows, Rule.acceptRead] at allowed
    have heard {v t round} (x : Heard start read (cluster.node me) v t round) :
        Heard start read (Rule.acceptRead (cluster.node me) new).becomes v t round := fun is term =>
      ⟨(x is term).1, List.forall_mem_cons.2 ⟨fun _ late => absurd (x is term).1 (Nat.not_le.2 late), (x is term).2⟩⟩
    refine reading.after ⟨id, fun _ => heard⟩ { old with answers := fun it x => heard (old.answers it x), waiting := ?_ } nofun
    refine fun is => List.forall_mem_cons.2 ⟨?_, old.waiting is⟩
    rintro rfl
    exact ⟨reading.network allowed.1, fun x => (known.leadership is).decided (e.decided x)⟩
  case sendRound number =>
    simp [Cluster.allows, Rule.sendRound] at allowed
    have heard {v t round} (x : Heard start read (cluster.node me) v t round) :
        Heard start read (Rule.sendRound (cluster.node me) number).becomes v t round :=
      fun is term => (x is term).imp_left (Nat.le_trans · (Nat.le_max_left _ _))
    refine reading.after ⟨id, fun _ => heard⟩ { old with answers := fun it x => heard (old.answers it x) } ?_
    rintro _ _ ⟨⟩
    refine ⟨(known.leadership allowed).won, ?_⟩
    rw [Cluster.node_after, if_pos rfl]
    exact fun _ _ => ⟨Nat.le_max_right _ _, fun _ _ _ _ => known.within e⟩
  case answerRound leader number =>
    simp [Cluster.allows, Rule.answerRound] at allowed
    obtain ⟨won, heard⟩ := reading.network allowed
    refine reading.after ⟨id, fun _ => id⟩ old ?_
    rintro _ _ ⟨⟩
    exact ReadBody.Valid.after ⟨won, fun is term => ⟨(heard is term).1, fun _ _ _ _ => known.within e⟩⟩ ⟨id, fun _ => id⟩
  case countAnswer peer number =>
    simp [Cluster.allows, Rule.countAnswer] at allowed
    exact reading.after ⟨id, fun _ => id⟩ { old with answers := List.forall_mem_cons.2 ⟨(reading.network allowed.1).2, old.answers⟩ } nofun
  case confirmReads =>
    have heard {v t round} (x : Heard start read (cluster.node me) v t round) :
        Heard start read (Rule.confirmReads group me (cluster.node me)).becomes v t round :=
      fun is term => (x is term).imp_right fun all it member => all it (List.mem_filter.1 member).1
    refine reading.after ⟨id, fun _ => heard⟩ ⟨fun it x => heard (old.answers it x),
      fun is it member => old.waiting is it (List.mem_filter.1 member).1, fun is it member same => ?_, old.finished⟩ nofun
    refine (List.mem_append.1 member).elim (fun new => ?_) (old.confirmed is it · same)
    obtain ⟨waits, quorum⟩ := List.mem_filter.1 new
    have ⟨begun, covers⟩ := old.waiting is it waits same
    refine ⟨begun, covers, known.latest e is quorum fun v agrees => ?_⟩
    simp only [Bool.or_eq_true, List.any_eq_true, Bool.and_eq_true, decide_eq_true_eq] at agrees
    rcases agrees with rfl | ⟨answer, counted, rfl, late⟩
    · exact known.within e
    · exact (old.answers answer counted is rfl).2 it waits same late
  case answerRead asked index =>
    simp [Cluster.allows, Rule.answerRead] at allowed
    obtain ⟨is, ⟨it, member, rfl, least⟩, committed, own⟩ := allowed
    refine reading.after ⟨id, fun _ => id⟩ old ?_
    rintro _ _ ⟨⟩
    refine ReadBody.Valid.after (fun same => ?_) ⟨id, fun _ => id⟩
    obtain ⟨begun, covers, latest⟩ := old.confirmed is it member same
    exact ⟨begun, known.fresh e latest (fun x => Nat.le_trans (covers x) least) committed own⟩
  case finishRead leader term token index =>
    simp [Cluster.allows, Rule.finishRead] at allowed
    exact reading.after ⟨id, fun _ => id⟩ { old with finished := List.forall_mem_cons.2 ⟨reading.network allowed, old.finished⟩ } nofun

end Reading

theorem Run.reading (run : Run group cluster later) (holds : Invariant group start cluster) (reading : Reading group start start read cluster) :
    ∃ h, Extends start h ∧ Invariant group h later ∧ Reading group start h read later := by
  induction run with
  | empty => exact ⟨_, .refl _, holds, reading⟩
  | @step _ me action _ _ step ih =>
    obtain ⟨h, e, holds, reading⟩ := ih
    obtain ⟨h', next, invariant⟩ := holds.step step
    refine ⟨h', e.trans next, invariant, Reading.mono ?_ next⟩
    simp only [Cluster.step, Option.ite_none_right_eq_some, Option.some.injEq] at step
    obtain ⟨allowed, rfl⟩ := step
    rcases action.ignoresReads (Bool.and_eq_true_iff.1 allowed).2 with ⟨it, rfl⟩ | ignores
    · exact reading.action (holds.context me) e it allowed
    · exact reading.other (holds.context me) ignores

theorem Moments.fresh {earlier a b R token index} (moments : Moments group earlier later)
    (r : R <+: (earlier.node a).memory.committed ∨ R <+: (earlier.node a).handedOut) (new : token ∉ (earlier.node b).begunReads)
    (finished : (token, index) ∈ (later.node b).finishedReads) : R.length ≤ index := by
  have initial : Reading group {} {} (b, token) {} := ⟨fun _ => by constructor <;> simp [Cluster.node], nofun⟩
  obtain ⟨_, _, holds, first⟩ := moments.1.reading .initial initial
  obtain ⟨_, _, _, second⟩ := moments.2.reading holds (first.restart new)
  obtain ⟨_, d⟩ := (holds.node a).committed r
  exact ((second.node b).finished _ finished rfl).2 d

end Almadia
