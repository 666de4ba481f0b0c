//! The tests of `Wal`, as one program. Those of `log` are in `tests/host/log` of the repository.

mod cleaning;
mod common;
mod nodes;
mod opening;
mod sets;
mod suites;
mod writing;
