import Almadia.Membership

/-! # Logs

The first entry has the index 1, so `log.take index` is the log up to and including that index.
`a <+: b` means that the log `b` begins with the log `a`. -/

namespace Almadia

inductive Payload
  /-- A command for the state machine. 0 stands for the empty entry of a new leader. -/
  | command (data : Nat)
  | change (change : Change)
  deriving DecidableEq, Repr

structure Entry where
  term : Nat
  payload : Payload
  deriving DecidableEq, Repr

abbrev Log := List Entry

/-- The position of an entry. Both numbers are 0 for the position before the first entry. -/
structure LogId where
  term : Nat
  index : Nat
  deriving DecidableEq, Repr

def Payload.isChange : Payload → Bool
  | .command _ => false
  | .change _ => true

def lastTerm (log : Log) : Nat := (log.getLast?.map (·.term)).getD 0

def lastId (log : Log) : LogId := { term := lastTerm log, index := log.length }

/-- Whether the log has an entry with this index and this term. -/
abbrev holds (log : Log) (id : LogId) : Prop := lastId (log.take id.index) = id

/-- Whether a log that ends at `last` is at least as up-to-date as `log` (Raft 5.4.1). -/
abbrev isUpToDate (last : LogId) (log : Log) : Prop :=
  lastTerm log < last.term ∨ (lastTerm log = last.term ∧ log.length ≤ last.index)

/-- The number of membership changes. -/
def changeCount (log : Log) : Nat := log.countP (·.payload.isChange)

/-- Combines own entries with the entries of a leader that begin at the same index. Removes own entries
only from the first one whose term differs (Raft 5.3). -/
def merge : (own received : Log) → Log
  | own, [] => own
  | [], received => received
  | old :: own, new :: received =>
    if old.term = new.term then old :: merge own received else new :: received

end Almadia
