import Almadia.Cluster

/-! # The values in a trace

`harness/src/spec/lines.rs` writes them as numbers. A list begins with its length, and a variant with its number. -/

namespace Almadia.Trace

abbrev Parser := StateT (List Nat) (Except String)

def number : Parser Nat := fun
  | [] => throw "the line ends too early"
  | first :: rest => pure (first, rest)

def list {α} (item : Parser α) : Parser (List α) := do
  let mut items := #[]
  for _ in [:← number] do items := items.push (← item)
  return items.toList

def position : Parser LogId := return ⟨← number, ← number⟩

structure HardState where
  term : Nat
  /-- 0 stands for no vote. -/
  votedFor : Nat
  commitIndex : Nat
  deriving DecidableEq, Repr

def hardState : Parser HardState := return ⟨← number, ← number, ← number⟩

def members : Parser Membership := return ⟨← list number, ← list number, ← list number, ← list number⟩

def memberChange : Parser MemberChange := do
  match ← number with
  | 0 => return .addVoter (← number)
  | 1 => return .addLearner (← number)
  | 2 => return .remove (← number)
  | 3 => return .nothing
  | _ => throw "unknown change"

def payload : Parser Payload := do
  match ← number with
  | 0 => return .command (← number)
  | 1 => return .change (.single (← memberChange))
  | 2 => return .change (.enterJoint (← list memberChange))
  | 3 => return .change .leaveJoint
  | _ => throw "unknown payload"

def entries : Parser Log := list do return ⟨← number, ← payload⟩

/-- What a witness keeps of an entry. In a trace, the command 1 stands for a removed payload. -/
def withoutPayload (entry : Entry) : Entry :=
  if let .command (_ + 1) := entry.payload then { entry with payload := .command 1 } else entry

def promise : Parser Promise := do
  match ← number with
  | 0 => return .requestVote (← position)
  | 1 => return .vote (← number)
  | 2 => return .acknowledge (← number)
  | _ => throw "unknown promise"

/-- The numbers in a line, and the word among them. -/
def split (line : String) : String × List Nat := Id.run do
  let mut word := ""
  let mut numbers := #[]
  let mut value := 0
  let mut inNumber := false
  for byte in line.toUTF8.push 32 do
    if 48 ≤ byte && byte ≤ 57 then
      value := value * 10 + (byte - 48).toNat
      inNumber := true
    else if 32 < byte then
      word := word.push (Char.ofUInt8 byte)
    else if inNumber then
      numbers := numbers.push value
      value := 0
      inNumber := false
  return (word, numbers.toList)

end Almadia.Trace
