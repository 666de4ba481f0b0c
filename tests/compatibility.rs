//! Holds `docs/compatibility.md` to the constants and manifests in the repository.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

fn read(path: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The rows of the table below a heading of the page, as cells. The header is left out.
fn table(heading: &str) -> Vec<Vec<String>> {
    let page = read("docs/compatibility.md");
    let (_, section) = page
        .split_once(&format!("\n## {heading}\n"))
        .expect("the heading");
    let section = section.split("\n## ").next().unwrap_or_default();
    let lines = section
        .lines()
        .skip_while(|line| !line.starts_with("|---"))
        .skip(1)
        .take_while(|line| line.starts_with('|'));
    let cells = |line: &str| line.trim_matches('|').split('|').map(clean).collect();
    lines.map(cells).collect()
}

fn clean(cell: &str) -> String {
    cell.trim().to_owned()
}

/// The number that a source file gives to a constant. If that is a text, the number is its last
/// word.
fn constant(file: &str, name: &str) -> u64 {
    let source = read(file);
    let (_, rest) = source
        .split_once(&format!("const {name}: "))
        .unwrap_or_else(|| panic!("{file} has no constant {name}"));
    let value = rest.split_once("= ").and_then(|it| it.1.split(';').next());
    value
        .and_then(|value| value.trim_end_matches('"').rsplit(' ').next()?.parse().ok())
        .unwrap_or_else(|| panic!("{name} in {file} is not a number"))
}

#[test]
fn the_format_versions_are_those_of_the_code() {
    let rows = table("Format versions");
    assert!(rows.len() >= 4, "{rows:?}");
    for row in rows {
        let [format, version, _, place] = &row[..] else {
            panic!("{row:?} does not have four cells");
        };
        let names: Vec<&str> = place.split('`').skip(1).step_by(2).collect();
        let [name, file] = names[..] else {
            panic!("{format}: {place} does not name a constant and a file");
        };
        assert_eq!(version.parse(), Ok(constant(file, name)), "{format}");
    }
}

/// The names and defaults of a package's features, without those that only this repository uses.
fn features(manifest: &str) -> BTreeSet<(String, String)> {
    let text = read(manifest);
    let (_, section) = text.split_once("\n[features]\n").expect("it has features");
    let section = section.split("\n[").next().unwrap_or_default();
    let lines: Vec<(&str, &str)> = section
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(" = "))
        .collect();
    let default = lines.iter().find(|(name, _)| *name == "default");
    let default = default.map_or("", |(_, features)| features);
    let is_default = |name: &str| default.contains(&format!("\"{name}\""));
    lines
        .iter()
        .filter(|(name, _)| !["default", "layers"].contains(name))
        .map(|(name, _)| {
            let default = if is_default(name) { "yes" } else { "no" };
            (format!("`{name}`"), default.to_owned())
        })
        .collect()
}

#[test]
fn the_features_are_those_of_the_manifests() {
    let rows = table("Features");
    for (package, manifest) in [
        ("`almadia`", "Cargo.toml"),
        ("`almadia-proto`", "proto/Cargo.toml"),
        ("`almadia-harness`", "harness/Cargo.toml"),
        ("`almadia-store`", "crates/store/Cargo.toml"),
    ] {
        let listed: BTreeSet<_> = rows
            .iter()
            .filter(|row| row[0] == package)
            .map(|row| (row[1].clone(), row[2].clone()))
            .collect();
        assert_eq!(listed, features(manifest), "{package}");
    }
}

/// No name of the crate hides one that programs import in the same way.
#[test]
fn a_program_may_import_everything() {
    use almadia::*;
    use std::io::prelude::*;
    let id = NodeId::new(1).expect("not zero");
    let node = RawNode::new(Config::new(id), MemStorage::with_voters([id])).expect("a new disk");
    let mut out: Vec<u8> = Vec::new();
    write!(out, "{}", node.id()).expect("memory does not fail");
    assert_eq!(out, b"1");
}
