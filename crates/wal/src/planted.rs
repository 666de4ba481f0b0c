//! The faults that are planted in the log, and the macro for all planted faults.
//!
//! Only `cargo xtask host-bugs` can switch a fault on. `crates/host/src/planted.rs` lists those of
//! the host.

#![allow(unexpected_cfgs, reason = "only xtask sets `almadia_planted`")]

/// Plants a fault beside the correct code, so that the correct code can be read without it.
///
/// * `planted!(Name => statement)` runs the statement if the fault is on.
/// * `planted!(Name => let x = value)` then replaces the value of the variable `x`.
/// * `planted!(Name => value, else correct)` is `value` if the fault is on, and otherwise
///   `correct`.
#[doc(hidden)]
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "each crate lists its own faults")]
macro_rules! planted {
    ($fault:ident => let mut $name:ident = $value:expr $(;)?) => {
        let mut $name = $crate::planted!($fault => $value, else $name);
    };
    ($fault:ident => let $name:ident = $value:expr $(;)?) => {
        let $name = $crate::planted!($fault => $value, else $name);
    };
    ($fault:ident => $value:expr, else $correct:expr) => {
        if crate::planted::is_on(crate::planted::Fault::$fault) {
            $value
        } else {
            $correct
        }
    };
    ($fault:ident => $code:expr) => {
        if crate::planted::is_on(crate::planted::Fault::$fault) {
            $code;
        }
    };
}

#[cfg(not(almadia_planted))]
#[inline(always)]
pub(crate) const fn is_on(_: Fault) -> bool {
    false
}

#[cfg(almadia_planted)]
include!("../../../xtask/src/host_bugs/switch.rs");

#[derive(Clone, Copy, Debug)]
#[deny(dead_code, reason = "each fault needs a place in the code")]
pub(crate) enum Fault {
    KeptUnsynced,
    CopyOutdated,
    DamagedEnd,
    IdleDiskUnprobed,
}
