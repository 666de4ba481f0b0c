//! The copy of the catalog on this host, and the commands that this host sends to the catalog.
//!
//! After a restart, the catalog applies old commands again. They would bring destroyed replicas back, and destroy new ones. So the host
//! stores the index on which it acts, and does nothing before the copy has reached this index again.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use almadia::NodeId;
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver, Sender};

use crate::api::error::OpenError;
use crate::jobs::reply;
use crate::machine::opening::{Backup, Beginning};
use crate::machine::shared::SharedReplica;
use crate::membership::placed::CATALOG;
use crate::node::Engine;
use crate::node::event::{OpenRequest, Opened};
use crate::node::tuning::ELECTION_TICKS;
use crate::placement::PlacementError;
use crate::placement::catalog::{Change, GroupChange};
use crate::placement::machine::{CatalogMachine, Updates, decode_result, encode};
use crate::placement::orders::Order;
use crate::placement::record::Description;
use crate::placement::request::Orderer;
use crate::storage::Written;
use crate::storage::host::{read_acted, write_acted};
use crate::storage::log::GroupId;

/// The part of the engine that sends a command. It decides again only when all its commands have their results.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Author {
    Planner,
    Profile,
    Replica(GroupId),
}

struct Proposal {
    change: Change,
    /// Only the last command of a plan has an author.
    author: Option<Author>,
    caller: Option<Orderer>,
}

#[derive(Default)]
pub(super) struct Following {
    updates: Arc<Mutex<Updates>>,
    opening: Option<Receiver<Result<Opened, OpenError>>>,
    next_opening: u64,
    pub(super) error: Option<String>,
    /// The highest index of the catalog on which this host has acted.
    acted: u64,
    unsent: VecDeque<Proposal>,
    sent: BTreeMap<u64, Proposal>,
    pub(super) authors: BTreeSet<Author>,
    /// The backups from which groups will begin, by their tickets.
    pub(super) backups: BTreeMap<u64, (Backup, Sender<String>)>,
}

impl Engine {
    /// Continues placement after a restart. The first group may learn only from a leader that it is enabled.
    pub(crate) fn resume_placement(&mut self) {
        if let Some(acted) = read_acted(&self.log) {
            (self.placement.is_enabled, self.placement.following.acted) = (true, acted);
            self.published.has_catalog.store(true, Ordering::Relaxed);
            self.find_stays();
        }
    }

    pub(crate) fn enable_placement(&mut self) {
        if !std::mem::replace(&mut self.placement.is_enabled, true) {
            self.published.has_catalog.store(true, Ordering::Relaxed);
            self.store_acted(Written::Nothing);
        }
    }

    pub(super) fn store_acted(&mut self, written: Written) {
        self.placement.following.acted = self.placement.view.catalog.head.index;
        write_acted(&mut self.storage.batch, self.placement.following.acted);
        self.storage.report(written);
    }

    /// Returns whether this host may act on its copy of the catalog.
    pub(super) fn has_catalog(&self) -> bool {
        planted!(PlacedReplay => return self.groups.contains_key(&CATALOG));
        self.groups.contains_key(&CATALOG)
            && self.placement.view.catalog.head.index >= self.placement.following.acted
    }

    pub(crate) fn has_lost_catalog(&self) -> bool {
        let is_out = self
            .groups
            .get(&CATALOG)
            .map(|it| it.group.is_removed() || it.is_paused());
        self.placement.is_enabled
            && is_out.unwrap_or_else(|| {
                self.life_cycle.failure.is_some() || self.life_cycle.has_ended(CATALOG)
            })
    }

    pub(super) fn open_catalog(&mut self) {
        let following = &mut self.placement.following;
        match following.opening.as_mut().map(Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => {}
            Some(opened) => {
                following.error = opened
                    .unwrap_or(Err(OpenError::Stopped))
                    .err()
                    .map(|it| it.to_string());
                following.next_opening = following
                    .error
                    .as_ref()
                    .map_or(u64::MAX, |_| self.ticks + ELECTION_TICKS);
                following.opening = None;
                self.follow_catalog(Vec::new());
            }
            None if self.ticks >= following.next_opening => {
                let (machine, (caller, opening)) = (CatalogMachine::default(), oneshot::channel());
                (following.updates, following.opening) =
                    (Arc::clone(&machine.updates), Some(opening));
                self.open(OpenRequest {
                    group: CATALOG,
                    replica: Arc::new(SharedReplica::new(machine)),
                    beginning: Beginning::Catalog,
                    caller,
                });
            }
            None => {}
        }
    }

