//! Violations of the rules of `almadia::multi`, as patches for a copy of the core.
//!
//! `hunt.rs` treats them like those of `bugs.rs`, but their random runs are those of
//! `almadia-harness multi`, and the model checker does not run sets.

use crate::bugs::Bug;

/// The value of [`Bug::profile`] that selects the simulator of sets.
pub(crate) const MULTI: &str = "multi";

macro_rules! bug {
    ($id:literal, $what:literal, $file:literal, $from:literal, $to:literal) => {
        Bug {
            id: $id,
            what: $what,
            patches: &[(concat!("multi/", $file), $from, $to)],
            profile: Some(MULTI),
            presets: &[],
        }
    };
}

/// All bugs of the set.
#[rustfmt::skip]
pub(crate) const MULTI_BUGS: &[Bug] = &[
    bug!("G-vote", "a split forgets the vote of an empty replica", "life.rs",
        "voted.unwrap_or_default()", "voted.filter(|_| !crate::bug(\"G-vote\")).unwrap_or_default()"),
    bug!("G-vote-start", "a start that completes a split forgets the vote", "open.rs",
        "(applied, voted), false", "(applied, if crate::bug(\"G-vote-start\") { Default::default() } else { voted }), false"),
    bug!("G-overwrite", "a split overwrites a child that has a later state", "life.rs",
        "it.node.last_log() == LogId::ZERO", "(it.node.last_log() == LogId::ZERO || group.is_child() && crate::bug(\"G-overwrite\"))"),
    bug!("G-overlap", "a refused snapshot is restored", "snapshots.rs",
        "        match admission {", "        match if admission == Admission::Refuse && crate::bug(\"G-overlap\") { Admission::Accept } else { admission } {"),
    bug!("G-two", "two snapshots are admitted at once", "snapshots.rs",
        "(is_needless, may_admit)", "(is_needless, may_admit || crate::bug(\"G-two\"))"),
    bug!("G-displaced", "another group takes the range of a snapshot whose restore has failed", "snapshots.rs",
        "has_state || self.unrestored.is_empty()", "has_state || self.unrestored.is_empty() || crate::bug(\"G-displaced\")"),
    bug!("G-tombstone", "a removal leaves no tombstone", "life.rs",
        "self.tombstones.insert(group, id);", "if !crate::bug(\"G-tombstone\") { self.tombstones.insert(group, id); }"),
    bug!("G-tombstone-start", "a start forgets the tombstones", "open.rs",
        "self.tombstones.insert(group, id);", "if !crate::bug(\"G-tombstone-start\") { self.tombstones.insert(group, id); }"),
    bug!("G-missed", "a replica that has missed its removal asks only its old members", "sleep.rs",
        "let (term, kind) = (Term::ZERO, SignalKind::Ask);", "if crate::bug(\"G-missed\") { return; }\n        let (term, kind) = (Term::ZERO, SignalKind::Ask);"),
    bug!("G-flush", "a batch does not wait for the flush of the engine", "output.rs",
        "take(&mut shared.needs_flush)", "take(&mut shared.needs_flush) && !crate::bug(\"G-flush\")"),
    bug!("G-flush-compaction", "a compaction does not wait for the flush of the engine", "output.rs",
        "in a crash.\n                shared.needs_flush = true;", "in a crash.\n                shared.needs_flush |= !crate::bug(\"G-flush-compaction\");"),
    bug!("G-restore", "a start does not complete a restore", "open.rs",
        "engine.restore(group, snapshot)?;", "if !crate::bug(\"G-restore\") { engine.restore(group, snapshot)?; }"),
    bug!("G-removal", "a start does not complete a removal", "open.rs",
        "if state.is_some() {", "if state.is_some() && !crate::bug(\"G-removal\") {"),
    bug!("G-first", "a start does not complete a first state", "open.rs",
        "        for (group, applied) in states {", "        for (group, applied) in states.into_iter().filter(|_| !crate::bug(\"G-first\")) {"),
    bug!("G-resign", "a leader does not signal its resignation", "replica.rs",
        "self.signal(peer, term, SignalKind::Resigned, shared);", "if !crate::bug(\"G-resign\") { self.signal(peer, term, SignalKind::Resigned, shared); }"),
    bug!("G-loss", "a lost parcel wakes nothing", "links.rs",
        "link.heard != (start, number.wrapping_add(1));", "link.heard != (start, number.wrapping_add(1)) && (parcel.start != start || !crate::bug(\"G-loss\"));"),
];
