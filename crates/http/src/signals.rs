//! The signals that stop a program. On Windows, Ctrl-Break takes the place of SIGTERM.

#[cfg(unix)]
use std::io;

#[cfg(all(unix, feature = "server"))]
pub(crate) use tokio::signal::unix::{Signal as Interrupt, Signal as Terminate};
#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};
#[cfg(all(windows, feature = "server"))]
pub(crate) use tokio::signal::windows::{CtrlBreak as Terminate, CtrlC as Interrupt};
#[cfg(windows)]
pub(crate) use tokio::signal::windows::{ctrl_break as terminate, ctrl_c as interrupt};

#[cfg(unix)]
pub(crate) fn terminate() -> io::Result<Signal> {
    signal(SignalKind::terminate())
}

#[cfg(unix)]
pub(crate) fn interrupt() -> io::Result<Signal> {
    signal(SignalKind::interrupt())
}

#[cfg(all(unix, feature = "server"))]
pub(crate) fn hang_up() -> io::Result<Signal> {
    signal(SignalKind::hangup())
}
