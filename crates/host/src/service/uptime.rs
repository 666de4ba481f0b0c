//! The clock of a service that stands still while its group does not work.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The clock of a leader may run faster than that of a caller by one part in this number.
const DRIFT: u64 = 1000;

/// A reading of the clock for leases. It counts the time in which the group has had a working
/// leader, so a lease on it outlasts an outage.
///
/// Only the monotonic clocks of the leaders move it, so the jump of a wall clock has no effect.
/// Readings of different groups cannot be compared.
///
/// ```
/// use std::time::Duration;
///
/// use almadia_host::{Context, Service, Uptime};
/// use serde::{Deserialize, Serialize};
///
/// /// The end of a lease.
/// #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
/// struct Lease(Option<Uptime>);
///
/// #[derive(PartialEq, Serialize, Deserialize)]
/// enum Command {
///     Renew,
///     Expire,
/// }
///
/// impl Service for Lease {
///     type Command = Command;
///     type Reply = ();
///
///     fn apply(&mut self, command: Command, context: &Context) {
///         self.0 = match command {
///             Command::Renew => Some(context.uptime.after(Duration::from_secs(10))),
///             Command::Expire => None,
///         };
///     }
///
///     fn next_uptime_timer(&self) -> Option<(Uptime, Command)> {
///         Some((self.0?, Command::Expire))
///     }
/// }
/// ```
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
#[serde(transparent)]
#[doc(alias = "lease", alias = "ttl")]
pub struct Uptime(pub(crate) u64);

impl Uptime {
    /// Returns the end of a lease that begins at this reading.
    ///
    /// The holder can rely on the lease for `duration`, from the moment at which it has sent its
    /// command. For that, the result is later by a millisecond for rounding, and by a thousandth of
    /// `duration` for clocks that drift.
    #[must_use]
    pub fn after(self, duration: Duration) -> Self {
        let milliseconds = duration.as_nanos().div_ceil(1_000_000);
        let milliseconds = u64::try_from(milliseconds).unwrap_or(u64::MAX);
        let margin = 1 + milliseconds.div_ceil(DRIFT);
        Self(self.0.saturating_add(milliseconds).saturating_add(margin))
    }

    /// Returns the time from `earlier` to this reading, or zero if that one is later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_millis(self.0.saturating_sub(earlier.0))
    }
}

#[cfg(test)]
#[test]
fn a_lease_is_rounded_up_and_does_not_overflow() {
    assert_eq!(Uptime(5).after(Duration::from_micros(1)), Uptime(8));
    assert_eq!(Uptime(5).after(Duration::from_secs(10)), Uptime(10_016));
    assert_eq!(Uptime(5).after(Duration::MAX), Uptime(u64::MAX));
}
