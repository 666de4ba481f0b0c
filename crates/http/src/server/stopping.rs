//! The planned stop of a host. Each phase ends before the next one begins, so that no call is left
//! in doubt.

use std::io;
use std::pin::pin;
use std::time::Duration;

use almadia_host::{Admin, Machine, Replicated, State};
use futures_util::future::{Either, select};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::failure::with_commands;
use super::refusal::Refusal;
use crate::error::{Error, ErrorKind};
use crate::signals;

/// The time for the requests that are on their way when the socket closes.
const CROSSING_TIME: Duration = Duration::from_millis(500);
/// A host gives up its handover after some election timeouts. This limit also holds if a state
/// machine hangs.
const HANDOVER_TIME: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    Serving,
    /// `/ready` fails, and each response closes its connection.
    Leaving,
    /// The socket is closed, and watches end.
    Closed,
    /// New calls are refused, and the running ones finish. Then the host hands over.
    Finishing,
}

pub(super) struct Stop {
    phase: watch::Sender<Phase>,
    /// Each running call has a receiver.
    calls: watch::Sender<()>,
    /// The time in which load balancers notice that the host is not ready.
    delay: Duration,
    /// The longest time of a call.
    call_time: Duration,
}

impl Stop {
    pub(super) fn new(delay: Duration, call_time: Duration) -> Self {
        Self {
            phase: watch::Sender::new(Phase::Serving),
            calls: watch::Sender::new(()),
            delay,
            call_time,
        }
    }

    pub(super) fn has_reached(&self, phase: Phase) -> bool {
        *self.phase.borrow() >= phase
    }

    pub(super) async fn reached(&self, phase: Phase) {
        drop(self.phase.subscribe().wait_for(|it| *it >= phase).await);
    }

    /// Returns a guard for which a stop waits.
    pub(super) fn begin_call(&self) -> Result<watch::Receiver<()>, Error> {
        // In the other order, a stop could pass between the two steps.
        let guard = self.calls.subscribe();
        match self.has_reached(Phase::Finishing) {
            true => Err(Refusal::Stopping.error()),
            false => Ok(guard),
        }
    }

    fn enter(&self, phase: Phase) {
        self.phase.send_modify(|it| *it = phase.max(*it));
    }

    /// Finishes the calls, and then lets the host hand over its groups, and stop.
    pub(super) async fn run(&self, host: &Admin, waits_for_balancers: bool) -> Result<(), Error> {
        tracing::info!("this host is no longer ready. It finishes its calls, and stops");
        self.enter(Phase::Leaving);
        if waits_for_balancers {
            sleep(self.delay).await;
        }
        self.enter(Phase::Closed);
        sleep(CROSSING_TIME).await;
        self.enter(Phase::Finishing);
        _ = timeout(self.call_time, self.calls.closed()).await;
        timeout(HANDOVER_TIME, host.shutdown()).await.map_err(|_| {
            let text =
                "the host has not stopped within 10 seconds. A state machine or the disk may hang";
            Error::new(ErrorKind::Failed, text)
        })
    }
}

pub(super) struct Signals {
    terminate: signals::Terminate,
    interrupt: signals::Interrupt,
}

impl Signals {
    pub(super) fn new() -> Result<Self, Error> {
        let failed =
            |it: io::Error| Error::new(ErrorKind::Failed, format!("cannot wait for signals: {it}"));
        // Tools send SIGHUP after they have renewed a file, which the host notices by itself. Tokio
        // keeps the handler.
        #[cfg(unix)]
        drop(signals::hang_up().map_err(failed)?);
        Ok(Self {
            terminate: signals::terminate().map_err(failed)?,
            interrupt: signals::interrupt().map_err(failed)?,
        })
    }

    /// Returns when the host has ended, and stops it at a signal.
    pub(super) async fn end_of<M: Machine>(
        mut self,
        host: &Replicated<M>,
        stop: &Stop,
    ) -> Result<(), Error> {
        let (terminate, interrupt) = (pin!(self.terminate.recv()), pin!(self.interrupt.recv()));
        let state = match select(select(terminate, interrupt), pin!(host.stopped())).await {
            Either::Left((signal, _)) => {
                let is_terminate = matches!(signal, Either::Left(_));
                let stopped = stop.run(&host.admin(), is_terminate).await;
                // Dropping the last handle would wait for the host.
                stopped.inspect_err(|_| std::mem::forget(host.clone()))?;
                State::Closed
            }
            Either::Right((state, _)) => {
                // This ends the calls that wait.
                host.shutdown().await;
                state
            }
        };
        match matches!(state, State::Closed | State::Removed) {
            true => {
                tracing::info!(%state, "this host has stopped");
                Ok(())
            }
            false => Err(Error::new(ErrorKind::Failed, with_commands(state))),
        }
    }
}
