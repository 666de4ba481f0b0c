//! The pages of the documentation, and the commands that they show.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns all pages below a folder, with their texts.
pub(crate) fn pages(root: &Path) -> Vec<(PathBuf, String)> {
    let (mut folders, mut pages) = (vec![root.to_owned()], Vec::new());
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).expect("the folder can be read") {
            let path = entry.expect("the entry can be read").path();
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            if path.is_dir() && !name.starts_with('.') && name != "target" {
                folders.push(path);
            } else if name.ends_with(".md") {
                let text = fs::read_to_string(&path).expect("the page can be read");
                pages.push((path, text));
            }
        }
    }
    assert!(pages.len() > 15, "the pages are found");
    pages
}

/// Returns the arguments of all commands that call this program.
#[allow(dead_code, reason = "only tests of programs need it")]
pub(crate) fn commands(root: &Path, program: &str) -> Vec<(PathBuf, Vec<String>)> {
    let starts = [
        format!("{program} "),
        format!("cargo run -p {program} -- "),
        format!("cargo run --release -p {program} -- "),
    ];
    let mut commands = Vec::new();
    for (page, text) in pages(root) {
        let text = text.replace("\\\n", " ");
        // In a line of its own, or between backticks.
        let pieces = text.lines().flat_map(|line| line.split('`'));
        for piece in pieces {
            // Deeper lines are the output of a program.
            let piece = piece.strip_prefix("    ").unwrap_or(piece);
            let piece = piece.trim_start_matches("$ ");
            let arguments = starts.iter().find_map(|start| piece.strip_prefix(&**start));
            let Some(arguments) = arguments else { continue };
            let arguments = arguments.split("  #").next().unwrap_or_default();
            let is_name = |word: &str| word.chars().all(|it| it.is_ascii_uppercase());
            let arguments = arguments
                .split_whitespace()
                .take_while(|word| *word != "|")
                .map(|word| match is_name(word) {
                    // A number also fits where a file or a name is expected.
                    true => "1".to_owned(),
                    false => word.trim_matches(['\'', '"']).to_owned(),
                });
            commands.push((page.clone(), arguments.collect()));
        }
    }
    assert!(!commands.is_empty(), "the pages show how to use {program}");
    commands
}

/// Checks that the program knows all arguments of a command, without running it.
#[allow(dead_code, reason = "only tests of programs need it")]
pub(crate) fn check_commands(root: &Path, name: &str, program: &str) {
    for (page, arguments) in commands(root, name) {
        let mut command = std::process::Command::new(program);
        // After arguments that it does not know, it reports an error instead.
        let output = command.args(&arguments).arg("--help").output();
        let output = output.expect("the program starts");
        let error = String::from_utf8_lossy(&output.stderr);
        let page = page.display();
        assert!(output.status.success(), "{page}: {arguments:?}: {error}");
    }
}
