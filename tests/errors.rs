//! `docs/errors.md` and `docs/host-errors.md` name each variant of the errors and problems of the
//! libraries. Also tests the methods of the errors.

use std::fs;
use std::path::Path;

use almadia::{MessageKind, NodeId, ReadError, StepError, StorageError};

/// The enums on the page whose names do not end with `Error`.
const OTHERS: &str = "ErrorKind Notice Obstacle Problem ReadDropped Reason State TransferFailure";

/// Returns the text of all Rust files below a folder.
fn code(path: &Path) -> String {
    if path.is_dir() {
        let entries = fs::read_dir(path).unwrap();
        entries.map(|it| code(&it.unwrap().path())).collect()
    } else if path.extension().is_some_and(|it| it == "rs") {
        fs::read_to_string(path).unwrap()
    } else {
        String::new()
    }
}

fn first_word(text: &str) -> &str {
    text.split(|it: char| !it.is_alphanumeric()).next().unwrap()
}

#[test]
fn the_page_names_each_variant() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = [
        "docs/errors.md",
        "docs/host-errors.md",
        "crates/wal/README.md",
    ]
    .map(|it| fs::read_to_string(root.join(it)).unwrap())
    .join("\n");
    let folders = [
        "src",
        "proto/src",
        "crates/wal/src",
        "crates/host/src",
        "crates/http/src",
    ];
    let code = folders.map(|it| code(&root.join(it))).concat();
    let (mut count, mut missing) = (0, Vec::new());
    for item in code.split("\npub enum ").skip(1) {
        let name = first_word(item);
        if !name.ends_with("Error") && !OTHERS.split(' ').any(|it| it == name) {
            continue;
        }
        let head = format!("| `{name}`");
        let tables = page.split("\n\n").filter(|it| it.starts_with(&head));
        let tables: String = tables.collect();
        for line in item.lines().take_while(|it| *it != "}") {
            let variant = first_word(line.strip_prefix("    ").unwrap_or_default());
            // The page explains `Halted` once for all errors.
            if variant.is_empty() || variant == "Halted" {
                continue;
            }
            count += 1;
            let path = format!("`{name}::{variant}`");
            if !page.contains(&path) && !tables.contains(&format!("`{variant}`")) {
                missing.push(path);
            }
        }
    }
    assert!(count > 200, "the variants are found");
    assert!(missing.is_empty(), "the pages of errors lack {missing:?}");
}

#[test]
fn an_invalid_message_is_not_routine() {
    let (from, kind) = (NodeId::new(2).unwrap(), MessageKind::Heartbeat);
    assert!(StepError::NotAMember { from, kind }.is_routine());
    assert!(StepError::Read(ReadError::NoLeader).is_routine());
    assert!(!StepError::TermMissing(kind).is_routine());
    assert!(!StepError::NotForThisNode { to: from }.is_routine());
}

#[test]
fn an_error_of_the_embedder_keeps_its_type() {
    let boxed: Box<dyn std::error::Error + Send + Sync> = Box::new(std::fmt::Error);
    let errors = [
        StorageError::other(std::fmt::Error),
        StorageError::other(boxed),
    ];
    for error in errors {
        assert!(matches!(error, StorageError::Other(it) if it.is::<std::fmt::Error>()));
    }
}
