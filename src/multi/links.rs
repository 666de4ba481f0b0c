//! The links to the other machines, which all groups share.
//!
//! Owns the parcels that are being filled, the budgets for entries, and the knowledge of which
//! machines run. Does not know any node.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use core::mem::{replace, take};

use super::ids::{GroupId, MachineId};
use super::parcel::{Content, Parcel, Receipt, Signal};
use super::settings::Settings;
use crate::message::{Body, Message};
use crate::types::NodeId;

/// The size of the entries that one group may send before the next one has its turn.
const TURN_BYTES: u64 = 256 << 10;

pub(super) struct Links {
    all: BTreeMap<MachineId, Link>,
    cluster: u64,
    machine: MachineId,
    start: u32,
    budget_bytes: u64,
}

#[derive(Default)]
struct Link {
    /// The content of the next parcel.
    contents: Vec<(GroupId, Content)>,
    /// Whether that parcel is sent even without content.
    is_due: bool,
    sent_parcels: u64,
    sent_bytes: u64,
    /// The part of `sent_bytes` that is no longer on its way.
    receipted_bytes: u64,
    /// The leaders that wait for the budget. They take turns in the order of their ids.
    waiting: BTreeSet<GroupId>,
    last_turn: u64,
    /// The start and the number of the last parcel from this machine.
    heard: (u32, u64),
    /// The tick of that parcel. `None` while the machine is down.
    heard_at: Option<u64>,
    /// Whether the machine has come or gone, or a parcel was lost, since the last tick.
    has_changed: bool,
    /// The `sent_bytes` of the last parcel from this machine, of the last one that is stored, and of
    /// the last receipt.
    received_bytes: u64,
    stored_bytes: u64,
    confirmed_bytes: u64,
    /// The values that `stored_bytes` gets when the batches with these numbers return.
    storing: VecDeque<(u64, u64)>,
}

impl Link {
    const fn free_bytes(&self, budget_bytes: u64) -> u64 {
        budget_bytes.saturating_sub(self.sent_bytes - self.receipted_bytes)
    }
}

impl Links {
    pub(super) fn new(settings: &Settings, start: u32) -> Self {
        let others = settings
            .machines
            .iter()
            .filter(|&&it| it != settings.machine);
        Self {
            all: others.map(|&it| (it, Link::default())).collect(),
            cluster: settings.cluster,
            machine: settings.machine,
            start,
            budget_bytes: settings.link_bytes,
        }
    }

    pub(super) const fn start(&self) -> u32 {
        self.start
    }

    /// Exchanges heartbeats with the machine of a replica from now on.
    pub(super) fn watch(&mut self, replica: NodeId) {
        if MachineId::of(replica) != self.machine {
            self.to(replica);
        }
    }

    fn to(&mut self, replica: NodeId) -> &mut Link {
        self.all.entry(MachineId::of(replica)).or_default()
    }

    pub(super) fn is_up(&self, machine: MachineId) -> bool {
        machine == self.machine || self.heard_at(machine).is_some()
    }

    pub(super) fn reaches(&self, replica: NodeId) -> bool {
        self.is_up(MachineId::of(replica))
    }

    /// Returns the tick of the last parcel from a machine, unless it is down.
    pub(super) fn heard_at(&self, machine: MachineId) -> Option<u64> {
        self.all.get(&machine)?.heard_at
    }

    /// Returns the other machines that are up.
    pub(super) fn running(&self) -> Vec<MachineId> {
        let up = self.all.iter().filter(|(_, link)| link.heard_at.is_some());
        up.map(|(&machine, _)| machine).collect()
    }

    pub(super) fn send(&mut self, group: GroupId, message: Message) {
        let link = self.to(message.to);
        if let Body::AppendEntries(append) = &message.body {
            link.sent_bytes += append.entries.size_bytes();
        } else if let Body::InstallSnapshot(snapshot) = &message.body {
            link.sent_bytes += snapshot.data.len() as u64;
        }
        link.contents.push((group, Content::Message(message)));
    }

    pub(super) fn signal(&mut self, group: GroupId, signal: Signal) {
        self.to(signal.to)
            .contents
            .push((group, Content::Signal(signal)));
    }

    /// Returns the size of the entries that a leader may send to a peer now. It may not pass the
    /// leaders that wait, unless it has its `turn` on this link.
    pub(super) fn budget(&self, peer: NodeId, turn: Option<MachineId>) -> u64 {
        let machine = MachineId::of(peer);
        match self.all.get(&machine) {
            Some(link) if !link.waiting.is_empty() && turn != Some(machine) => 0,
            Some(link) => link.free_bytes(self.budget_bytes).min(TURN_BYTES),
            None => self.budget_bytes.min(TURN_BYTES),
        }
    }

