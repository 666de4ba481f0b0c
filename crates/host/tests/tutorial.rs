//! The tutorial shows the code of the example, and the examples stay small.

use std::fs;
use std::path::Path;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

fn queue() -> String {
    ["main", "queue", "server"]
        .map(|it| read(&format!("examples/queue/{it}.rs")))
        .concat()
}

fn lines_of_code(text: &str) -> usize {
    text.lines()
        .map(str::trim)
        .filter(|it| !it.is_empty() && !it.starts_with("//"))
        .count()
}

#[test]
fn the_tutorial_shows_the_code_of_the_example() {
    let code = queue() + &read("examples/queue_2/queue.rs") + &read("examples/tests/queue.rs");
    let tutorial = read("../../docs/tutorial.md");
    // A test of almadia-http checks the rest.
    let (tutorial, _) = tutorial.split_once("\n## Wallets").unwrap();
    let blocks = tutorial.split("```rust\n").skip(1);
    let blocks: Vec<&str> = blocks.map(|it| it.split("```").next().unwrap()).collect();
    assert_eq!(blocks.len(), 6);
    for block in blocks {
        assert!(code.contains(block), "the example lacks this:\n{block}");
    }
}

#[test]
fn the_page_on_shards_shows_the_example_of_placement() {
    let (code, page) = (
        read("src/api/placement.rs"),
        read("../../docs/placement.md"),
    );
    let (_, rest) = page.split_once("```rust,ignore\n").unwrap();
    for line in rest.split("```").next().unwrap().lines() {
        assert!(code.contains(line), "the example lacks this:\n{line}");
    }
}

#[test]
fn a_service_needs_little_code() {
    assert!(lines_of_code(&queue()) <= 200);
    let readme = read("README.md");
    assert!((10..=35).contains(&lines_of_code(readme.split("```").nth(1).unwrap())));
}
