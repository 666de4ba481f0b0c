//! One replica of a region in format 1, and the effects of its entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use almadia::{Applied, ConfState, Entry, LogId, NodeId, Payload};
use almadia_host::{Bytes, DiskStateMachine as _};
use almadia_proto::Decode as _;
use serde::Deserialize;

use crate::Failure;
use crate::keys::Outcome;
use crate::region::{KeyRange, Region, RegionId};
use crate::state::{RegionMachine, State};

/// The position at which the log of each region begins.
pub(super) const BEGIN: LogId = LogId::new(1, 1);
/// The position of a replica to which no other one can add anything.
pub(super) const FINAL: LogId = LogId::new(u64::MAX, u64::MAX);
/// The description of a region has an address for this id after the region has ended.
const ENDED: u64 = 0;

/// The stored description of a region.
#[derive(Deserialize)]
pub(super) struct Description {
    id: RegionId,
    range: KeyRange,
    version: u64,
    numbered_writes: u64,
    sessions: u64,
    has_forgotten: bool,
    /// The addresses of each node, for other nodes and for clients.
    addresses: BTreeMap<u64, (String, String)>,
    /// The term and the index of the last applied entry.
    pub(super) applied: (u64, u64),
    membership: Vec<u8>,
}

/// The cluster in which an online conversion was to result.
#[derive(Deserialize)]
pub(super) struct Plan {
    #[serde(rename = "cluster")]
    _cluster: u64,
    members: BTreeMap<u64, String>,
}

/// The start of a command.
#[derive(Deserialize)]
enum Command {
    Write,
    Split {
        _at: Vec<u8>,
        new: RegionId,
    },
    /// The first step of an online conversion. The region refuses all later commands.
    End(Plan),
}

pub(super) struct Replica {
    pub(super) id: RegionId,
    /// Contains the records of the region.
    pub(super) state: Arc<State>,
    pub(super) applied: Applied,
    has_ended: bool,
    machine: RegionMachine,
}

impl Replica {
    fn new(id: RegionId, state: &Arc<State>, applied: Applied) -> Self {
        Self {
            id,
            state: Arc::clone(state),
            applied,
            has_ended: false,
            machine: RegionMachine::new(Arc::clone(state), id),
        }
    }

    pub(super) fn open(state: &Arc<State>, stored: Description) -> Result<Self, Failure> {
        let region = Region {
            range: stored.range,
            version: stored.version,
            numbered_writes: stored.numbered_writes,
            sessions: stored.sessions,
            has_forgotten: stored.has_forgotten,
            held_by: None,
        };
        state.describe(stored.id, &region);
        let applied = Applied::from_parts_unchecked(
            LogId::new(stored.applied.0, stored.applied.1),
            ConfState::decode(stored.membership.into())?,
        );
        Ok(Self {
            has_ended: stored.addresses.contains_key(&ENDED),
            ..Self::new(stored.id, state, applied)
        })
    }

    /// Returns a replica whose description an online conversion has replaced. It has ended, so no
    /// other replica can have more.
    pub(super) fn converted(id: RegionId, state: &Arc<State>, plan: &Plan) -> Self {
        let members = ConfState::of_voters(plan.members.keys().filter_map(|it| NodeId::new(*it)));
        let applied = Applied::from_parts_unchecked(FINAL, members);
        Self::new(id, state, applied)
    }

    /// Applies the next entry. Returns the new region if the entry splits this one.
    pub(super) fn apply(&mut self, entry: &Entry) -> Result<Option<Self>, Failure> {
        self.applied.advance(entry)?;
        let members = self.applied.conf_state();
        let data = match &entry.payload {
            Payload::Data(data) if !self.has_ended => data,
            Payload::Data(_) | Payload::Change(_) => return Ok(None),
        };
        let new = match postcard::from_bytes(data) {
            Ok(Command::Write) => None,
            Ok(Command::Split { new, .. }) => Some(new),
            Ok(Command::End(plan)) => {
                self.has_ended = members.learners.is_empty()
                    && members.voters_outgoing.is_empty()
                    && members
                        .voters
                        .iter()
                        .map(|it| it.get())
                        .eq(plan.members.into_keys());
                return Ok(None);
            }
            Err(_) => return Ok(None),
        };
        // Writes and splits have the same encoding and the same effects in all formats.
        let mut is_done = false;
        let command = almadia_host::Command::new(entry.id.index, data);
        self.machine.apply(&[command], |replies| {
            is_done = replies[0].0 == Outcome::Done;
            Bytes::new()
        })?;
        Ok(new.filter(|_| is_done).map(|id| {
            let applied = Applied::from_parts_unchecked(BEGIN, members.clone());
            Self::new(id, &self.state, applied)
        }))
    }
}
