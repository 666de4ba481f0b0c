//! Each variant of the errors and problems of the libraries documents its cause and its remedy, and
//! `docs/errors.md` quotes real messages. Also tests the methods of the errors.

use std::fs;
use std::path::Path;

use almadia::{MessageKind, NodeId, ReadError, StepError, StorageError};

const LIBRARIES: [&str; 5] = [
    "src",
    "proto/src",
    "crates/wal/src",
    "crates/host/src",
    "crates/http/src",
];

/// The checked enums whose names do not end with `Error`.
const OTHERS: &str = "ErrorKind Notice Obstacle Problem ReadDropped Reason State TransferFailure";

/// The enums whose own documentation has one remedy for all variants.
const ONE_REMEDY: [&str; 3] = ["ConfigError", "MemStorageError", "Reason"];

/// The enums whose messages are in a `match`, and the code before that `match`.
const MATCHES: [(&str, &str); 2] = [
    ("Obstacle", "impl fmt::Display for Obstacle"),
    ("Problem", "pub const fn remedy("),
];

/// The verbs with which a remedy begins. Add yours if it is missing.
const ADVICE: &str = "add call check choose clone complete continue correct drop end find follow \
    free get give install keep let list look make open pass persist promote put query raise read \
    recover remove renew repair repeat replace restart restore retry return run see send set split \
    start stop store synchronize take try upgrade use wait watch write";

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

fn libraries() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    LIBRARIES.map(|it| code(&root.join(it))).concat()
}

/// Returns whether a clause of these comments and messages says what to do, or that no action is
/// needed.
fn has_remedy(text: &str) -> bool {
    let words = text.split_whitespace();
    let words = Vec::from_iter(words.filter(|it| !matches!(*it, "///" | "\\")));
    let text = words.join(" ").to_lowercase();
    let text = text.replace("; ", ". ").replace(", ", ". ");
    text.split(". ").any(|clause| {
        clause.starts_with("no action") || ADVICE.split(' ').any(|it| it == first_word(clause))
    })
}

/// Returns the arm of a variant in the `match` with the messages of its enum, if there is one.
fn arm(code: &str, name: &str, variant: &str) -> Option<String> {
    let (_, start) = MATCHES.into_iter().find(|it| it.0 == name)?;
    let (_, rest) = code.split_once(start).unwrap();
    let (item, _) = rest.split_once("\n}\n").unwrap();
    let patterns = item.split("Self::");
    let mut patterns = patterns.skip_while(|it| first_word(it) != variant);
    // Several variants can share an arm, and each text in it begins a sentence.
    Some(patterns.find(|it| it.contains("=>"))?.replace('"', ". "))
}

#[test]
fn each_variant_documents_its_cause_and_its_remedy() {
    let code = libraries();
    let parts = Vec::from_iter(code.split("\npub enum "));
    let (mut count, mut missing) = (0, Vec::new());
    for pair in parts.windows(2) {
        let (header, item) = (pair[0].rsplit("\n\n").next().unwrap(), pair[1]);
        let name = first_word(item);
        if !name.ends_with("Error") && !OTHERS.split(' ').any(|it| it == name) {
            continue;
        }
        // The comments and attributes since the end of the last variant.
        let mut above = Vec::new();
        for line in item.lines().skip(1).take_while(|it| *it != "}") {
            let variant = first_word(line.strip_prefix("    ").unwrap_or_default());
            if line == "    }," {
                above.clear();
            } else if variant.is_empty() {
                above.push(line);
            } else {
                count += 1;
                let text = above.join("\n");
                above.clear();
                if !text.starts_with("    /// ") {
                    missing.push(format!("the cause of {name}::{variant}"));
                }
                // A transparent variant has the remedy of the error in it.
                let is_explained = text.contains("#[error(transparent)]")
                    || has_remedy(&text)
                    || (ONE_REMEDY.contains(&name) && has_remedy(header))
                    || arm(&code, name, variant).is_some_and(|it| has_remedy(&it));
                if !is_explained {
                    missing.push(format!("the remedy of {name}::{variant}"));
                }
            }
        }
    }
    assert!(count > 300, "the variants are found");
    assert!(missing.is_empty(), "the documentation lacks {missing:#?}");
}

#[test]
fn a_cause_is_not_a_remedy() {
    assert!(!has_remedy("/// The log cannot be read."));
    assert!(!has_remedy(r#"#[error("read {0} is too late")]"#));
    assert!(has_remedy("/// The disk is full.\n/// Free some space."));
    assert!(has_remedy(r#"#[error("no leader is known; try again")]"#));
}

/// In the symptoms, quotation marks enclose messages of a host, and `…` stands for a variable part.
#[test]
fn the_symptoms_quote_real_messages_and_metrics() {
    let page = include_str!("../docs/errors.md");
    let (_, symptoms) = page.split_once("## Symptoms").unwrap();
    let code = libraries();
    let messages = Vec::from_iter(symptoms.split('"').skip(1).step_by(2));
    assert!(messages.len() > 20, "the messages are found");
    for part in messages.iter().flat_map(|it| it.split('…')) {
        assert!(code.contains(part.trim()), "no message contains {part:?}");
    }
    for metric in symptoms.split('`').filter(|it| it.starts_with("almadia_")) {
        // The exporter adds this suffix to each counter.
        let metric = metric.trim_end_matches("_total");
        assert!(code.contains(&format!("\"{metric}\"")), "{metric}");
    }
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
