//! The words of the documentation and of the messages, as far as a program can check them.

use std::fs;
use std::path::{Path, PathBuf};

/// The folders of the published libraries.
const LIBRARIES: [&str; 7] = [
    "src",
    "proto/src",
    "harness/src",
    "crates/host/src",
    "crates/http/src",
    "crates/raft/src",
    "crates/wal/src",
];

/// The folders of the programs and examples. Only their messages are checked, not their comments.
const PROGRAMS: [&str; 4] = [
    "crates/store/src",
    "crates/host/examples",
    "crates/http/examples",
    "examples",
];

/// Messages that may contain an avoided word: the end of the path, a part of the line, and the
/// reason.
const ALLOWED: [(&str, &str, &str); 1] = [(
    "harness/src/script/scenario/words.rs",
    "follows nobody",
    "the scenario scripts of users contain this output",
)];

/// Words that make readers start again, and what to write in their place.
const AVOIDED: [(&str, &str); 11] = [
    ("nobody", "no node, no caller"),
    ("somebody", "a node, a caller"),
    ("everybody", "all nodes"),
    ("anybody", "any node"),
    ("whoever", "the caller"),
    ("anew", "again"),
    ("besides", "also"),
    ("by and by", "later"),
    ("so many", "the number"),
    ("so far", "until now"),
    ("up to here", "the position"),
];

/// First words of a summary that are no verbs in the third person.
const REFERENCES: [&str; 2] = ["Like", "See"];

fn files(folder: &Path, extension: &str, found: &mut Vec<PathBuf>) {
    for file in fs::read_dir(folder).unwrap() {
        let path = file.unwrap().path();
        if path.is_dir() {
            files(&path, extension, found);
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
}

/// Returns all files of the libraries.
fn sources() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut sources = Vec::new();
    for folder in LIBRARIES {
        files(&root.join(folder), "rs", &mut sources);
    }
    assert!(sources.len() > 100);
    sources
}

fn comment(line: &str) -> Option<&str> {
    let line = line.trim_start();
    line.strip_prefix("///").or(line.strip_prefix("//!"))
}

fn contains(text: &str, word: &str) -> bool {
    let text = text.to_lowercase();
    text.match_indices(word).any(|(at, _)| {
        // The names of tests contain underscores.
        let is_letter = |it: Option<char>| it.is_some_and(|it| it.is_alphabetic() || it == '_');
        !is_letter(text[..at].chars().next_back())
            && !is_letter(text[at + word.len()..].chars().next())
    })
}

/// Adds an explanation to `found` for each avoided word in a line of a file.
fn check_words(path: &Path, line: &str, number: usize, found: &mut Vec<String>) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let path = path.strip_prefix(root).unwrap().display();
    for (word, better) in AVOIDED {
        if contains(line, word) {
            found.push(format!(
                "{path}:{number}: \"{word}\"; write for example \"{better}\""
            ));
        }
    }
}

/// Returns the lines of a source file that can contain messages, with their numbers. Skips comments
/// and the tests at the end of the file.
fn code(text: &str) -> impl Iterator<Item = (&str, usize)> {
    let (code, _) = text.split_once("#[cfg(test)]").unwrap_or((text, ""));
    let lines = code.lines().zip(1..);
    lines.filter(|(line, _)| !line.trim_start().starts_with("//"))
}

#[test]
fn the_documentation_uses_plain_words() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pages: Vec<PathBuf> = LIBRARIES[1..]
        .iter()
        .map(|folder| root.join(folder).with_file_name("README.md"))
        .collect();
    for page in [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "CHANGELOG.md",
        "SECURITY.md",
        "crates/host/METRICS.md",
    ] {
        pages.push(root.join(page));
    }
    files(&root.join("docs"), "md", &mut pages);
    let mut found = Vec::new();
    for path in sources().iter().chain(&pages) {
        let text = fs::read_to_string(path).unwrap();
        let is_page = path.extension().is_some_and(|it| it == "md");
        for (line, number) in text.lines().zip(1..) {
            let text = if is_page { Some(line) } else { comment(line) };
            if let Some(text) = text {
                check_words(path, text, number, &mut found);
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// Checks all code, because an avoided word in a line of code is part of a message: names that
/// contain such a word also contain an underscore.
#[test]
fn the_messages_use_plain_words() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut paths = Vec::new();
    for folder in LIBRARIES.into_iter().chain(PROGRAMS) {
        for extension in ["rs", "html", "js"] {
            files(&root.join(folder), extension, &mut paths);
        }
    }
    let mut found = Vec::new();
    for path in &paths {
        let text = fs::read_to_string(path).unwrap();
        for (line, number) in code(&text) {
            let is_allowed = ALLOWED
                .iter()
                .any(|(file, words, _)| path.ends_with(file) && line.contains(words));
            if !is_allowed {
                check_words(path, line, number, &mut found);
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn summaries_of_functions_begin_with_a_verb() {
    let mut found = Vec::new();
    for path in sources() {
        let text = fs::read_to_string(&path).unwrap();
        // The first line of the last comment.
        let mut summary = None;
        let mut is_in_comment = false;
        for (line, number) in text.lines().zip(1..) {
            let line = line.trim_start();
            if let Some(comment) = line.strip_prefix("/// ").filter(|_| !is_in_comment) {
                summary = Some(comment);
            }
            is_in_comment = line.starts_with("///");
            let kinds = [
                "pub fn",
                "pub const fn",
                "pub async fn",
                "pub const unsafe fn",
            ];
            if kinds.iter().any(|kind| line.starts_with(kind)) {
                let first = summary.take().and_then(|it| it.split(' ').next());
                let is_verb = |word: &str| {
                    word.ends_with('s') && word.starts_with(char::is_uppercase)
                        || REFERENCES.contains(&word)
                };
                if first.is_some_and(|word| !is_verb(word)) {
                    found.push(format!(
                        "{}:{number}: {}",
                        path.display(),
                        first.unwrap_or_default()
                    ));
                }
            } else if line.starts_with('}') || line.is_empty() {
                summary = None;
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

/// The compiler of the tests accepts chains of `let`, but Rust 1.85 does not. After `rustfmt`, each
/// further condition of a chain begins a line.
#[test]
fn the_libraries_use_no_chains_of_let() {
    for path in sources() {
        let text = fs::read_to_string(&path).unwrap();
        let lines = Vec::from_iter(text.lines().map(str::trim));
        for (number, pair) in (2..).zip(lines.windows(2)) {
            let binds = pair[0].contains("if let ") || pair[0].contains("while let ");
            let is_chain = binds && pair[1].starts_with("&& ") || pair[1].contains("&& let ");
            assert!(!is_chain, "{}:{number} needs Rust 1.88", path.display());
        }
    }
}
