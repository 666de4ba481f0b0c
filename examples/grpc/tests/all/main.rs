//! The tests of the example.

mod cluster;
mod faults;
mod guards;
mod limits;
mod linearizable;
mod log;
mod replies;

use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_grpc-store");

#[test]
fn a_missing_log_is_not_created_again() {
    let directory = tempfile::tempdir().unwrap();
    let output = Command::new(PROGRAM)
        .arg("serve")
        .arg(directory.path())
        .output()
        .unwrap();
    assert!(String::from_utf8_lossy(&output.stderr).contains("cannot open the log"));
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
}
