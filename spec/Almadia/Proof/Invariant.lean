import Almadia.Cluster
import Almadia.Proof.Stored

/-! # The invariant of a cluster, and what an action must establish to keep it -/

namespace Almadia

section
variable (group : Group) (h : History) (me : NodeId)

structure Node.Valid (n : Node) : Prop where
  stored : ∀ V ∈ n.versions, V.Valid group h me ∧ n.handedOut <+: V.log ∧ Committed group h V.term n.handedOut
  ordered : n.versions.Pairwise (Before h)
  handedOut : n.handedOut <+: n.memory.committed

structure Candidacy (n : Node) (votes : List NodeId) : Prop where
  campaign : ∃ A, Campaign group h n.term n.log A ∧ A <+: n.appliedEntries ∧ changeCount n.memory.committed ≤ changeCount A
  request : ∀ {last}, (n.term, .requestVote last) ∈ n.memory.promises → last = lastId n.log
  votes : ∀ v ∈ votes, Promised h v n.term (.vote me)
  fresh : ∀ L, ¬ h.won n.term me L

structure Leadership (n : Node) (acknowledgements : List (NodeId × Nat)) : Prop where
  won : ∃ L, h.won n.term me L
  log : h.log n.term = n.log
  nonempty : n.log ≠ []
  oneChange : changeCount n.log ≤ changeCount n.appliedEntries + 1
  acknowledged : ∀ it ∈ acknowledgements, Promised h it.1 n.term (.acknowledge it.2)

def Role.Valid (n : Node) : Role → Prop
  | .follower => True
  | .candidate votes => Candidacy group h me n votes
  | .leader acknowledgements => Leadership h me n acknowledgements

def Body.Valid (t : Nat) : Body → Prop
  | .promise p => Promised h me t p
  | .append previous entries commit => ∃ B, previous = lastId B ∧ B ++ entries <+: h.log t ∧ h.log t ≠ [] ∧
    Committed group h t ((B ++ entries).take commit) ∧ changeCount (B ++ entries) ≤ changeCount ((B ++ entries).take commit) + 1
  | .heartbeat peer index => ∃ P, P.length = index ∧ P <+: h.log t ∧ Committed group h t P ∧
    (index = 0 ∨ Acknowledged h peer t index)
  | .committed last => ∃ P, last = lastId P ∧ Genuine h P ∧ Committed group h t P

structure Invariant (cluster : Cluster) : Prop where
  sound : h.Sound group
  disk : ∀ v, h.disk v = (cluster.node v).disk
  node : ∀ v, (cluster.node v).Valid group h v
  role : ∀ v, (cluster.node v).role.Valid group h v (cluster.node v)
  network : ∀ m ∈ cluster.network, m.body.Valid group h m.sender m.term

/-- What is known when the node `n` takes an action. -/
structure Context (n : Node) : Prop where
  sound : h.Sound group
  disks : ∀ v, (h.disk v).Valid group h v
  disk : h.disk me = n.disk
  node : n.Valid group h me
  role : n.role.Valid group h me n

/-- The conditions of the rule hold, and its message is a real one. -/
def Enabled (rule : Rule) : Prop :=
  (∀ m, rule.receives = some m → m.body.Valid group h m.sender m.term) ∧ rule.requires.all (·.2)

