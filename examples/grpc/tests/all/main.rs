//! The tests of the example.

mod cluster;
mod faults;
mod guards;
// The checker of `almadia-store`. A copy of the example needs a copy of this file.
#[path = "../../../../crates/store/src/check/linearizable.rs"]
mod linearizable;
mod log;
mod waiting;

use std::process::Command;

const PROGRAM: &str = env!("CARGO_BIN_EXE_grpc-store");

#[test]
fn the_guide_shows_this_code() {
    // The listings of methods are not indented.
    let lines = |text: &str| String::from_iter(text.lines().flat_map(|it| [it.trim(), "\n"]));
    let code = lines(concat!(
        include_str!("../../Cargo.toml"),
        include_str!("../../src/node.rs"),
        include_str!("../../src/node/requests.rs"),
        include_str!("../../src/server.rs"),
        include_str!("../../src/transport.rs"),
        include_str!("../../src/waiting.rs"),
        include_str!("../../src/writer.rs"),
    ));
    let guide = include_str!("../../../../docs/run-loop.md");
    for start in ["```rust,ignore\n", "```toml\n"] {
        assert!(guide.contains(start));
        for listing in guide.split(start).skip(1) {
            let (listing, _) = listing.split_once("```").unwrap();
            assert!(
                code.contains(&lines(listing)),
                "the example lacks this:\n{listing}"
            );
        }
    }
    assert!(!guide.contains("```rust\n"), "no test checks this listing");
}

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
