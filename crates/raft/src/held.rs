//! Output that was taken from the `almadia` node, but that the application receives only in the
//! next `Ready`.

use almadia::{Entries, LogIndex};

#[derive(Default)]
pub(crate) struct Held {
    pub(crate) ready: Option<Box<almadia::Ready>>,
    /// Whether this output contains a vote that the `almadia` node already counts as durable. No
    /// message may leave the node before the vote really is durable.
    pub(crate) has_vote: bool,
}

impl Held {
    /// Adds later output.
    pub(crate) fn add(&mut self, mut next: Box<almadia::Ready>) {
        if let Some(earlier) = self.ready.take() {
            let mut earlier = *earlier;
            prepend(&mut next.messages, &mut earlier.messages);
            prepend(
                &mut next.messages_after_persist,
                &mut earlier.messages_after_persist,
            );
            prepend(&mut next.read_states, &mut earlier.read_states);
            if next.snapshot.is_none() {
                prepend(&mut next.committed_entries, &mut earlier.committed_entries);
            }
            add_writes(earlier, &mut next);
        }
        self.ready = Some(next);
    }
}

/// Returns the new output of the `almadia` node, if there is any.
#[inline(always)]
pub(crate) fn next<S: almadia::Storage>(
    node: &mut almadia::RawNode<S>,
) -> Option<Box<almadia::Ready>> {
    if node.applies_from_storage() {
        return next_from_storage(node);
    }
    // An error can only mean that the node has halted. Then this crate panics.
    node.ready().ok().flatten()
}

/// The node returns the committed entries in its storage and those in its memory separately.
/// Programs expect them together.
#[cold]
fn next_from_storage<S: almadia::Storage>(
    node: &mut almadia::RawNode<S>,
) -> Option<Box<almadia::Ready>> {
    let mut both = Held::default();
    both.add(node.ready().ok().flatten()?);
    if !node.applies_from_storage() {
        node.ready()
            .into_iter()
            .flatten()
            .for_each(|it| both.add(it));
    }
    both.ready
}

pub(crate) fn prepend<T>(list: &mut Vec<T>, earlier: &mut Vec<T>) {
    match list.is_empty() {
        true => std::mem::swap(list, earlier),
        false => drop(list.splice(..0, earlier.drain(..))),
    }
}

/// Adds the writes of an earlier `Ready` to a later one, because the application has not processed
/// the earlier one.
pub(crate) fn add_writes(earlier: almadia::Ready, to: &mut almadia::Ready) {
    to.must_sync |= earlier.must_sync;
    to.hard_state = to.hard_state.or(earlier.hard_state);
    if to.snapshot.is_some() {
        return;
    }
    to.snapshot = earlier.snapshot;
    let first = to.entries.first().and_then(Entries::first_id);
    let first = first.map_or(u64::MAX, |id| id.index.0);
    let kept = earlier.entries.into_iter().filter_map(|run| {
        let start = run.first_id()?.index.0;
        let run = run.slice(0, first.saturating_sub(start) as usize);
        (!run.is_empty()).then_some(run)
    });
    to.entries.splice(..0, kept);
}

/// The two numbers of a `Ready`. `own` counts the `Ready`s that the application receives, so it
/// increases with each of them. `native` is the number of the last `almadia::Ready` whose output
/// the application has received.
///
/// If a `Ready` contains no new output of the `almadia` node, only `own` increases. So several
/// `Ready`s can have the same `native` number.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Number {
    pub(crate) own: u64,
    pub(crate) native: u64,
}

pub(crate) fn note_applied<S: almadia::Storage>(
    node: &mut almadia::RawNode<S>,
    applied: Option<u64>,
) {
    if let Some(applied) = applied.filter(|&it| it > node.last_applied().0) {
        // The node has returned this index, so it does not refuse it.
        drop(node.applied(LogIndex(applied)));
    }
}

pub(crate) fn has_writes(ready: &almadia::Ready) -> bool {
    ready.hard_state.is_some() || ready.snapshot.is_some() || !ready.entries.is_empty()
}