/-- The later history `h'` has nothing new about the terms that `me` has won. -/
def Untouched (h' : History) : Prop := ∀ {t L}, h'.won t me L → h.won t me L ∧ h'.log t = h.log t

/-- The result of a rule is valid in a history that differs only in the terms of `me`. -/
def Preserves (rule : Rule) : Prop :=
  ∃ h', Extends h h' ∧ h'.disk = h.disk ∧ h'.Sound group ∧ (∀ v, v ≠ me → Untouched h v h') ∧
    rule.becomes.Valid group h' me ∧ rule.becomes.role.Valid group h' me rule.becomes ∧
    Grows (h.disk me) rule.becomes.disk ∧ ∀ t body, rule.sends = some (t, body) → body.Valid group h' me t

end

variable {group : Group} {h h' : History} {me : NodeId} {n : Node} {rule : Rule} {cluster : Cluster}

namespace Node.Valid

variable (valid : n.Valid group h me)
include valid

theorem memory : n.memory.Valid group h me := (valid.stored _ (by simp [versions])).1

theorem disk : n.disk.Valid group h me := (valid.stored _ (by simp [versions])).1

theorem between {V} (member : V ∈ n.versions) : Before h n.disk V ∧ Before h V n.memory := by
  have := valid.ordered
  have := @Before.refl h
  simp [versions, List.pairwise_append] at *
  grind

theorem disk_before : Before h n.disk n.memory := (valid.between (by simp [versions])).1

theorem applied : n.appliedEntries <+: n.memory.committed := (List.take_prefix _ _).trans valid.handedOut

theorem mono (e : Extends h h') : n.Valid group h' me :=
  ⟨fun V m => (valid.stored V m).imp (·.mono e) (.imp_right (·.mono e)), valid.ordered.imp (·.mono e), valid.handedOut⟩

theorem next {memory} (role) (next : Next group h me n.memory memory) : Node.Valid group h me { n with role, memory } := by
  have handedOut := valid.handedOut.trans next.committed
  refine ⟨fun V member => ?_, ?_, handedOut⟩
  · rcases List.mem_append.1 member with old | new
    · exact valid.stored V (List.mem_append_left _ old)
    · obtain rfl := List.mem_singleton.1 new
      exact ⟨next.valid, handedOut.trans V.committed_prefix, next.valid.committed.shorter handedOut⟩
  · refine List.pairwise_append.2 ⟨(List.pairwise_append.1 valid.ordered).1, by simp, fun V old W new => ?_⟩
    exact List.mem_singleton.1 new ▸ (valid.between (List.mem_append_left _ old)).2.trans next.before

end Node.Valid

theorem Role.Valid.imp {role : Role} {n'} (valid : role.Valid group h me n)
    (candidate : ∀ {votes}, Candidacy group h me n votes → Candidacy group h' me n' votes)
    (leader : ∀ {all}, Leadership h me n all → Leadership h' me n' all) : role.Valid group h' me n' := by
  cases role with
  | follower => trivial
  | candidate => exact candidate valid
  | leader => exact leader valid

theorem Role.Valid.mono {role : Role} (valid : role.Valid group h me n) (e : Extends h h') (same : Untouched h me h') :
    role.Valid group h' me n :=
  valid.imp
    (fun it => ⟨it.campaign.imp fun _ => .imp_left (·.mono e), it.request, fun v m => (e.disk v).kept (it.votes v m),
      fun L won => it.fresh L (same won).1⟩)
    (fun it =>
      have ⟨L, won⟩ := it.won
      ⟨⟨L, e.won won⟩, (same (e.won won)).2.trans it.log, it.nonempty, it.oneChange, fun v m => (e.disk _).kept (it.acknowledged v m)⟩)

theorem Body.Valid.mono {body : Body} {t} (valid : body.Valid group h me t) (e : Extends h h') : body.Valid group h' me t := by
  cases body with
  | promise => exact (e.disk _).kept valid
  | append =>
    obtain ⟨B, previous, led, some, d, one⟩ := valid
    exact ⟨B, previous, led.trans (e.log _), (e.log _).ne_nil some, d.mono e, one⟩
  | heartbeat =>
    obtain ⟨P, index, led, d, ack⟩ := valid
    exact ⟨P, index, led.trans (e.log _), d.mono e, ack.imp_right (·.mono e)⟩
  | committed =>
    obtain ⟨P, last, g, d⟩ := valid
    exact ⟨P, last, g.mono e, d.mono e⟩

namespace Context

variable (known : Context group h me n)
include known

theorem candidacy (is : n.isCandidate) : Candidacy group h me n n.votes := by
  have := known.role
  cases role : n.role <;> simp_all [Node.isCandidate, Node.votes, Role.Valid]

theorem leadership (is : n.isLeader) : Leadership h me n n.acknowledgements := by
  have := known.role
  cases role : n.role <;> simp_all [Node.isLeader, Node.acknowledgements, Role.Valid]

/-- Most rules change nothing in the history, apart from a disk. -/
theorem preserves (node : rule.becomes.Valid group h me) (role : rule.becomes.role.Valid group h me rule.becomes)
    (disk : Grows n.disk rule.becomes.disk := by exact .refl _)
    (sent : ∀ t body, rule.sends = some (t, body) → body.Valid group h me t := by exact nofun) : Preserves group h me rule :=
  ⟨h, .refl _, rfl, known.sound, fun _ _ _ _ won => ⟨won, rfl⟩, node, role, known.disk ▸ disk, sent⟩

theorem sends {requires t body} (valid : Body.Valid group h me t body) :
    Preserves group h me { requires, becomes := n, sends := some (t, body) } :=
  known.preserves known.node known.role (sent := by rintro _ _ ⟨⟩; exact valid)

end Context

theorem Cluster.node_after (v) : (cluster.after me rule).node v = if v = me then rule.becomes else cluster.node v := by
  simp only [after, node]
  induction cluster.nodes <;> grind

theorem Invariant.context (holds : Invariant group h cluster) (v) : Context group h v (cluster.node v) :=
  ⟨holds.sound, fun v => holds.disk v ▸ (holds.node v).disk, holds.disk v, holds.node v, holds.role v⟩

theorem Invariant.after (holds : Invariant group h cluster) (preserves : Preserves group h me rule) :
    ∃ h', Extends h h' ∧ Invariant group h' (cluster.after me rule) := by
  obtain ⟨middle, first, disks, sound, others, node, role, grows, sent⟩ := preserves
  let h' := { middle with disk := fun v => ((cluster.after me rule).node v).disk }
  have second : Extends middle h' := by
    refine ⟨fun _ => List.prefix_rfl, id, fun v => ?_⟩
    simp only [h', disks, Cluster.node_after]
    split
    next same => exact same ▸ grows
    next => exact holds.disk v ▸ .refl _
  have both := first.trans second
  refine ⟨h', both, { sound with elected := fun won => ?_ }, fun _ => rfl, fun v => ?_, fun v => ?_, fun m member => ?_⟩
  · exact (sound.elected won).imp_right (.imp (Nat.le_trans · (second.disk _).term) (·.mono second))
  · rw [Cluster.node_after]
    split
    next same => exact same ▸ node.mono second
    next => exact (holds.node v).mono both
  · rw [Cluster.node_after]
    split
    next same => exact same ▸ role.mono second fun won => ⟨won, rfl⟩
    next other => exact (holds.role v).mono both (others v other)
  · simp only [Cluster.after] at member
    split at member
    · exact (holds.network m member).mono both
    · rcases List.mem_cons.1 member with rfl | old
      · exact (sent _ _ ‹_›).mono second
      · exact (holds.network m old).mono both

theorem Invariant.initial : Invariant group {} {} := by
  have empty (v) : Stored.Valid group {} v {} :=
    ⟨List.prefix_rfl, Nat.le_refl _, Nat.le_refl _, .nil, Nat.zero_le _, nofun, nofun, nofun, nofun, nofun⟩
  refine ⟨⟨by simp +contextual [Genuine], by simp, nofun, nofun⟩, fun _ => rfl, fun v => ⟨?_, ?_, List.prefix_rfl⟩, fun _ => trivial, nofun⟩
  · simpa [Cluster.node, Node.versions] using ⟨empty v, Committed.nil⟩
  · simpa [Cluster.node, Node.versions] using Before.refl

end Almadia