    /// Returns whether a snapshot may go to a peer now. Snapshots can use a second budget, so that
    /// entries do not keep them out.
    pub(super) fn takes_snapshot(&self, peer: NodeId) -> bool {
        let link = self.all.get(&MachineId::of(peer));
        link.is_none_or(|it| it.free_bytes(self.budget_bytes.saturating_mul(2)) > 0)
    }

    /// Lets a leader wait for its turn to send further entries to a peer.
    pub(super) fn wait(&mut self, group: GroupId, peer: NodeId) {
        self.to(peer).waiting.insert(group);
    }

    /// Removes the next waiting leader of a link that has room.
    pub(super) fn next_turn(&mut self) -> Option<(GroupId, MachineId)> {
        self.all.iter_mut().find_map(|(&machine, link)| {
            let first = link
                .waiting
                .first()
                .filter(|_| link.free_bytes(self.budget_bytes) > 0)?;
            let later = link
                .waiting
                .range(GroupId(link.last_turn.wrapping_add(1))..)
                .next();
            let group = *later.unwrap_or(first);
            link.waiting.remove(&group);
            link.last_turn = group.0;
            Some((group, machine))
        })
    }

    /// Notes the arrival of a parcel. Returns false if a later one has come first: its signals could
    /// undo newer ones.
    pub(super) fn receive(&mut self, parcel: &Parcel, now: u64) -> bool {
        let link = self.all.entry(parcel.from).or_default();
        let (start, number) = link.heard;
        if (parcel.start, parcel.number) <= link.heard {
            return false;
        }
        link.heard = (parcel.start, parcel.number);
        let was_down = link.heard_at.replace(now).is_none();
        link.has_changed |= was_down || link.heard != (start, number.wrapping_add(1));
        link.is_due |= was_down;
        if parcel.start != start {
            link.storing.clear();
            (link.stored_bytes, link.confirmed_bytes) = (0, 0);
        }
        link.received_bytes = parcel.sent_bytes;
        if parcel.receipt.start == self.start {
            link.receipted_bytes = parcel
                .receipt
                .bytes
                .clamp(link.receipted_bytes, link.sent_bytes);
        }
        true
    }

    /// Lets each link send a heartbeat. Returns the machines that have come or gone, or whose
    /// parcels were lost.
    pub(super) fn tick(&mut self, now: u64, timeout_ticks: u64) -> Vec<MachineId> {
        let mut changed = Vec::new();
        for (&machine, link) in &mut self.all {
            link.is_due = true;
            let has_failed = link
                .heard_at
                .take_if(|it| now - *it > timeout_ticks)
                .is_some();
            changed.extend((take(&mut link.has_changed) || has_failed).then_some(machine));
        }
        changed
    }

    /// Notes that the batches up to `begun` contain all entries that have arrived, and that those
    /// up to `written` are durable. A receipt waits for them, so a slow disk slows its senders.
    pub(super) fn note_writes(&mut self, begun: u64, written: u64) {
        for link in self.all.values_mut() {
            match link.storing.back_mut() {
                Some((batch, bytes)) if *batch == begun => *bytes = link.received_bytes,
                _ => link.storing.push_back((begun, link.received_bytes)),
            }
            while let Some(&(_, bytes)) = link.storing.front().filter(|it| it.0 <= written) {
                link.stored_bytes = bytes;
                link.storing.pop_front();
            }
        }
    }

    /// Passes on the parcels that are due.
    pub(super) fn flush(&mut self, mut send: impl FnMut(Parcel)) {
        for (&to, link) in &mut self.all {
            let unconfirmed = link.stored_bytes.saturating_sub(link.confirmed_bytes);
            let count = link.contents.len();
            if !take(&mut link.is_due) && count == 0 && unconfirmed <= self.budget_bytes / 4 {
                continue;
            }
            link.sent_parcels += 1;
            link.confirmed_bytes = link.stored_bytes;
            send(Parcel {
                cluster: self.cluster,
                from: self.machine,
                to,
                start: self.start,
                number: link.sent_parcels,
                sent_bytes: link.sent_bytes,
                receipt: Receipt {
                    start: link.heard.0,
                    bytes: link.stored_bytes,
                },
                // The next parcel probably has a similar size.
                contents: replace(&mut link.contents, Vec::with_capacity(count)),
            });
        }
    }
}
