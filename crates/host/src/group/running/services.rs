//! The pause of a replica, the commands that its leader adds by itself, and its calls of `verify`.

use bytes::{Buf, Bytes};
use tokio::sync::oneshot::Sender;

use super::RunningGroup;
use crate::api::error::{ReadError, WriteError};
use crate::api::problem::Problem;
use crate::api::status::Verification;
use crate::jobs::reply;
use crate::service::consistency::Checks;

/// The reason why a replica applies nothing any more. It still stores entries, and votes.
pub(crate) enum Pause {
    NeedsUpgrade(String),
    Diverged,
}

/// The last command that the leader of a service has added by itself.
pub(super) struct Duty {
    command: Bytes,
    tick: u64,
    /// The number of the write, until it has a result.
    number: Option<u64>,
}

/// A call of `verify`.
pub(crate) struct Verifying {
    pub(crate) number: u64,
    /// The index of the comparison, as soon as this replica has reached it.
    pub(crate) index: Option<u64>,
    pub(crate) caller: Sender<Result<Verification, WriteError>>,
}

impl RunningGroup {
    /// Returns the checks if the state machine is a service.
    pub(crate) fn service(&self) -> Option<&Checks> {
        if self.is_service {
            self.checks.as_deref()
        } else {
            None
        }
    }

    /// Stops applying entries until the host is started again, and ends all writes and reads.
    pub(crate) fn pause(&mut self, pause: Pause) {
        if matches!(pause, Pause::Diverged) && !planted!(ServiceDivergedReads) {
            self.applier.replica.seal();
        }
        (self.pause, self.duty) = (Some(Box::new(pause)), None);
        self.applier.pause();
        self.group.give_up();
        self.applier.callers.fail(WriteError::HasPaused);
        self.retry_waiting();
        let readers = std::mem::take(&mut self.readers).into_values();
        readers.for_each(|(reader, _)| reply(reader, Err(ReadError::PAUSED)));
        // A call with an index can still end: it reports the replicas that differ.
        let (waiting, compared) = std::mem::take(&mut self.verifying)
            .into_iter()
            .partition(|it| it.index.is_none());
        self.verifying = compared;
        Vec::into_iter(waiting).for_each(|it| reply(it.caller, Err(WriteError::Paused)));
    }

    pub(crate) const fn is_paused(&self) -> bool {
        self.pause.is_some()
    }

    /// Returns whether the state of this replica must not reach a file or another host.
    pub(crate) fn is_sealed(&self) -> bool {
        matches!(self.pause.as_deref(), Some(Pause::Diverged))
    }

    /// Adds a command of the leader itself, unless an earlier one is unfinished. A command that changes nothing is repeated at most once
    /// in a tick.
    pub(crate) fn do_duty(&mut self, command: Bytes) {
        let tick = self.group.now();
        let is_early = |it: &Duty| it.number.is_some() || it.tick == tick && it.command == command;
        if !self.duty.as_deref().is_some_and(is_early)
            && !self.is_paused()
            && !self.group.is_disk_full()
        {
            let number = self.group.write(&command);
            self.duty = Some(Box::new(Duty {
                command,
                tick,
                number,
            }));
        }
    }

    /// Takes the results of the requests of duties and of `verify`.
    pub(crate) fn services_finished(&mut self, results: &[(u64, Option<Bytes>)]) {
        let result = |number| results.iter().find(|it| it.0 == number);
        if let Some(duty) = &mut self.duty {
            duty.number.take_if(|it| result(*it).is_some());
        }
        self.verifying.retain_mut(|call| {
            let Some((_, index)) = result(call.number) else {
                return true;
            };
            call.index = index.as_deref().and_then(|mut it| it.try_get_u64_le().ok());
            call.index.is_some()
        });
    }

    /// Returns the problem that has paused this replica, or the divergence that it only reports.
    pub(crate) fn worst_problem(&self) -> Option<Problem> {
        let group = self.key().group.0;
        match (self.pause.as_deref(), self.diverged) {
            (Some(Pause::NeedsUpgrade(reason)), _) => Some(Problem::NeedsUpgrade {
                group,
                reason: reason.clone(),
            }),
            (Some(Pause::Diverged) | None, span) => {
                span.map(|(first, last)| Problem::Diverged { group, first, last })
            }
        }
    }

    pub(super) fn problems_of_checks(&self) -> Vec<Problem> {
        let (group, mut problems) = (self.key().group.0, Vec::from_iter(self.worst_problem()));
        // A removed replica exchanges no notes, so its checks are outdated.
        let Some(checks) = self.checks.as_ref().filter(|_| !self.group.is_removed()) else {
            return problems;
        };
        let differences = checks.differences().filter(|_| self.diverged.is_none());
        problems.extend(
            differences.map(|(id, (after, last))| Problem::MemberDiffers {
                group,
                name: self.group.name(id).unwrap_or_default(),
                first: after + 1,
                last,
            }),
        );
        problems.extend(
            checks
                .has_wrong_clock(self.group.now())
                .then_some(Problem::Clock),
        );
        problems.extend(
            checks
                .timer_fault()
                .map(|error| Problem::Timer { group, error }),
        );
        problems
    }
}
