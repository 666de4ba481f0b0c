import Almadia.Trace.Check

/-! # The program `check-trace`

It reads the output of `almadia-harness spec`, and stops at the first line that the specification rejects. Its argument
is the number of runs to expect. -/

namespace Almadia.Trace

structure Progress where
  /-- The seed and the profile, until the run ends. -/
  run : Option String := none
  step : Nat := 0
  group : Group := { initial := { incoming := [] } }
  cluster : Cluster := {}
  accepted : Nat := 0
  comparisons : Nat := 0
  leaseReads : Nat := 0
  counts : Array Nat := .replicate actions.length 0

def Progress.next (it : Progress) : String → Parser Progress
  | "step" => return { it with step := ← number }
  | "members" => return { it with group := { initial := ← members, witnesses := ← list number }, cluster := {} }
  | "end" => return { it with run := none, accepted := it.accepted + 1 }
  | "state" => do
    compareState it.group it.cluster (← number)
    return { it with comparisons := it.comparisons + 1 }
  | "has" => do
    let node := it.cluster.node (← number)
    same "the membership" (← members) (sorted (node.knownMembership it.group))
    return it
  | "forwards" => do
    unless (it.cluster.node (← number)).begunReads.contains (← number) do throw "no read has this token"
    return it
  | "leaseRead" => return { it with leaseReads := it.leaseReads + 1 }
  | word => do
    let index := actions.findIdx (·.1 = word)
    let some (_, action) := actions[index]? | throw "this is no action"
    return { it with cluster := ← action it.group it.cluster (← number), counts := it.counts.modify index (· + 1) }

def Progress.read (it : Progress) (line : String) : Except String Progress := do
  if it.run.isNone then
    let ["run", seed, profile] := line.trimAscii.copy.splitOn " " | throw "a run must begin here"
    return { it with run := s!"seed {seed} ({profile})", step := 0 }
  if line.startsWith "failed" then throw "the simulator has stopped the run"
  let (word, numbers) := split line
  match it.next word numbers with
  | .ok (next, []) => return next
  | .ok _ => throw "the line is too long"
  | .error reason => throw s!"node {numbers.headD 0}, {word}: {reason}"

/-- From this number of runs on, each action must occur. -/
def runsForAllActions := 200

def Progress.report (it : Progress) (expected : Nat) : IO UInt32 := do
  for (name, _) in actions, count in it.counts do
    IO.println s!"{"".pushn ' ' (12 - (toString count).length)}{count} {name}"
  IO.println s!"{it.accepted} of {expected} runs accepted, with {it.counts.sum} actions and {it.comparisons} compared states"
  IO.println s!"{it.leaseReads} answers from a lease are not checked"
  if runsForAllActions ≤ expected && it.counts.contains 0 then
    IO.println "error: an action is unused; let the simulator cause it, or remove it"
    return 1
  return if it.accepted = expected && it.run.isNone then 0 else 1

end Almadia.Trace

open Almadia.Trace in
def main (arguments : List String) : IO UInt32 := do
  let [some expected] := arguments.map (·.toNat?)
    | IO.eprintln "usage: almadia-harness spec --seeds N | check-trace N"; return 2
  let input ← IO.getStdin
  let mut progress : Progress := {}
  repeat
    let line ← input.getLine
    if line.isEmpty then break
    match progress.read line with
    | .error reason =>
      IO.print s!"rejected: {progress.run.getD "no run"}, step {progress.step}: {reason}\n  line: {line}"
      return 1
    | .ok next => progress := next
    if progress.run.isNone && progress.accepted % max 50 (expected / 20) = 0 then
      IO.eprintln s!"{progress.accepted} of {expected} runs"
  progress.report expected
