//! What the background clients keep in the memory of a process.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use almadia_host::Fence;

use super::history::Point;

/// The background clients of one process.
#[derive(Clone, Default)]
pub(crate) struct BackgroundClients {
    /// The last answer of each running watch.
    pub(crate) watches: Rc<RefCell<BTreeMap<u64, Option<Point>>>>,
    /// The groups with a runner. 0 stands for the placed ones.
    pub(super) runners: Rc<RefCell<BTreeSet<u64>>>,
    pub(crate) subscribers: Subscribers,
    pub(crate) database: Database,
}

/// The filter of a subscriber, and the number of the commands that it has passed.
type Progress = (u64, Option<u64>);

/// The running subscribers of one process, by their groups.
#[derive(Clone, Default)]
pub(crate) struct Subscribers(pub(super) Rc<RefCell<BTreeMap<u64, Progress>>>);

/// The memory of the program in one process.
#[derive(Clone, Default)]
pub(crate) struct Database(pub(super) Rc<RefCell<Memory>>);

#[derive(Default)]
pub(super) struct Memory {
    /// The term of each group that the events have called led. `None` until the program listens.
    pub(super) led: Option<BTreeMap<u64, u64>>,
    /// The locked groups with their terms.
    pub(super) locks: BTreeSet<(u64, u64)>,
    /// The transactions that have not written yet.
    pub(super) evaluated: Vec<(u64, Point, Fence)>,
}
