//! The callers of the hosts, and the checks of their results.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Poll, Wake, Waker};

use almadia_host::{OpenError, ReadError, State, Verification, WriteError};
use bytes::Bytes;

use super::operator::Presence;
use super::{FIRST, Handle, World, name};
use crate::service::network::{ProcessId, SECOND, Time};
use crate::service::observed::encode;

/// The result of a call. `seen` is the number of commands that other calls had seen when this call began.
pub(super) enum Outcome<const DISK: bool> {
    Write {
        group: u64,
        number: u64,
        seen: u64,
        result: Result<Bytes, WriteError>,
    },
    Read {
        group: u64,
        seen: u64,
        result: Result<u64, ReadError>,
    },
    Backup {
        group: u64,
        seen: u64,
        result: io::Result<Vec<u8>>,
    },
    Opened(u64, Result<Handle<DISK>, OpenError>),
    Closed(u64, Option<Time>),
    /// Like `Closed`, and the call has succeeded.
    Dropped(u64, Option<Time>),
    Verified(u64, Result<Verification, WriteError>),
    Deleted(u64, Result<(), WriteError>),
    Changed(Result<(), WriteError>),
    /// The addition of a member that never runs has ended.
    AddedGhost(Result<(), WriteError>),
    /// This function processes the result.
    Then(Then<DISK>),
    Nothing,
}

