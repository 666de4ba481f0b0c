//! Runs the example `single_mem_node`, as its reader would. `five_mem_node` has its tests in its
//! own package. So has `grpc`, apart from those that need the rest of this repository.

use std::fs;
use std::path::{Path, PathBuf};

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

fn grpc_files(folder: &str) -> Vec<(PathBuf, String)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("examples/grpc")
        .join(folder);
    let paths = fs::read_dir(folder).unwrap().map(|it| it.unwrap().path());
    let files = paths.filter(|it| it.is_file());
    files
        .map(|it| (it.clone(), fs::read_to_string(it).unwrap()))
        .collect()
}

#[test]
fn the_guide_to_the_run_loop_shows_the_code_of_its_example() {
    // The listings of methods are not indented.
    let lines = |text: &str| String::from_iter(text.lines().flat_map(|it| [it.trim(), "\n"]));
    let files = ["", "src", "src/node"].into_iter().flat_map(grpc_files);
    let code = String::from_iter(files.map(|it| lines(&it.1)));
    let guide = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/run-loop.md");
    let guide = fs::read_to_string(guide).unwrap();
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

/// In a copy of the example, only the dependencies in its manifest have to change.
#[test]
fn the_grpc_example_uses_no_file_outside_its_folder() {
    let folders = ["", "src", "src/node", "tests/all"];
    for (path, text) in folders.into_iter().flat_map(grpc_files) {
        let is_manifest = path.ends_with("Cargo.toml");
        assert!(is_manifest || !text.contains("../"), "{}", path.display());
    }
}
