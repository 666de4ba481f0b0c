//! The calls of `verify` that the leaders on this host carry out for any host.
//!
//! A verification compares the states of all replicas of a group. This can take long, so its
//! request is a long poll.

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use super::watches::ClientRpc;
use crate::error::WriteError;
use crate::group::{GroupsView, RunningGroup};
use crate::log::GroupId;
use crate::membership::HostId;
use crate::placement::machine::{decode, encode};
use crate::placement::relay::{Relay, RelayOutbox};
use crate::small::SortedMap;
use crate::status::Verification;

type RunningVerification = Receiver<Result<Verification, WriteError>>;

#[derive(Default)]
pub(super) struct Verifications(SortedMap<(GroupId, ClientRpc), RunningVerification>);

/// Encodes a result as MessagePack. The checksums and the failures follow as a value of their own.
fn encode_verification(it: &Verification) -> Vec<u8> {
    let mut answer = encode(&(it.index, &it.same, &it.different, &it.unknown));
    if !it.checksums.is_empty() || !it.failures.is_empty() {
        answer.extend(encode(&(&it.checksums, &it.failures)));
    }
    answer
}

/// Reverses `encode_verification`. It finds the start of the optional second value by encoding the
/// first one again.
pub(crate) fn decode_verification(answer: &[u8]) -> Option<Verification> {
    let mut it = Verification::at(0);
    (it.index, it.same, it.different, it.unknown) = decode(answer)?;
    let rest = answer.get(encode_verification(&it).len()..)?;
    if !rest.is_empty() {
        (it.checksums, it.failures) = decode(rest)?;
    }
    Some(it)
}

impl Verifications {
    /// Begins a comparison, unless the request is a duplicate.
    pub(super) fn begin(&mut self, client: ClientRpc, group: &mut RunningGroup) {
        self.0.entry((group.id(), client)).or_insert_with(|| {
            let (caller, verified) = oneshot::channel();
            group.verify(caller);
            verified
        });
    }

    /// Forgets a verification whose caller has given up. Its result is then not sent.
    pub(super) fn release(&mut self, id: GroupId, client: ClientRpc) {
        self.0.remove(&(id, client));
    }

    pub(super) fn release_all(&mut self, id: GroupId) {
        self.0.retain(|&(group, _), _| group != id);
    }

    /// Returns whether a host waits for a verification of this group.
    pub(super) fn has_host(&self, id: GroupId, host: HostId) -> bool {
        let next = self.0.iter_from(&(id, ClientRpc::first_of(host))).next();
        next.is_some_and(|(&(group, client), _)| group == id && client.host == host)
    }

    /// Sends the results of all comparisons that have ended.
    pub(super) fn tick(&mut self, groups: &GroupsView, outbox: &mut RelayOutbox) {
        self.0
            .retain(|&key, it| !send_result(key, it, groups, outbox));
    }

    /// Like `tick`, for one group.
    pub(super) fn send_results(
        &mut self,
        id: GroupId,
        groups: &GroupsView,
        outbox: &mut RelayOutbox,
    ) {
        let first = (id, ClientRpc::first_of(HostId::NONE));
        let keys = self.0.iter_from(&first).map(|(&key, _)| key);
        for key in Vec::from_iter(keys.take_while(|it| it.0 == id)) {
            if (self.0.get_mut(&key)).is_some_and(|it| send_result(key, it, groups, outbox)) {
                self.0.remove(&key);
            }
        }
    }
}

/// Sends the result of a comparison, and returns whether it has ended. If the replica has dropped
/// it or is paused, `Dropped` makes the calling host retry.
fn send_result(
    (id, ClientRpc { host, rpc_id }): (GroupId, ClientRpc),
    verified: &mut RunningVerification,
    groups: &GroupsView,
    outbox: &mut RelayOutbox,
) -> bool {
    let Some(group) = groups.get(id) else {
        return true;
    };
    let relay = match verified.try_recv() {
        Err(TryRecvError::Empty) => return false,
        // Another replica will lead.
        Err(TryRecvError::Closed) | Ok(Err(WriteError::Paused)) => {
            Relay::Dropped(group.replica_id())
        }
        Ok(Err(error)) => Relay::Answer(rpc_id, Err(error.to_string())),
        Ok(Ok(mut it)) => {
            // The result lists only the other replicas. The leader comes first in `same`, or in
            // `unknown` if its own checksum has failed.
            let own = group.name(group.replica());
            let names = if own.iter().any(|own| it.failures.contains_key(own)) {
                &mut it.unknown
            } else {
                &mut it.same
            };
            names.splice(..0, own);
            Relay::Answer(rpc_id, Ok(encode_verification(&it).into()))
        }
    };
    outbox.push_back((host, id, relay));
    true
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    let mut found = Verification::at(1);
    [found.same, found.different, found.unknown] = ["a", "b", "c"].map(|it| vec![it.to_owned()]);
    let plain = encode_verification(&found);
    found.checksums.insert("a".to_owned(), 2);
    found.failures.insert("c".to_owned(), "why".to_owned());
    samples::pin_bytes("verification", &[plain, encode_verification(&found)]);
}
