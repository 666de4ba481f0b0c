//! The times, the names and the first group of a simulated cluster.

/// A time of the world in microseconds.
pub(crate) type Time = u64;

pub(crate) const MILLISECOND: Time = 1000;

pub(crate) const SECOND: Time = 1000 * MILLISECOND;

/// The end of a fault that does not end by itself.
pub(crate) const FOREVER: Time = Time::MAX / 2;

/// The id of the first group.
pub(crate) const FIRST: u64 = 1;

/// Returns the name of the member on a machine.
pub(crate) fn name(machine: usize) -> String {
    match machine {
        0..26 => char::from(b'a' + machine as u8).into(),
        _ => format!("z{machine}"),
    }
}

/// The kind of the calls of background clients. They need not return.
pub(crate) const BACKGROUND_CALL: &str = "resident";
