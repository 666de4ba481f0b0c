//! Runs the example `single_mem_node`, as its reader would. `five_mem_node` has its tests in its
//! own package.

use crate::common::programs::{run, texts};

#[test]
fn single_mem_node_prints_its_sum() {
    let output = run("single_mem_node", &[], b"");
    let (stdout, stderr) = texts(&output);
    assert_eq!(output.status.code(), Some(0), "{stdout}{stderr}");
    assert!(stdout.contains("sum 5050"), "{stdout}");
    assert!(
        stdout.contains("index 102: 5050"),
        "after a restart: {stdout}"
    );
}