    /// Takes the changes of the catalog, and the results of the commands of this host.
    pub(crate) fn follow_catalog(&mut self, results: Vec<(u64, Option<Bytes>)>) {
        if !self.groups.contains_key(&CATALOG) {
            return;
        }
        let (catalog, updates) = (
            &mut self.placement.view.catalog,
            std::mem::take(&mut *self.placement.following.updates.lock()),
        );
        updates.apply_to(catalog);
        for id in std::mem::take(&mut catalog.changed)
            .into_iter()
            .map(GroupId)
        {
            self.placement.stays.due.insert(id);
            self.placement
                .touched
                .extend(self.placement.routes.contains_key(&id).then_some(id));
        }
        for (number, result) in results {
            if let Some(proposal) = self.placement.following.sent.remove(&number) {
                self.conclude_proposal(
                    proposal,
                    result
                        .as_deref()
                        .map(decode_result)
                        .ok_or(PlacementError::Stopped),
                );
            }
        }
    }

    /// Lets further decisions see a group that is being created. Otherwise many creations at once would choose the same hosts.
    fn count_planned(&mut self, change: &Change, sign: isize) {
        if let Change::Create(_, hosts, _) | Change::Adopt(_, _, [.., hosts]) = change {
            self.placement.view.planned.count(hosts, hosts[0], sign);
        }
    }

    fn conclude_proposal(
        &mut self,
        Proposal {
            change,
            author,
            caller,
        }: Proposal,
        result: Result<Option<u64>, PlacementError>,
    ) {
        self.count_planned(&change, -1);
        if let Some(author) = author {
            self.placement.following.authors.remove(&author);
        }
        if let Some(caller) = caller {
            reply(caller, result);
        }
    }

    /// Sends commands, unless earlier ones of this author have no results yet.
    pub(super) fn propose(&mut self, author: Author, mut changes: Vec<Change>) {
        let following = &mut self.placement.following;
        if let Some(last) = changes.pop().filter(|_| following.authors.insert(author)) {
            let all = changes
                .into_iter()
                .map(|it| (it, None))
                .chain([(last, Some(author))]);
            following
                .unsent
                .extend(all.map(|(change, author)| Proposal {
                    change,
                    author,
                    caller: None,
                }));
        }
    }

    pub(super) fn propose_for(&mut self, id: GroupId, change: GroupChange) {
        self.propose(Author::Replica(id), vec![Change::Group(id.0, None, change)]);
    }

    pub(super) fn order(&mut self, order: Order, caller: Orderer) {
        match self.placement.view.decide(order) {
            Ok(Some(change)) => {
                self.count_planned(&change, 1);
                self.placement.following.unsent.push_back(Proposal {
                    change,
                    author: None,
                    caller: Some(caller),
                });
            }
            other => reply(caller, other.map(|_| None)),
        }
    }

    pub(super) fn restore(
        &mut self,
        about: Description,
        backup: (Backup, Sender<String>),
        caller: Orderer,
    ) {
        let (ticket, backups) = (self.random.id(), &mut self.placement.following.backups);
        backups.retain(|_, it| !it.1.is_closed());
        backups.insert(ticket, backup);
        self.order(Order::Restore(about, self.me(), ticket), caller);
    }

    pub(super) fn adopt(&mut self, about: Description, id: GroupId, caller: Orderer) {
        if let Some(node) = self.groups.get(&id).map(|it| it.group.node()) {
            let lists = [
                node.storage().first_members().voters.clone(),
                node.membership().voters(),
            ];
            self.order(
                Order::Adopt(
                    about,
                    id.0,
                    lists.map(|it| it.into_iter().map(NodeId::get).collect()),
                ),
                caller,
            );
        }
    }

    /// Passes the waiting commands to the catalog. Ends them if this host no longer takes part in it.
    pub(crate) fn send_changes(&mut self) {
        if self.has_lost_catalog() {
            let Following { unsent, sent, .. } = &mut self.placement.following;
            for proposal in std::mem::take(unsent)
                .into_iter()
                .chain(std::mem::take(sent).into_values())
            {
                self.conclude_proposal(proposal, Err(PlacementError::Stopped));
            }
        }
        while let Some(proposal) = self.placement.following.unsent.pop_front() {
            match self
                .touch(CATALOG)
                .and_then(|it| it.group.write(&encode(&proposal.change)))
            {
                Some(number) => self.placement.following.sent.insert(number, proposal),
                None => return self.placement.following.unsent.push_front(proposal),
            };
        }
    }
}
