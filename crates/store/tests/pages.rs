//! The commands in the documentation are commands of this program.

use std::path::Path;

use crate::common::pages;

#[test]
fn the_program_knows_the_commands_of_the_pages() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let program = env!("CARGO_BIN_EXE_almadia-store");
    pages::check_commands(&root, "almadia-store", program);
}
