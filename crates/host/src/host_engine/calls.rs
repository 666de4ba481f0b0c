//! The calls of the handles.
//!
//! A call of a group that does not run is dropped. Its caller notices this from the closed channel.

use bytes::Bytes;
use tokio::sync::oneshot::Sender;

use super::Engine;
use super::admission::{HostCall, StreamKey};
use super::event::{CallerRequest, Destination};
use crate::cluster::{OwnRequest, growth};
use crate::error::WriteError;
use crate::jobs::reply;
use crate::machine::Waiter;
use crate::machine::{Caller, Guard};
use crate::membership::{FIRST_GROUP, Features, NamesChange, RoleChange};
use crate::storage::{HostMetadata, Written};

/// Returns whether a call has to wait until the first group runs.
const fn needs_cluster(request: &CallerRequest) -> bool {
    !matches!(
        request,
        CallerRequest::CallHost(_)
            | CallerRequest::Open(_)
            | CallerRequest::Close(..)
            | CallerRequest::HealthCheck(_)
            | CallerRequest::Recover(_)
            | CallerRequest::HandOver(_)
            | CallerRequest::Stop(_)
    )
}

impl Engine {
    /// Passes the request of a handle to the part that serves it. Until the first group runs, most
    /// requests wait in `early_calls`.
    pub(super) fn call(&mut self, request: CallerRequest) {
        match &mut self.early_calls {
            Some(early_calls) if needs_cluster(&request) => return early_calls.push(request),
            Some(_) | None => {}
        }
        let (groups, life_cycle) = (&mut self.groups, &mut self.life_cycle);
        let (members, transport) = (&mut self.members, &mut self.transport);
        let parts = &mut self.placement;

        match request {
            CallerRequest::Write(to, command, caller) => self.write(to, command, caller),
            CallerRequest::Read(target, needs_majority, reader) => {
                if let Some(group) = groups.touch_target(target) {
                    group.read(needs_majority, reader);
                }
            }
            CallerRequest::Transfer(target, to, caller) => {
                if let Some(group) = groups.touch_target(target) {
                    group.transfer(to, caller);
                }
            }
            CallerRequest::Verify(target, caller) => {
                if let Some(group) = groups.touch_target(target) {
                    group.verify(caller);
                }
            }
            CallerRequest::ChangeMembers(change, caller) => self.change_names(change, caller),
            CallerRequest::ChangeRole(change, caller) => self.change_role(change, caller),
            CallerRequest::KeepVoters(count, it) => members.keep_voters(count, it),
            CallerRequest::HealthCheck(request) => self.serve_health_request(*request),
            CallerRequest::CallHost(address) => transport.call(address),
            CallerRequest::Open(request) => life_cycle.open(*request, groups, &mut self.storage),
            // These calls cannot end the first group, or a group that the catalog manages.
            CallerRequest::Close(id, caller) | CallerRequest::Delete(id, caller)
                if id <= FIRST_GROUP || life_cycle.belongs_to_catalog(id) =>
            {
                reply(caller, Err(WriteError::NoSuchGroup))
            }
            CallerRequest::Close(id, caller) => life_cycle.close(id, caller, groups),
            CallerRequest::Abandon(key, caller) => life_cycle.abandon(key, caller, groups),
            CallerRequest::Delete(id, caller) => members.request(OwnRequest::Delete(id, caller)),
            CallerRequest::Place(request) => self.serve_placement_request(*request),
            CallerRequest::ReadLocal(read) => self.read_local(*read),
            CallerRequest::Listen(it) => parts.leaderships.add(it, &parts.catalog, groups),
            CallerRequest::Recover(call) => self.recover(*call),
            CallerRequest::Store(change, caller) => self.store(change, caller),
            CallerRequest::RestoreStage(caller) => {
                reply(caller, self.storage.metadata.restore_stage)
            }
            CallerRequest::HandOver(caller) => self.hand_over_leaderships(Some(caller)),
            CallerRequest::Stop(true) => self.hand_over_leaderships(None),
            CallerRequest::Stop(false) => self.stop(),
        }
    }

    /// Begins a call that adds, removes or replaces a member, unless the cluster must not grow.
    fn change_names(&mut self, change: NamesChange, caller: Waiter) {
        match change.add.as_ref().and_then(|it| self.growth_refusal(it)) {
            Some(error) => reply(caller, Err(error)),
            None => self.members.change_names(
                change,
                caller,
                self.groups.wanted(),
                &self.placement.catalog,
            ),
        }
    }

    /// Like `change_names`, for a call that adds a learner or changes a role.
    fn change_role(&mut self, change: RoleChange, caller: Waiter) {
        match self.growth_refusal(&change.name).filter(|_| change.is_new) {
            Some(error) => reply(caller, Err(error)),
            None => self.members.change_role(change, caller),
        }
    }

    fn growth_refusal(&self, name: &String) -> Option<WriteError> {
        growth::refusal(name, &self.groups, &self.neighbors, &self.transport)
    }

    /// Passes a write to admission control. Refuses a transaction before the cluster has begun its
    /// format.
    fn write(&mut self, to: Destination, command: Bytes, caller: Caller) {
        match caller.guard.as_deref() {
            Some(Guard::Fence(_)) => self.members.enable_fenced_writes(&self.groups),
            // Only a transaction has this guard.
            Some(Guard::Latches) if !self.storage.metadata.formats.has(Features::TRANSACTIONS) => {
                // An upgrade would not help a failed host.
                let error = if self.life_cycle.has_stopped(FIRST_GROUP) {
                    WriteError::Stopped
                } else {
                    WriteError::NeedsUpgrade
                };
                return reply(caller.result, Err(error));
            }
            Some(Guard::Latches) | None => {}
        }
        // A round can wait briefly for the writes that it expects, so each one is counted.
        self.linger.write_arrived();
        self.admit(StreamKey::Writes(to), HostCall::Write(command, caller));
    }

    /// Changes the metadata of this host, and writes it to the log. The caller gets its answer when
    /// the write is durable.
    fn store(&mut self, change: impl FnOnce(&mut HostMetadata), caller: Sender<()>) {
        change(&mut self.storage.metadata);
        self.storage.store_metadata(Written::HostMetadata);
        // The change may have pinned or released the version of the services.
        self.groups.hold_version(&self.storage);
        self.metadata_waiters.push(caller);
    }

    /// Passes the leadership of all groups to other hosts. Without a caller, the host stops
    /// afterwards.
    fn hand_over_leaderships(&mut self, caller: Option<Sender<()>>) {
        self.hand_over.begin(caller, &mut self.groups);
        // The keepalives now mark this host as ineligible to lead, and the peers should learn that
        // at once.
        self.neighbors
            .send_keepalives(&self.groups, &self.storage, &mut self.transport);
    }
}
