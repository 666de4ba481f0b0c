//! Test cases for entries and hard states.
//!
//! Owns the steps of these test cases. Must not depend on how results are checked.

use almadia::{Bytes, Entry, HardState, LogId, LogIndex, Payload, Term};

use super::super::model::Action;
use super::super::{Subject, Write, plan};
use super::{Done, Script, plain, snapshot, with_data};

/// Checks an empty log, without any write.
pub(super) fn empty<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.check()
}

pub(super) fn several_writes<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.append_at(&[(1, 1)])?;
    script.append_at(&[(1, 2), (1, 3)])?;
    script.reopen()?;
    script.append_at(&[(3, 4)])?;
    script.append_at(&[(3, 5), (7, 6)])
}

/// Makes one write that contains several consecutive runs of entries.
pub(super) fn several_runs<S: Subject>(script: &mut Script<'_, S>) -> Done {
    let runs = vec![
        vec![plain(1, 1)],
        vec![plain(1, 2), plain(2, 3)],
        vec![plain(2, 4), plain(2, 5), plain(5, 6)],
    ];
    let write = script.entries(runs);
    script.write(write)
}

pub(super) fn many_entries<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.append(
        (1..=400)
            .map(|index| plain(1 + index / 100, index))
            .collect(),
    )?;
    script.append((401..=800).map(|index| plain(5, index)).collect())
}

pub(super) fn large_entry<S: Subject>(script: &mut Script<'_, S>) -> Done {
    let large: Vec<u8> = (0..1 << 20).map(|at: u32| at.to_be_bytes()[3]).collect();
    script.append(vec![plain(1, 1), with_data(1, 2, large), plain(1, 3)])
}

/// Writes entries of very different sizes, to test the size limits of `Storage::entries`.
/// `compare.rs` chooses the limits.
pub(super) fn max_bytes<S: Subject>(script: &mut Script<'_, S>) -> Done {
    let sizes = [1000, 0, 1, 24, 25, 100, 0, 0, 500];
    let entries = sizes.iter().zip(1..);
    let entries = entries.map(|(&size, index)| with_data(1, index, vec![7; size]));
    script.append(entries.collect())?;
    // Each check requests different random ranges.
    for _ in 0..10 {
        script.check()?;
    }
    Ok(())
}

/// Writes entries without data, without a context, and without both. For example, the entry at the
/// beginning of a term has no data.
pub(super) fn empty_payloads<S: Subject>(script: &mut Script<'_, S>) -> Done {
    let context = |index, context: &'static str| Entry {
        context: Bytes::from_static(context.as_bytes()),
        ..with_data(1, index, "")
    };
    script.append(vec![
        with_data(1, 1, ""),
        context(2, "a context"),
        with_data(1, 3, ""),
    ])?;
    let both = Entry {
        context: Bytes::from_static(b"a context"),
        ..plain(1, 4)
    };
    script.append(vec![both, context(5, ""), with_data(1, 6, vec![0, 255])])
}

pub(super) fn membership_changes<S: Subject>(script: &mut Script<'_, S>) -> Done {
    let changes = plan::membership_changes().into_iter().zip(1..);
    let entries = changes.map(|(change, index)| Entry {
        id: LogId::new(2, index),
        payload: Payload::Change(change.into()),
        context: Bytes::from(vec![1; usize::try_from(index % 3).unwrap_or_default()]),
    });
    script.append(entries.collect())
}

/// Replaces uncommitted entries, as later leaders do. There may be fewer new entries than old ones,
/// the same number, or more.
pub(super) fn conflicting_suffix<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.append_at(&[(1, 1), (1, 2), (1, 3), (1, 4), (1, 5)])?;
    script.hard_state(1, None, 2)?;
    script.append_at(&[(2, 4)])?;
    script.reopen()?;
    script.append_at(&[(3, 3), (3, 4)])?;
    script.append_at(&[(4, 4), (4, 5), (4, 6), (4, 7)])?;
    script.reopen()?;
    script.append_at(&[(5, 3)])
}

