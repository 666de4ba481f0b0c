//! The backup of a whole cluster at one moment, and its restoration.
//!
//! A backup first copies the state of each group, at any time and one chunk after the other. It
//! then chooses one moment for all groups, a consistent cut, and adds the entries between each
//! state and the cut. So no host keeps copies of many states, and writes wait only while the cut is
//! chosen.
//!
//! * `saving` is the procedure. It uses the requests of `recovery`. `consistent_cut` finds the
//!   position of each group at one moment.
//! * `format` is the stream, and `archive` finds single groups in it.
//! * `protection` decides which files a backup may replace.
//! * `restore` prepares the directory of the first host of a new cluster.

pub(crate) mod archive;
mod consistent_cut;
pub(crate) mod format;
pub(crate) mod protection;
pub(crate) mod restore;
pub(crate) mod saving;
