//! The pages show the code of the example, and the commands of the program.

use std::fs;
use std::path::Path;

#[path = "../../../tests/common/pages.rs"]
mod common;

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).unwrap()
}

#[test]
fn the_program_knows_the_commands_of_the_pages() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    common::check_commands(&root, "almadiactl", env!("CARGO_BIN_EXE_almadiactl"));
}

#[test]
fn the_page_on_feeds_shows_tested_code() {
    let code = read("examples/coordination/store.rs") + &read("tests/feeds/cache.rs");
    let (code, page) = (
        code.replace("pub(crate) ", ""),
        read("../../docs/coordination.md"),
    );
    let blocks = Vec::from_iter(page.split("```rust\n").skip(1));
    assert_eq!(blocks.len(), 3);
    for block in blocks.iter().map(|it| it.split("```").next().unwrap()) {
        assert!(code.contains(block), "the code lacks this:\n{block}");
    }
}

#[test]
fn the_tutorial_shows_the_code_of_the_wallet() {
    let main = read("examples/wallet/main.rs");
    assert!(main.lines().count() <= 40);
    let code = main + &read("examples/wallet/wallet.rs") + &read("examples/wallet/tenants.rs");
    let tutorial = read("../../docs/tutorial.md");
    let (_, tutorial) = tutorial.split_once("\n## Wallets").unwrap();
    let blocks = Vec::from_iter(tutorial.split("```rust\n").skip(1));
    assert_eq!(blocks.len(), 6);
    for block in blocks.iter().map(|it| it.split("```").next().unwrap()) {
        assert!(code.contains(block), "the example lacks this:\n{block}");
    }
}
