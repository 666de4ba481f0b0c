//! The log under the storage suite of the test kit, which crashes it at every operation.

mod files;
mod groups;
mod subject;

use almadia_harness::storage::Suite;

use self::subject::LogSubject;

#[test]
fn the_log_does_what_a_node_relies_on() {
    // The log of each crash is opened again, which takes its time in a build for tests.
    let suite = Suite {
        sequences: 3,
        ..Suite::default()
    };
    match suite.run_all(&LogSubject) {
        Ok(report) => println!("{report}"),
        Err(failures) => panic!("{failures}"),
    }
}
