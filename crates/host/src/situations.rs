//! Names for rare situations, so that a test can assert that its run has reached one. Other
//! programs record nothing.

use std::cell::RefCell;
use std::collections::BTreeSet;

thread_local! {
    static REACHED: RefCell<Option<BTreeSet<&'static str>>> = const { RefCell::new(None) };
}

/// Records a situation if it occurs. Returns `occurs`.
pub fn situation(name: &'static str, occurs: bool) -> bool {
    if occurs {
        REACHED.with_borrow_mut(|all| all.as_mut().map(|it| it.insert(name)));
    }
    occurs
}

/// Makes a run, and also returns the situations that it has reached on this thread.
pub fn with_situations<T>(run: impl FnOnce() -> T) -> (T, BTreeSet<&'static str>) {
    REACHED.set(Some(BTreeSet::new()));
    (run(), REACHED.take().unwrap_or_default())
}
