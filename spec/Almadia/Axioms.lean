import Lean.Elab.Command
import Almadia.Counterexamples
import Almadia.Theorems

/-! # The proofs use only the standard axioms of Lean

The build fails if a theorem of the two imported files depends on another axiom, or on an unfinished proof. -/

open Lean in
run_cmd do
  let environment ← getEnv
  let mut count := 0
  for file in [`Almadia.Theorems, `Almadia.Counterexamples] do
    let some index := environment.getModuleIdx? file | throwError "{file} is missing"
    for constant in environment.header.moduleData[index.toNat]!.constants do
      for used in ← collectAxioms constant.name do
        unless used ∈ [``propext, ``Classical.choice, ``Quot.sound] do
          throwError "{constant.name} depends on {used}"
      if constant matches .thmInfo _ && !constant.name.isInternal then count := count + 1
  logInfo m!"{count} theorems depend only on propext, Classical.choice and Quot.sound"
