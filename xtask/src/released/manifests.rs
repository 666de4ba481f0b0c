//! The manifests with which the released tests are built against the current crates.
//!
//! A package with a public library keeps only its tests and examples, and depends on the current
//! library. All other packages keep their released library, which then also uses the current
//! crates.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{Outcome, Part, RELEASES, Release};
use crate::step;

/// The sections that are removed, by the beginning of their headers. The releases share one
/// workspace, their programs and benches are not built, and lints are for the current sources.
const REMOVED: [&str; 6] = [
    "[workspace",
    "[profile",
    "[lib]",
    "[[bin]]",
    "[[bench]]",
    "[lints]",
];

/// The released libraries that tests need, and that are no public API.
const HELPERS: [&str; 5] = [
    "almadia-etcd",
    "almadia-processes",
    "almadia-proto-oracle",
    "almadia-store-1",
    "almadia-store-front",
];

/// The optional features that the released tests cover, if their release has them.
const TESTED_FEATURES: [&str; 4] = ["prost-0_14", "schemars", "serde", "tracing"];

/// An empty package that depends on all released ones. While it is selected, each dependency has
/// the same features for all tests, so cargo builds it once.
pub(super) const ALL_FEATURES: &str = "released-features";

/// Writes the manifest of the workspace in `tree`, and those of the extracted releases.
pub(super) fn write(root: &Path, tree: &Path) -> Outcome<()> {
    let current = root.to_str().ok_or("the repository's path is not text")?;
    write_package(&tree.join(ALL_FEATURES), &all_features())?;
    let mut members = vec![ALL_FEATURES.to_owned()];
    for release in &RELEASES {
        let parts = release.parts.iter().map(|(part, it)| (Some(*part), *it));
        for (part, folder) in parts.chain(release.helpers.iter().map(|it| (None, *it))) {
            let text = package(&released(root, release, folder)?, release, part, current)?;
            let member = format!("{}/{folder}", release.name());
            write_package(&tree.join(&member), &text)?;
            members.push(member);
        }
    }
    // The last release has all settings that the earlier ones inherit. The profiles are the current
    // ones, so that cargo can use the dependencies that it has built already.
    let [.., last] = &RELEASES;
    let inherited = ["[workspace.package]", "[workspace.dependencies]"];
    let inherited = sections(&released(root, last, ".")?, |it| inherited.contains(&it));
    let helper = "tests/processes";
    let inherited = inherited.replace(helper, &format!("{}/{helper}", last.name()));
    let profiles = fs::read_to_string(root.join("Cargo.toml"))?;
    let text = format!(
        "[workspace]\nmembers = {members:?}\nresolver = \"3\"\n\n{}{}",
        redirect(&inherited, last, current),
        sections(&profiles, |header| header.starts_with("[profile")),
    );
    fs::write(tree.join("Cargo.toml"), text)?;
    fs::copy(root.join("Cargo.lock"), tree.join("Cargo.lock"))?;
    Ok(())
}

fn write_package(folder: &Path, manifest: &str) -> Outcome<()> {
    fs::create_dir_all(folder)?;
    fs::write(folder.join("Cargo.toml"), manifest)?;
    let library = folder.join("no_library.rs");
    // Cargo builds the tests again if this file is newer than they are.
    if !library.exists() {
        fs::write(library, "//! Only the tests of this package are used.\n")?;
    }
    Ok(())
}

/// Returns the manifest of [`ALL_FEATURES`].
fn all_features() -> String {
    let mut lines = vec![
        format!("[package]\nname = {ALL_FEATURES:?}\nedition = \"2024\""),
        "[lib]\npath = \"no_library.rs\"\ntest = false\ndoctest = false".to_owned(),
        "[dependencies]".to_owned(),
    ];
    for release in &RELEASES {
        for (part, folder) in release.parts.iter().filter(|it| it.0 != Part::Example) {
            let (package, path) = (
                release.package(part.name()),
                format!("../{}/{folder}", release.name()),
            );
            lines.push(format!(
                "{package} = {{ package = {package:?}, path = {path:?} }}"
            ));
        }
    }
    lines.join("\n")
}

/// Returns the released manifest in this folder.
fn released(root: &Path, release: &Release, folder: &str) -> Outcome<String> {
    let file = format!("{}:./{folder}/Cargo.toml", release.commit);
    step::quietly(Command::new("git").args(["show", &file]).current_dir(root))
}