/// Replaces all entries in the log, with and without a snapshot before them.
pub(super) fn whole_log_replaced<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.append_at(&[(1, 1), (1, 2), (1, 3)])?;
    script.append_at(&[(2, 1), (2, 2)])?;
    script.reopen()?;
    script.install(snapshot(3, 10))?;
    script.append_at(&[(3, 11), (3, 12)])?;
    script.append_at(&[(4, 11)])
}

/// Writes entries that are already stored, completely or partly.
pub(super) fn same_entries_again<S: Subject>(script: &mut Script<'_, S>) -> Done {
    for _ in 0..2 {
        script.append_at(&[(1, 1), (1, 2), (1, 3)])?;
    }
    script.append_at(&[(1, 3), (1, 4)])?;
    script.append_at(&[(1, 4)])
}

/// Changes the term, the vote and the commit index. Between these changes, also writes entries
/// without a hard state. Such a write must not change the stored hard state.
pub(super) fn hard_state<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.hard_state(1, Some(1), 0)?;
    script.reopen()?;
    script.append_at(&[(1, 1), (1, 2)])?;
    script.reopen()?;
    script.hard_state(2, None, 1)?;
    script.reopen()?;
    script.hard_state(2, Some(0), 2)?;
    script.reopen()?;
    script.append_at(&[(2, 3)])?;
    script.reopen()?;
    script.hard_state(Term::MAX.0, Some(3), 3)
}

/// Stores votes before the log contains any entries.
pub(super) fn hard_state_alone<S: Subject>(script: &mut Script<'_, S>) -> Done {
    for term in 1..4 {
        script.hard_state(term, None, 0)?;
        script.hard_state(term, Some(term), 0)?;
    }
    Ok(())
}

/// Writes commit indexes without an fsync. They may be lost when the process ends, unless a later
/// write had an fsync.
pub(super) fn commit_without_fsync<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.append_at(&[(1, 1), (1, 2), (1, 3), (1, 4)])?;
    script.hard_state(1, None, 1)?;
    script.hard_state(1, None, 2)?;
    script.reopen()?;
    script.hard_state(1, None, 3)?;
    script.append_at(&[(1, 5)])?;
    script.reopen()
}

/// Makes writes without any data, because a `Ready` may contain no data to persist.
pub(super) fn nothing_to_write<S: Subject>(script: &mut Script<'_, S>) -> Done {
    script.write(Write::default())?;
    script.append_at(&[(1, 1)])?;
    script.write(Write::default())?;
    script.reopen()?;
    script.write(Write::default())
}

/// Makes several writes before the first one is acknowledged, as an asynchronous disk does. Later
/// writes replace entries of earlier writes.
pub(super) fn writes_at_once<S: Subject>(script: &mut Script<'_, S>) -> Done {
    let state = |term, commit| HardState {
        current_term: Term(term),
        voted_for: None,
        commit_index: LogIndex(commit),
    };
    let write = |entries: Vec<Entry>, hard_state| Write {
        must_sync: !entries.is_empty(),
        entries: vec![entries.into()],
        hard_state,
        snapshot: None,
    };
    let first = write(
        vec![plain(1, 1), plain(1, 2), plain(1, 3)],
        Some(state(1, 0)),
    );
    let second = write(vec![plain(1, 4)], Some(state(1, 1)));
    let third = write(vec![plain(2, 3)], Some(state(2, 1)));
    let mut last = write(Vec::new(), Some(state(2, 3)));
    last.entries.clear();
    script.perform(&Action::Write(vec![first, second]))?;
    script.perform(&Action::Write(vec![third, last]))
}

/// Writes entries with the largest possible terms and indexes.
pub(super) fn large_indexes<S: Subject>(script: &mut Script<'_, S>) -> Done {
    let (term, last) = (Term::MAX.0, LogIndex::MAX.0);
    script.install(snapshot(1 << 33, 1 << 40))?;
    script.append_at(&[(1 << 33, (1 << 40) + 1), (1 << 34, (1 << 40) + 2)])?;
    script.reopen()?;
    script.install(snapshot(term - 2, last - 5))?;
    script.append_at(&[(term - 1, last - 4), (term - 1, last - 3)])?;
    script.append_at(&[
        (term, last - 3),
        (term, last - 2),
        (term, last - 1),
        (term, last),
    ])?;
    script.hard_state(term, Some(0), last)
}
