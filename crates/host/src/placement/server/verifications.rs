//! The calls of `verify` that the leaders on this host carry out for any host.

use std::collections::BTreeMap;

use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::oneshot::{self, Receiver};

use super::watches::Asked;
use crate::error::WriteError;
use crate::group::{Groups, RunningGroup};
use crate::log::GroupId;
use crate::placement::machine::{decode, encode};
use crate::placement::relay::{Outbox, Relay};
use crate::status::Verification;

type Verified = Receiver<Result<Verification, WriteError>>;

#[derive(Default)]
pub(super) struct Verifications(BTreeMap<(GroupId, Asked), Verified>);

pub(crate) fn decode_verification(answer: &[u8]) -> Option<Verification> {
    let (index, same, different, unknown) = decode(answer)?;
    Some(Verification {
        index,
        same,
        different,
        unknown,
    })
}

impl Verifications {
    /// Begins a comparison, unless the question is a repetition.
    pub(super) fn begin(&mut self, asked: Asked, group: &mut RunningGroup) {
        self.0.entry((group.id(), asked)).or_insert_with(|| {
            let (caller, verified) = oneshot::channel();
            // Each release with placement knows the command.
            group.verify(true, caller);
            verified
        });
    }

    pub(super) fn release(&mut self, id: GroupId, asked: Asked) {
        self.0.remove(&(id, asked));
    }

    pub(super) fn release_all(&mut self, id: GroupId) {
        self.0.retain(|it, _| it.0 != id);
    }

    pub(super) fn has_host(&self, id: GroupId, host: u64) -> bool {
        let next = self.0.range((id, (host, (0, 0)))..).next();
        next.is_some_and(|((group, asked), _)| (*group, asked.0) == (id, host))
    }

    /// Sends the results of the comparisons that have ended.
    pub(super) fn tick(&mut self, groups: &Groups, outbox: &mut Outbox) {
        self.0.retain(|&(id, (host, ticket)), verified| {
            let Some(raft) = groups.get(id).map(|it| &it.raft) else {
                return false;
            };
            let relay = match verified.try_recv() {
                Err(TryRecvError::Empty) => return true,
                // Another replica will lead.
                Err(TryRecvError::Closed) | Ok(Err(WriteError::Paused)) => {
                    Relay::Dropped(raft.node().id().get())
                }
                Ok(Err(error)) => Relay::Answer(ticket, Err(error.to_string())),
                Ok(Ok(mut it)) => {
                    it.same.splice(..0, raft.name(raft.node().id()));
                    let fields = (it.index, it.same, it.different, it.unknown);
                    Relay::Answer(ticket, Ok(encode(&fields).into()))
                }
            };
            outbox.push_back((host, id, relay));
            false
        });
    }
}