type Then<const DISK: bool> = Box<dyn FnOnce(&mut World<'_, DISK>)>;

struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

pub(super) type Call<const DISK: bool> = Pin<Box<dyn Future<Output = Outcome<DISK>>>>;

/// A call that has not returned yet.
pub(super) struct Pending<const DISK: bool> {
    pub(super) what: (&'static str, u64),
    future: Call<DISK>,
    woken: Arc<Woken>,
}

impl<const DISK: bool> World<'_, DISK> {
    /// Begins a call on a machine. `what` contains the kind of the call and its group.
    pub(super) fn call(
        &mut self,
        at: usize,
        what: (&'static str, u64),
        future: impl Future<Output = Outcome<DISK>> + 'static,
    ) {
        if let Some(running) = &mut self.machines[at].running {
            // The world may run inside a task of Tokio, whose budget must not stop these futures.
            let future = Box::pin(tokio::task::unconstrained(future));
            running.calls.push(Pending {
                what,
                future,
                woken: Arc::new(Woken(true.into())),
            });
            let id = running.id;
            self.poll_calls(id);
            self.wake_at(id, self.now);
        }
    }

    /// Begins to open a group, but does not wait for the result.
    pub(super) fn neglect_opening(&mut self, at: usize, group: u64, mut call: Call<DISK>) {
        let mut polled = tokio::task::unconstrained(&mut call);
        let is_pending = Pin::new(&mut polled)
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending();
        if let Some(running) = &mut self.machines[at].running {
            running
                .neglected
                .extend(is_pending.then_some((group, call)));
            let id = running.id;
            self.wake_at(id, self.now);
        }
    }

    pub(super) fn poll_calls(&mut self, id: ProcessId) {
        let is_paused = self.now < self.machines[id.machine].paused_until;
        let Some(running) = self.process(id).filter(|_| !is_paused) else {
            return;
        };
        let mut outcomes = Vec::new();
        running.calls.retain_mut(|call| {
            if !call.woken.0.swap(false, Relaxed) {
                return true;
            }
            let waker = Waker::from(Arc::clone(&call.woken));
            let Poll::Ready(outcome) = call.future.as_mut().poll(&mut Context::from_waker(&waker))
            else {
                return true;
            };
            outcomes.push(outcome);
            false
        });
        for outcome in outcomes {
            self.returned(id.machine, outcome);
        }
    }

    pub(super) fn returned(&mut self, at: usize, outcome: Outcome<DISK>) {
        match outcome {
            Outcome::Write {
                group,
                number,
                seen,
                result: Ok(result),
            } => {
                self.history
                    .lock()
                    .check_write(group, number, &result, seen);
                self.check_reply(number, &result);
                self.totals.writes += 1;
            }
            Outcome::Write {
                group,
                number,
                result: Err(error),
                ..
            } => {
                self.check_write_error(at, &error);
                self.refused
                    .extend((!error.may_be_applied()).then_some((group, number)));
            }
            Outcome::Read {
                group,
                seen,
                result: Ok(count),
            } => {
                self.history.lock().group(group).check_read(count, seen);
                self.totals.reads += 1;
            }
            Outcome::Backup {
                group,
                seen,
                result: Ok(content),
            } => self.backed_up(group, seen, content),
            Outcome::Opened(group, result) => self.opened(at, group, result),
            Outcome::Dropped(group, until) => {
                assert!(
                    !self.machines[at].breakdown.has_machine(group),
                    "a group is closed, but its state machine still exists"
                );
                self.returned(at, Outcome::Closed(group, until));
            }
            Outcome::Closed(group, until) => {
                let until = until.unwrap_or_else(|| self.now + self.dice.below(6 * SECOND));
                self.set_presence(at, group, Presence::Closed(until));
            }
            Outcome::Verified(group, result) => self.verified(group, result),
            Outcome::Deleted(group, result) => self.deletion_returned(group, result),
            Outcome::Then(then) => then(self),
            Outcome::Changed(result) => self.change_returned(at, result),
            Outcome::AddedGhost(result) => {
                assert_ne!(result, Ok(()), "a host that never ran was added");
                self.totals.cancelled += u64::from(result == Err(WriteError::Cancelled));
            }
            Outcome::Read { .. } | Outcome::Backup { .. } | Outcome::Nothing => {}
        }
    }

    fn check_write_error(&self, at: usize, error: &WriteError) {
        let was_full = self.machines[at].full_until > 0;
        let is_possible = match matches!(error, WriteError::DiskFull | WriteError::DiskHasFilled) {
            true => was_full || self.machines[at].fails_until > 0,
            false => {
                *error == WriteError::Stopped
                    || matches!(error, WriteError::Paused | WriteError::HasPaused)
                        && self.service.programs.is_some()
            }
        };
        assert!(
            is_possible,
            "a write on {} has failed without a cause: {error}",
            name(at)
        );
    }

    /// Returns the handle of a group on a machine, if the group is open there.
    pub(super) fn handle(&self, at: usize, group: u64) -> Option<&Handle<DISK>> {
        let running = self.machines[at].running.as_ref()?;
        match running.groups.get(&group) {
            Some(Presence::Open(handle) | Presence::Closing(handle)) => Some(handle),
            Some(Presence::Opening | Presence::Neglected | Presence::Closed(_)) | None => {
                (group == FIRST).then_some(&running.first)
            }
        }
    }

    /// Returns the ids of all groups that the operator wants.
    pub(super) fn group_ids(&self) -> Vec<u64> {
        [FIRST]
            .into_iter()
            .chain(self.groups.keys().copied())
            .collect()
    }

    pub(super) fn any_group(&mut self) -> u64 {
        let ids = self.group_ids();
        ids[self.dice.position(ids.len())]
    }

    /// Returns a random member whose host takes part in the cluster.
    pub(super) fn any_member(&mut self) -> Option<usize> {
        let first = self.dice.position(self.machines.len());
        let takes_part = |&at: &usize| {
            let running = self.machines[at].running.as_ref();
            self.members.contains(&at)
                && running
                    .is_some_and(|it| !it.is_leaving && it.first.status().state == State::Running)
        };
        (first..self.machines.len())
            .chain(0..first)
            .find(takes_part)
    }

    /// Makes some random calls on a random member.
    pub(super) fn call_something(&mut self) {
        let (at, group) = (self.dice.position(self.members.len()), self.any_group());
        let Some(&at) = self.members.iter().nth(at) else {
            return;
        };
        let usual = self.climate.max_log_bytes.unwrap_or(256 << 10) / 16;
        match self.dice.below(100) {
            0 => self.write(at, group, 12 * usual),
            1..4 => (0..12).for_each(|_| self.write(at, group, usual)),
            4..60 => {
                let padding = self.dice.below(usual);
                self.write(at, group, padding);
            }
            60..96 => self.read(at, group),
            96..98 => self.back_up(at, group),
            _ => self.give_up(at),
        }
    }

    pub(super) fn write(&mut self, at: usize, group: u64, padding: u64) {
        if self.handle(at, group).is_none() {
            return;
        }
        let number = self.next_number();
        let command = match self.service.programs {
            Some(_) => self.typed_command(at, group, number),
            None => Some((self.service.command)(&mut self.dice).into()),
        };
        if let Some(command) = command {
            self.send_write(
                at,
                group,
                number,
                encode(number, &command, padding as usize),
            );
        }
    }

    pub(super) fn send_write(&mut self, at: usize, group: u64, number: u64, command: Vec<u8>) {
        let handle = self.handle(at, group).expect("the group is open").clone();
        let seen = self.history.lock().group(group).seen;
        self.largest_command = self.largest_command.max(command.len() as u64);
        self.call(at, ("write", group), async move {
            Outcome::Write {
                group,
                number,
                seen,
                result: handle.write(command).await,
            }
        });
    }

    pub(super) fn read(&mut self, at: usize, group: u64) {
        let Some(handle) = self.handle(at, group).cloned() else {
            return;
        };
        let seen = self.history.lock().group(group).seen;
        self.call(at, ("read", group), async move {
            Outcome::Read {
                group,
                seen,
                result: handle.read(|it| it.count).await,
            }
        });
    }

    /// Drops the future of a write or of a read, as a caller with a time limit does.
    pub(super) fn give_up(&mut self, at: usize) {
        if let Some(Some(calls)) = self
            .machines
            .get_mut(at)
            .map(|it| it.running.as_mut().map(|it| &mut it.calls))
        {
            if let Some(position) = calls
                .iter()
                .position(|it| ["write", "read"].contains(&it.what.0))
            {
                calls.remove(position);
            }
        }
    }

    /// Returns whether a call of this kind waits on any machine.
    pub(super) fn is_calling(&self, kind: &str) -> bool {
        let running = self.machines.iter().filter_map(|it| it.running.as_ref());
        running.flat_map(|it| &it.calls).any(|it| it.what.0 == kind)
    }
}
