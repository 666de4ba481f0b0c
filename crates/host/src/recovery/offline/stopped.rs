//! A host without an engine. It serves its own requests from its directory, and sends the others
//! over the network.
//!
//! The network runs on the calling thread, and only until the awaited replies have arrived.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Instant;

use almadia::LogIndex;

use crate::clock::Clock;
use crate::cluster::start::first_replica;
use crate::cluster::{Conversation, Network};
use crate::error::OpenError;
use crate::error::recovery::RecoveryError;
use crate::files::AnyFiles;
use crate::log::{Batch, GroupId};
use crate::machine::{Machine, while_opening};
use crate::membership::{FIRST_GROUP, HostId, Members};
use crate::placement::Amendment;
use crate::recovery::inventory::{Disk, InMemoryState, OpenReplica};
use crate::recovery::participants::own_member;
use crate::recovery::protocol::{
    AddressedRequest, Failure, HostClient, Inventory, Outcome, RecoveryRequest, Reply,
    decode_outcome, encode, failed,
};
use crate::settings::Settings;
use crate::small::SortedMap;
use crate::storage::{GroupStorage, HostDirectory, read_recovery_freeze, write_fence};
use crate::transport::{Link, NetAction, NetEvent, Transport, TransportEvent};
use crate::tuning::MAX_TRANSPORT_TICK;

pub(super) struct StoppedHost<'n> {
    settings: Settings,
    directory: HostDirectory,
    pub(super) disk: Disk,
    /// What the state of the first group contains.
    first: FirstState,
    transport: Transport,
    network: &'n mut dyn Network,
    /// The first error of this host.
    pub(super) error: Option<OpenError>,
}

struct FirstState {
    members: Arc<Members>,
    applied: LogIndex,
    /// The Raft membership at `applied`.
    replicas: almadia::ConfState,
    listed: SortedMap<GroupId, bytes::Bytes>,
    deleted: Vec<GroupId>,
    has_disk: bool,
}

/// Waits for the replies to some requests, and at least until a given time.
struct PendingReplies<'a> {
    transport: &'a mut Transport,
    clock: Clock,
    replies: SortedMap<Link, Option<Outcome>>,
    actions: VecDeque<NetAction>,
    until: Option<Instant>,
    is_outdated: bool,
}

impl Conversation for PendingReplies<'_> {
    fn handle(&mut self, event: NetEvent) {
        self.transport.handle(event);
    }

    /// Advances the clock of the transport, collects the replies, and returns the next network
    /// action. Also notes if another host reports this directory as outdated.
    fn poll(&mut self, now: Instant) -> Option<NetAction> {
        if self.clock.ticks(now) > 0 {
            // The two closures return false, because a stopped host runs no group and accepts no
            // snapshot.
            self.transport.tick(self.clock.tick, &|_| false);
        }
        self.until.take_if(|it| *it <= now);
        while let Some(report) = self.transport.next_event(&mut |_| false) {
            self.is_outdated |= matches!(report, TransportEvent::Outdated);
            if let TransportEvent::Replied(link, reply) = report {
                self.replies.insert(link, Some(decode_outcome(reply)));
            }
        }
        self.actions.extend(self.transport.actions());
        self.actions.pop_front()
    }

    fn next_deadline(&self) -> Instant {
        self.clock.next
    }

    fn is_finished(&self) -> bool {
        self.until.is_none()
            && self.actions.is_empty()
            && self.replies.values().all(Option::is_some)
    }
}

impl<'n> StoppedHost<'n> {
    /// Opens the directory of a stopped host for an offline recovery, and loads the state of the
    /// first group into `machine`. Fails if the host has never started in a cluster.
    pub(super) fn open<M: Machine>(
        settings: Settings,
        files: AnyFiles,
        machine: M,
        network: &'n mut dyn Network,
    ) -> Result<Self, OpenError> {
        let directory = HostDirectory::open(files, &settings)?;
        let log = directory.log.group(FIRST_GROUP);
        let metadata = &directory.metadata;
        if !metadata.identity.has_started {
            return Err(OpenError::Identity);
        }
        let plan = metadata.identity.plan.clone().ok_or(OpenError::Identity)?;
        let mut replica = first_replica(machine, plan.cluster, &metadata.former_clusters);
        let mut storage = GroupStorage::new(log.clone(), plan.conf_state());
        let mut open = || replica.open(&mut storage, &directory.snapshots, Members::new(&plan));
        // A panic of the state machine becomes an error.
        while_opening(|| open().map_err(OpenError::State))?;
        let listed = replica.group_ids();
        let first = FirstState {
            members: Arc::clone(replica.members()),
            applied: replica.last_applied().index,
            replicas: replica.replicas().clone(),
            listed: listed
                .map(|id| (id, replica.first_voters_of(id).unwrap_or_default()))
                .collect(),
            deleted: replica.deleted_groups().iter().copied().collect(),
            has_disk: M::HAS_DISK,
        };
        // The transport only sends the requests of the recovery to the other hosts.
        let mut transport = Transport::new(&settings, &directory);
        transport.cluster = Some(plan.cluster);
        let disk = Disk {
            me: metadata.identity.replica,
            log,
            snapshots: Arc::new(directory.snapshots.clone()),
        };
        Ok(Self {
            settings,
            directory,
            disk,
            first,
            transport,
            network,
            error: None,
        })
    }

    pub(super) fn file_error(&self, error: io::Error) -> OpenError {
        let path = self.settings.directory.clone();
        OpenError::Directory { path, error }
    }

