//! The parcels that arrive.
//!
//! Owns which replica gets a message, and the meaning of the signals.

use core::cmp::Ordering;

use thiserror::Error;

use super::engine::Engine;
use super::ids::{GroupId, MachineId, generation};
use super::log::SharedLog;
use super::parcel::{Content, Parcel, Signal, SignalKind};
use super::replica::Replica;
use super::{Groups, Shared};
use crate::error::StepError;
use crate::message::{Body, Heartbeat, Message, Token};
use crate::storage::Storage;
use crate::types::{NodeId, Term};

/// The reason why a set has rejected a parcel. It has changed nothing. Log the error, and continue.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
#[non_exhaustive]
pub enum ParcelError {
    /// The sender has another [`Settings::cluster`](super::Settings::cluster).
    #[error("the parcel comes from the cluster {0}; correct the addresses of that cluster")]
    OtherCluster(u64),
    /// The parcel or one of its messages is not between the sender and this machine.
    #[error(
        "a parcel from machine {from} is meant for machine {to}; correct the addresses, and give each machine its own id"
    )]
    OtherMachine {
        /// The sender.
        from: MachineId,
        /// The machine for which it is meant.
        to: MachineId,
    },
    /// This set does not [own](SharedLog::owns) a group of the parcel.
    #[error(
        "group {0} belongs to another thread; give all machines the same number of threads, and connect the equal ones"
    )]
    OtherThread(GroupId),
}

impl<E: Engine, L: SharedLog> Groups<E, L> {
    /// Processes a parcel from another machine.
    ///
    /// # Errors
    ///
    /// If the parcel is not meant for this set. Log the error, and continue.
    pub fn receive(&mut self, parcel: Parcel) -> Result<(), ParcelError> {
        self.check(&parcel)?;
        if self.shared.halted.is_some() || !self.shared.links.receive(&parcel, self.shared.now) {
            return Ok(());
        }
        let mut contents = parcel.contents.into_iter();
        while let Some((group, content)) = contents.next() {
            self.warm(contents.as_slice().iter().map(|it| it.0));
            self.deliver(group, content);
            // The node is in the cache of the processor now.
            if contents
                .as_slice()
                .first()
                .is_none_or(|next| next.0 != group)
            {
                self.process(group, None);
            }
        }
        Ok(())
    }

    fn check(&self, parcel: &Parcel) -> Result<(), ParcelError> {
        let settings = &self.shared.settings;
        if parcel.cluster != settings.cluster {
            return Err(ParcelError::OtherCluster(parcel.cluster));
        }
        let check_ends =
            |from, to| match from == parcel.from && from != to && to == settings.machine {
                true => Ok(()),
                false => Err(ParcelError::OtherMachine { from, to }),
            };
        check_ends(parcel.from, parcel.to)?;
        parcel.contents.iter().try_for_each(|(group, content)| {
            let (from, to) = content.ends();
            check_ends(MachineId::of(from), MachineId::of(to))?;
            self.log
                .owns(*group)
                .then_some(())
                .ok_or(ParcelError::OtherThread(*group))
        })
    }

    /// Passes a message to its replica. The caller collects the output.
    pub(super) fn deliver(&mut self, group: GroupId, content: Content) {
        let shared = &mut self.shared;
        let Some(replica) = self.running.get_mut(&group) else {
            return self.deliver_to_absent(group, content);
        };
        replica.node.borrow_buffers(&mut shared.pool);
        match (content.ends().1.cmp(&replica.node.id()), content) {
            (
                _,
                Content::Signal(
                    signal @ Signal {
                        kind: SignalKind::Ask,
                        ..
                    },
                ),
            ) => {
                replica.answer(signal, shared);
            }
            (Ordering::Less, _) => {}
            // A machine gets a new replica only after its old one has left the group.
            (Ordering::Greater, _) => self.remove(group),
            (
                Ordering::Equal,
                Content::Message(
                    message @ Message {
                        body: Body::InstallSnapshot(_),
                        ..
                    },
                ),
            ) => self.offer(group, message),
            (Ordering::Equal, Content::Message(message)) => replica.step(message, shared),
            (Ordering::Equal, Content::Signal(signal)) if signal.kind == SignalKind::Removed => {
                self.remove(group)
            }
            (Ordering::Equal, Content::Signal(signal)) => replica.obey(signal, shared),
        }
    }
}

impl<C, S: Storage> Replica<C, S> {
    /// Passes a message to the node. If this stops the node, its next `ready` says so.
    pub(super) fn step<E: Engine<Caller = C>>(&mut self, message: Message, shared: &mut Shared<E>) {
        if matches!(message.body, Body::PreVote(_) | Body::RequestVote(_)) {
            self.note_candidate(message.from, shared);
        } else if Some(message.from) == self.node.leader() {
            self.sleep.heard_leader();
        }
        let refusal = self.node.step(message).err();
        if let Some(reply) = refusal.and_then(StepError::into_reply) {
            shared.links.send(self.group, reply);
        }
    }

    fn obey<E: Engine<Caller = C>>(&mut self, signal: Signal, shared: &mut Shared<E>) {
        let Signal {
            from,
            to,
            term,
            kind,
        } = signal;
        let follows = |it: &Self| (it.node.leader(), it.node.current_term()) == (Some(from), term);
        match kind {
            SignalKind::Sleep { leader_commit } => {
                let token = Token::None;
                let body = Body::Heartbeat(Heartbeat {
                    leader_commit,
                    token,
                });
                self.step(
                    Message {
                        to,
                        from,
                        term,
                        body,
                    },
                    shared,
                );
                if follows(self) {
                    self.sleep_as_follower();
                }
            }
            SignalKind::Resigned if follows(self) => {
                self.node.forget_leader();
                self.stir(shared);
            }
            SignalKind::Fetching => shared.transfers.note_fetching(self.group, from, shared.now),
            SignalKind::Resigned | SignalKind::Ask | SignalKind::Removed => {}
        }
    }

    /// Answers a replica that misses its leader.
    fn answer<E: Engine<Caller = C>>(&mut self, ask: Signal, shared: &mut Shared<E>) {
        if self.is_leader() && self.node.membership().contains(ask.from) {
            self.reassure(shared);
        } else if self.knows_removal_of(ask.from) {
            self.signal(ask.from, Term::ZERO, SignalKind::Removed, shared);
        } else {
            deny_leading(self.group, ask, shared);
        }
    }

    /// Returns whether this leader has applied the removal of a replica that is no member. A
    /// majority must have committed it too, or they could still need the vote of that replica.
    fn knows_removal_of(&self, replica: NodeId) -> bool {
        let knows = |id| {
            let progress = self.node.progress(id);
            id == self.node.id() || progress.is_some_and(|it| it.commit_index() >= self.changed_at)
        };
        self.is_leader()
            && generation(replica) <= self.applied.index()
            && self.node.membership().has_quorum(knows)
    }
}

/// Answers a replica that takes the receiver of its question for its leader.
pub(super) fn deny_leading<E: Engine>(group: GroupId, ask: Signal, shared: &mut Shared<E>) {
    if ask.term > Term::ZERO {
        let (from, to, kind) = (ask.to, ask.from, SignalKind::Resigned);
        shared.links.signal(
            group,
            Signal {
                from,
                to,
                kind,
                ..ask
            },
        );
    }
}