/// Returns the changed manifest of a released package.
fn package(text: &str, release: &Release, part: Option<Part>, current: &str) -> Outcome<String> {
    let own_library = sections(text, |header| header == "[lib]");
    let own_path = own_library.lines().find(|it| it.starts_with("path = "));
    let text = sections(text, |header| {
        !REMOVED.iter().any(|it| header.starts_with(it))
    });
    let name = text.split('"').nth(1).ok_or("a package has no name")?;
    let renamed = format!(
        "name = \"{}\"\nautobins = false\nautobenches = false\n",
        release.package(name)
    );
    let mut text = redirect(&text, release, current)
        // No release uses its script language, which takes long to compile.
        .replace(
            "\nraft-engine = \"0.4\"\n",
            "\nraft-engine = { version = \"0.4\", default-features = false }\n",
        )
        .replace("\nautobenches = false\n", "\n")
        .replacen(&format!("name = \"{name}\"\n"), &renamed, 1)
        .replace(&format!("default-run = \"{name}\"\n"), "");
    if part.is_some() {
        // Only ordinary dependencies pass their features on to `ALL_FEATURES`.
        text = text.replace("[dev-dependencies]", "[target.'cfg(all())'.dependencies]");
    }
    let library = match part.and_then(Part::library) {
        Some(folder) => {
            let features = sections(&text, |header| header == "[features]");
            let is_released = |it: &&str| features.contains(&format!("\n{it} = "));
            let tested: Vec<&str> = TESTED_FEATURES.into_iter().filter(is_released).collect();
            let dependency = format!(
                "[dependencies]\n{name} = {{ path = \"{current}/{folder}\", features = {tested:?} }}\n"
            );
            let defaults: String = tested.iter().map(|it| format!("{it:?}, ")).collect();
            text = text.replacen("[dependencies]\n", &dependency, 1).replacen(
                "\ndefault = [",
                &format!("\ndefault = [{defaults}"),
                1,
            );
            "name = \"released_tests\"\npath = \"no_library.rs\"".to_owned()
        }
        None if part == Some(Part::Example) => return Ok(text),
        None => format!(
            "name = \"{}\"\n{}",
            name.replace('-', "_"),
            own_path.unwrap_or_default()
        ),
    };
    Ok(format!(
        "{text}\n[lib]\n{library}\ntest = false\ndoctest = false\n"
    ))
}

/// Changes the dependencies that have a path: to the current public libraries, and to the renamed
/// helpers.
fn redirect(text: &str, release: &Release, current: &str) -> String {
    let line = |line: &str| {
        let (name, _) = line.split_once(" = {")?;
        let (before, path) = line.split_once("path = \"")?;
        if HELPERS.contains(&name) {
            let package = release.package(name);
            return Some(format!("{before}package = \"{package}\", path = \"{path}"));
        }
        let (part, _) = release.parts.iter().find(|(it, _)| it.name() == name)?;
        let (folder, (_, after)) = (part.library()?, path.split_once('"')?);
        // The harness names the exact version of the host, but gets the current one.
        let after = after.replace("version = \"=", "version = \"");
        Some(format!("{before}path = \"{current}/{folder}\"{after}"))
    };
    text.lines()
        .map(|it| line(it).unwrap_or_else(|| it.to_owned()) + "\n")
        .collect()
}

/// Returns the sections of a manifest whose headers are wanted.
fn sections(text: &str, is_wanted: impl Fn(&str) -> bool) -> String {
    let mut is_kept = false;
    let mut kept = String::new();
    for line in text.lines() {
        if line.starts_with('[') {
            is_kept = is_wanted(line);
        }
        if is_kept {
            kept.push_str(line);
            kept.push('\n');
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::{RELEASES, redirect, sections};

    #[test]
    fn only_the_named_sections_are_removed() {
        let text = "[a]\nx = 1\n\n[[b]]\ny = 2\n\n[[b]]\ny = 3\n\n[c.d]\nz = 4\n";
        assert_eq!(
            sections(text, |header| header != "[[b]]"),
            "[a]\nx = 1\n\n[c.d]\nz = 4\n"
        );
    }

    #[test]
    fn public_libraries_are_the_current_ones() {
        let text = "almadia-host = { path = \"../host\", optional = true }\n\
                    almadia-store-1 = { path = \"../store-1\" }\n\
                    bytes = { workspace = true }\n";
        assert_eq!(
            redirect(text, &RELEASES[1], "/now"),
            "almadia-host = { path = \"/now/crates/host\", optional = true }\n\
             almadia-store-1 = { package = \"released-2f2ccf8-almadia-store-1\", path = \"../store-1\" }\n\
             bytes = { workspace = true }\n"
        );
    }
}