    pub(super) fn write(&mut self, batch: &Batch) -> Result<(), OpenError> {
        if batch.is_empty() {
            Ok(())
        } else {
            Ok(self.directory.log.write(batch)?)
        }
    }

    /// Collects the facts for the inventory that the files do not show.
    /// The first group counts as open, unless the recovery has replaced its state.
    fn in_memory(&mut self) -> InMemoryState {
        let first = &self.first;
        let me = self.disk.me;
        let mut inventory = Inventory {
            nonce: self.directory.random.id(),
            fence: self.directory.fence(),
            names: first
                .members
                .known
                .iter()
                .map(|(&id, it)| (id, it.clone()))
                .collect(),
            has_leases: self.settings.has_leases,
            ..Inventory::default()
        };
        inventory
            .names
            .entry(me)
            .or_insert_with(|| own_member(&self.settings));
        let open = OpenReplica {
            members: (first.applied, first.replicas.clone()),
            commit: first.applied,
            applied: first.applied,
            has_disk: first.has_disk,
            is_working: true,
        };
        // A copy from another host replaces the state.
        let is_current = self.disk.log.begins_after().index <= first.applied;
        InMemoryState {
            inventory,
            open: is_current
                .then_some((FIRST_GROUP, open))
                .into_iter()
                .collect(),
            listed: first.listed.clone(),
            leaving: first.deleted.iter().copied().collect(),
            ..InMemoryState::default()
        }
    }

    /// Answers a request of the recovery to this host directly from its directory. An error of a
    /// write is also kept in `error`.
    fn serve(&mut self, request: RecoveryRequest) -> Outcome {
        let (fence, steps) = match request {
            RecoveryRequest::Inventory(only) => {
                let in_memory = self.in_memory();
                return Ok(Reply::Inventory(Box::new(
                    self.disk.inventory(in_memory, only)?,
                )));
            }
            RecoveryRequest::Catalog => return self.disk.catalog(None),
            RecoveryRequest::Entries(id, after) => return self.disk.entries(id, LogIndex(after)),
            RecoveryRequest::State(..)
            | RecoveryRequest::File(..)
            | RecoveryRequest::Positions(_)
            | RecoveryRequest::Copies(..) => {
                return Err(failed("it fetches its own data"));
            }
            RecoveryRequest::Change(fence, steps) => (fence, steps),
        };
        // The fence, which excludes the lost hosts, is written together with all steps.
        let mut batch = Batch::default();
        if let Some(fence) = fence {
            write_fence(&mut batch, Some(&fence));
            self.transport.set_fence(fence);
        }
        for step in &steps {
            batch.append_batch(
                &self
                    .disk
                    .change(step, read_recovery_freeze(&self.disk.log.other(step.id())))?,
            );
        }
        let written = self.write(&batch);
        written
            .map(|()| Reply::Done)
            .map_err(|it| failed(self.error.get_or_insert(it)))
    }

    /// Runs the network until each link has an outcome and the time `until` has passed. Returns the
    /// outcomes by link. After a network error, which is kept in `error`, some can be `None`.
    fn converse(
        &mut self,
        links: impl Iterator<Item = Link>,
        until: Option<Instant>,
    ) -> SortedMap<Link, Option<Outcome>> {
        let mut exchange = PendingReplies {
            transport: &mut self.transport,
            clock: Clock::new(self.network.time(), MAX_TRANSPORT_TICK, false),
            replies: links.map(|it| (it, None)).collect(),
            actions: VecDeque::new(),
            until,
            is_outdated: false,
        };
        let result = if exchange.is_finished() {
            Ok(())
        } else {
            self.network.converse(&mut exchange)
        };
        let outdated = exchange
            .is_outdated
            .then(|| OpenError::Outdated(self.settings.directory.clone()));
        self.error = self.error.take().or(result.err()).or(outdated);
        exchange.replies
    }
}

impl HostClient for StoppedHost<'_> {
    fn me(&self) -> HostId {
        self.disk.me
    }

    /// Serves the requests to this host directly, sends the others, and blocks until all have
    /// ended. After an error of this host, each further request fails with `Silence`.
    async fn ask(&mut self, requests: Vec<AddressedRequest>) -> Vec<Outcome> {
        // `Ok` has the link on which a reply will arrive, and `Err` an outcome that is already
        // known.
        let mut asked = Vec::new();
        for AddressedRequest {
            to,
            member,
            request,
        } in requests
        {
            asked.push(match to.non_zero() {
                _ if self.error.is_some() => Err(Err(Failure::Silence)),
                Some(node) if to != self.disk.me => {
                    Ok(self.transport.ask(node, member, &encode(&request)))
                }
                Some(_) | None => Err(self.serve(request)),
            });
        }
        let mut replies = self.converse(
            asked.iter().filter_map(|it| it.as_ref().ok().copied()),
            None,
        );
        let mut reply = |link| {
            replies
                .remove(&link)
                .flatten()
                .unwrap_or(Err(Failure::Silence))
        };

        asked
            .into_iter()
            .map(|it| it.map_or_else(|own| own, &mut reply))
            .collect()
    }

    /// Blocks for this number of ticks, and serves the network meanwhile.
    async fn pause(&mut self, ticks: u64) {
        let until = self.network.time() + ticks as u32 * self.settings.tick();
        self.converse([].into_iter(), Some(until));
    }

    /// Is never needed, because an offline recovery always recovers the catalog too, and appends
    /// the changes directly to its log.
    async fn amend(&mut self, _: Amendment) -> Result<(), RecoveryError> {
        Err(RecoveryError::Stopped)
    }
}
