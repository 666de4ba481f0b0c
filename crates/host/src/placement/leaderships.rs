//! Informs the user's program when this host begins or ceases to lead a group of any sort.
//!
//! A listener keeps only the difference between what its program knows and the present. So a slow
//! program needs no growing queue.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::copy::CatalogCopy;
use crate::group::GroupsView;
use crate::log::GroupId;
use crate::membership::CATALOG;
use crate::small::SortedMap;

/// This host has begun or ceased to lead a group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LeadershipEvent {
    /// The id of the group. The first group has the id 1.
    pub group: u64,
    /// The name of a placed group. An [adoption](crate::Placement::adopt) repeats the last event
    /// with the new name.
    pub name: Option<String>,
    /// The term in which this host leads the group, or `None` if it no longer does. Another host
    /// can have led between two terms.
    pub term: Option<u64>,
}

/// The changes of the groups that a host leads.
/// [`Replicated::leadership_events`](crate::Replicated::leadership_events) returns this.
///
/// Use them to start and stop the work of a leader, and to drop its caches. Never drop locks at an
/// event, because a transaction of the new term can already hold them. A host can learn late that
/// it was replaced, so only a [`Fence`](crate::Fence) protects writes. Unlike a handle, this value
/// does not keep its host running.
#[derive(Debug)]
pub struct LeadershipEvents {
    lists: Arc<Mutex<Lists>>,
    signals: Receiver<()>,
}

#[derive(Debug, Default)]
struct Lists {
    /// The last returned event of each group that the program takes for led.
    known: SortedMap<GroupId, LeadershipEvent>,
    due: SortedMap<GroupId, LeadershipEvent>,
}

/// The engine's end of [`LeadershipEvents`].
pub(crate) struct Listener {
    lists: Arc<Mutex<Lists>>,
    signals: Sender<()>,
}

#[derive(Default)]
pub(crate) struct Leaderships(Vec<Listener>);

impl Lists {
    /// Records how this host leads a group now. Returns whether an event is due. `led` is `None` if
    /// it does not lead. A change back to the state that the program knows cancels the due event.
    fn set(&mut self, group: GroupId, led: Option<LeadershipEvent>) -> bool {
        let known = self.known.get(&group);
        if known == led.as_ref() {
            self.due.remove(&group);
            return false;
        }
        let ended = || {
            known.map(|it| LeadershipEvent {
                term: None,
                ..it.clone()
            })
        };
        self.due.extend(led.or_else(ended).map(|it| (group, it)));
        true
    }

    /// Removes the next due event, and records it as known to the program.
    fn take(&mut self) -> Option<LeadershipEvent> {
        let (group, event) = self.due.pop_first()?;
        match event.term {
            Some(_) => self.known.insert(group, event.clone()),
            None => self.known.remove(&group),
        };
        Some(event)
    }
}

impl LeadershipEvents {
    pub(crate) fn new() -> (Self, Listener) {
        let lists = Arc::default();
        let (sender, signals) = channel(1);
        let listener = Listener {
            lists: Arc::clone(&lists),
            signals: sender,
        };
        (Self { lists, signals }, listener)
    }

    /// Waits for the next change. The first events name the groups that the host already leads. If
    /// a group has changed several times meanwhile, only its present state counts. Dropping the
    /// future loses no event.
    ///
    /// When the host stops, each led group gets its last event. Then the call returns `None`.
    pub async fn next(&mut self) -> Option<LeadershipEvent> {
        loop {
            if let Some(event) = self.lists.lock().take() {
                return Some(event);
            }
            if self.signals.recv().await.is_none() {
                let (_, last) = self.lists.lock().known.pop_first()?;
                return Some(LeadershipEvent { term: None, ..last });
            }
        }
    }
}

/// Returns the event that describes how this host leads a group, or `None` if it does not. A placed
/// group counts only when its name leads to a handle, and so not in the middle of its split or its
/// restore.
fn leadership(id: GroupId, catalog: &CatalogCopy, groups: &GroupsView) -> Option<LeadershipEvent> {
    let group = groups.get(id).filter(|it| it.is_leader())?;
    let name = match catalog.record(id).map(|it| &it.description.name) {
        Some(name) if catalog.view.find(name).is_err() => return None,
        Some(name) => Some(name.clone()),
        // The program sees neither the catalog, nor a placed group without a record.
        None if group.is_placed() || id == CATALOG && catalog.is_enabled() => return None,
        None => None,
    };
    let term = Some(group.term().0);
    Some(LeadershipEvent {
        group: id.0,
        name,
        term,
    })
}

impl Listener {
    /// Compares the leadership of a group with what the program knows, and wakes the program if
    /// they differ.
    fn review(&self, id: GroupId, catalog: &CatalogCopy, groups: &GroupsView) {
        if self.lists.lock().set(id, leadership(id, catalog, groups)) {
            // One waiting signal is enough.
            _ = self.signals.try_send(());
        }
    }
}

impl Leaderships {
    /// Registers a listener, and queues an event for each group that this host already leads.
    /// Forgets the closed listeners.
    pub(crate) fn add(&mut self, listener: Listener, catalog: &CatalogCopy, groups: &GroupsView) {
        groups
            .all()
            .for_each(|it| listener.review(it.id(), catalog, groups));
        self.0.retain(|it| !it.signals.is_closed());
        self.0.push(listener);
    }

    /// Informs each listener if the leadership of a group has changed. Call this when the role or
    /// the record of the group may have changed, and when it has ended.
    pub(crate) fn review(&self, id: GroupId, catalog: &CatalogCopy, groups: &GroupsView) {
        self.0.iter().for_each(|it| it.review(id, catalog, groups));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_program_gets_only_the_difference() {
        let (mut events, listener) = LeadershipEvents::new();
        let set = |group, term: Option<u64>| {
            let led = term.map(|_| LeadershipEvent {
                group,
                name: None,
                term,
            });
            listener.lists.lock().set(GroupId(group), led)
        };
        let mut next = || pollster::block_on(events.next()).map(|it| (it.group, it.term));
        assert!(set(1, Some(4)) && set(2, Some(7)) && !set(1, None));
        assert_eq!(next(), Some((2, Some(7))));
        assert!(!set(2, Some(7)) && set(2, None) && set(2, Some(9)));
        assert_eq!(next(), Some((2, Some(9))));
        drop(listener);
        assert_eq!([next(), next()], [Some((2, None)), None]);
    }
}
