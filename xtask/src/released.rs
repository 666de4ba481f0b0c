//! `cargo xtask released`: checks that users of a released version can upgrade to this one.
//!
//! The command builds the unchanged tests and examples of each release against the current crates.
//! If they compile and pass, so does a user's code. It extracts all releases into one workspace,
//! whose manifests `released/manifests.rs` writes. `released/exceptions.rs` lists the tests that
//! are not run.

mod exceptions;
mod manifests;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use self::exceptions::{Exception, Scope};
use crate::workspace::Workspace;
use crate::{program, step};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// A commit that counts as a released version.
struct Release {
    commit: &'static str,
    /// The packages whose tests are run, each with its folder in this commit.
    parts: &'static [(Part, &'static str)],
    /// The folders of the unpublished libraries that these tests need.
    helpers: &'static [&'static str],
    exceptions: &'static [&'static [Exception]],
}

const ALL_PARTS: &[(Part, &str)] = &[
    (Part::Core, "."),
    (Part::Example, "examples/five_mem_node"),
    (Part::Codec, "proto"),
    (Part::Harness, "harness"),
    (Part::Host, "crates/host"),
    (Part::HostTests, "crates/host/tests"),
    (Part::Http, "crates/http"),
    (Part::Raft, "crates/raft"),
    (Part::Store, "crates/store"),
];

const ALL_HELPERS: &[&str] = &[
    "benches/etcd",
    "proto/oracle",
    "crates/store/format-1",
    "crates/store/front",
    "tests/processes",
];

const RELEASES: [Release; 6] = [
    Release {
        commit: "875fdeafdaf1",
        parts: &[
            (Part::Core, "."),
            (Part::Codec, "proto"),
            (Part::Harness, "harness"),
            (Part::Store, "store"),
        ],
        helpers: &["proto/oracle"],
        exceptions: &[exceptions::OF_875FDEA],
    },
    Release {
        commit: "2f2ccf805507",
        parts: &[
            (Part::Core, "."),
            (Part::Codec, "proto"),
            (Part::Harness, "harness"),
            (Part::Host, "crates/host"),
            (Part::Raft, "crates/raft"),
            (Part::Store, "crates/store"),
        ],
        helpers: &["proto/oracle", "crates/store-1", "crates/store-front"],
        exceptions: &[exceptions::OF_2F2CCF8],
    },
    Release {
        commit: "9f77f3f07ab2",
        parts: &[
            (Part::Core, "."),
            (Part::Codec, "proto"),
            (Part::Harness, "harness"),
            (Part::Host, "crates/host"),
            (Part::Raft, "crates/raft"),
            (Part::Store, "crates/store"),
        ],
        helpers: &[
            "proto/oracle",
            "crates/store/format-1",
            "crates/store/front",
        ],
        exceptions: &[exceptions::OF_9F77F3F],
    },
    Release {
        commit: "39292e2fa3a8",
        parts: ALL_PARTS,
        helpers: &[
            "benches/etcd",
            "proto/oracle",
            "crates/store/format-1",
            "crates/store/front",
        ],
        exceptions: &[exceptions::OF_39292E2, exceptions::OF_TEXTS],
    },
    Release {
        commit: "c0cd8d3b781b",
        parts: ALL_PARTS,
        helpers: ALL_HELPERS,
        exceptions: &[exceptions::OF_C0CD8D3, exceptions::OF_TEXTS],
    },
    Release {
        commit: "220a3bf7ed93",
        parts: ALL_PARTS,
        helpers: ALL_HELPERS,
        exceptions: &[exceptions::OF_220A3BF, exceptions::OF_TEXTS],
    },
];

impl Release {
    /// Returns the short name of the commit, which is also its folder in the workspace of the
    /// releases.
    fn name(&self) -> &'static str {
        &self.commit[..7]
    }

    /// Returns the name of a package in the workspace of the releases. With its own name, it would
    /// replace the current package in the shared target directory.
    fn package(&self, name: &str) -> String {
        format!("released-{}-{name}", self.name())
    }

    fn exceptions(&self, part: Part) -> impl Iterator<Item = &Exception> {
        self.exceptions
            .iter()
            .copied()
            .flatten()
            .filter(move |it| it.part == part)
    }
}

/// A package whose released tests are run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Part {
    Core,
    Example,
    Codec,
    Harness,
    Host,
    HostTests,
    Http,
    Raft,
    Store,
}

impl Part {
    fn name(self) -> &'static str {
        match self {
            Self::Core => "almadia",
            Self::Example => "almadia-five-mem-node",
            Self::Codec => "almadia-proto",
            Self::Harness => "almadia-harness",
            Self::Host => "almadia-host",
            Self::HostTests => "almadia-host-tests",
            Self::Http => "almadia-http",
            Self::Raft => "almadia-raft",
            Self::Store => "almadia-store",
        }
    }

    /// Returns the current folder of the package, if its library is public API.
    fn library(self) -> Option<&'static str> {
        match self {
            Self::Core => Some("."),
            Self::Codec => Some("proto"),
            Self::Harness => Some("harness"),
            Self::Host => Some("crates/host"),
            Self::Http => Some("crates/http"),
            Self::Raft => Some("crates/raft"),
            Self::Example | Self::HostTests | Self::Store => None,
        }
    }
}

/// The packages whose released tests start a current program, each with the name of that program.
const PROGRAMS: [(Part, &str); 3] = [
    (Part::Harness, "almadia-harness"),
    (Part::Http, "almadiactl"),
    (Part::Store, "almadia-store"),
];

/// Compiles all released tests and examples, and runs those of the first release of the core.
///
/// With `all`, runs all of them and compares the public API. With `only`, runs the tests of the
/// packages whose name in the workspace of the releases contains this text, and compiles no others.
pub(crate) fn run(root: &Path, all: bool, only: &str) -> Outcome<()> {
    let root = &root.canonicalize()?;
    if let Some(missing) = RELEASES.iter().find(|it| !is_available(root, it)) {
        println!(
            "skipped: the history does not contain the released commit {}; \
             `git fetch --unshallow` gets it",
            missing.commit
        );
        return Ok(());
    }
    let target = Workspace::read(root)?.target;
    let tree = tree(&target);
    for release in &RELEASES {
        extract(root, release, &tree.join(release.name()))?;
    }
    manifests::write(root, &tree)?;
    let mut results = Vec::new();
    if !all && only.is_empty() {
        results.push(compile(&target));
        results.push(test(root, &target, &RELEASES[0], Part::Core, false));
    } else {
        for release in &RELEASES {
            let parts = release.parts.iter().map(|(part, _)| *part);
            let parts = parts.filter(|part| release.package(part.name()).contains(only));
            let parts: Vec<Part> = parts.collect();
            results.extend(
                parts
                    .iter()
                    .map(|it| test(root, &target, release, *it, only.is_empty())),
            );
            if all && parts.iter().any(|part| part.library().is_some()) {
                results.push(compare_api(root, release, &parts));
            }
        }
    }
    if results.is_empty() {
        return Err(format!("no released package has {only:?} in its name").into());
    }
    let failures = results.into_iter().filter_map(Result::err);
    let failures: Vec<String> = failures.map(|error| error.to_string()).collect();
    if failures.is_empty() {
        println!("all checks of the released versions passed");
        return Ok(());
    }
    Err(format!(
        "{}\nthe current version is not compatible with a released one: restore the released behaviour, \
         or add an exception with its reason to xtask/src/released/exceptions.rs",
        failures.join("\n\n")
    )
    .into())
}

/// Returns the folder of the workspace of the releases.
fn tree(target: &Path) -> PathBuf {
    target.join("released/workspace")
}

/// Returns whether git knows the released commit.
fn is_available(root: &Path, release: &Release) -> bool {
    let commit = format!("{}^{{commit}}", release.commit);
    let mut command = Command::new("git");
    command.args(["cat-file", "-e", &commit]).current_dir(root);
    step::quietly(&mut command).is_ok()
}

/// Extracts a released version into a folder, and empties the files that are exceptions.
///
/// A folder with the same exceptions is kept, so that cargo does not build it again.
fn extract(root: &Path, release: &Release, folder: &Path) -> Outcome<()> {
    let mut emptied = Vec::new();
    for (part, path) in release.parts {
        for exception in release.exceptions(*part) {
            if let Scope::File(file) = exception.scope {
                emptied.push(folder.join(path).join(file));
            }
        }
    }
    let (stamp, content) = (folder.join("extracted"), format!("{emptied:?}"));
    if fs::read_to_string(&stamp).is_ok_and(|it| it == content) {
        return Ok(());
    }
    unpack(root, release.commit, folder)?;
    for file in emptied {
        if !file.is_file() {
            return Err(format!("the exception {} is no file", file.display()).into());
        }
        fs::write(file, "")?;
    }
    Ok(fs::write(stamp, content)?)
}

/// Replaces a folder by the files of a commit.
pub(crate) fn unpack(root: &Path, commit: &str, folder: &Path) -> Outcome<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    fs::create_dir_all(folder)?;
    let mut archive = Command::new("git")
        .args(["archive", "--format=tar", commit])
        .current_dir(root)
        .stdout(Stdio::piped())
        .spawn()?;
    let files = archive.stdout.take().ok_or("git archive has no output")?;
    let mut unpack = Command::new("tar");
    unpack.args(["-xmf", "-", "-C"]).arg(folder).stdin(files);
    step::quietly(&mut unpack)?;
    if !archive.wait()?.success() {
        return Err(format!("git archive {commit} failed").into());
    }
    Ok(())
}

/// Returns a command that runs cargo in the workspace of the releases.
fn cargo(target: &Path) -> Command {
    let mut command = Command::new("cargo");
    command
        .env("CARGO_TARGET_DIR", target)
        .current_dir(tree(target));
    // Cargo describes xtask in these variables. A build script that watches them would run again.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    // Tests get the path of their package's program from this variable when they are compiled.
    for (part, name) in PROGRAMS {
        let variable = format!("CARGO_BIN_EXE_{name}");
        command.env(variable, program_path(target, part, name));
    }
    command
}

/// Compiles the tests and examples of all releases, without generating code. Warnings are no
/// failures: a released program may use items that are deprecated now.
fn compile(target: &Path) -> Outcome<()> {
    let mut command = cargo(target);
    command.args(["check", "--quiet", "--workspace", "--tests", "--examples"]);
    step::run("compiling all released tests and examples", &mut command)?;
    Ok(())
}

/// Builds and runs the released tests and examples of one package. With `shares_build`, its
/// dependencies get the features that all packages need.
fn test(
    root: &Path,
    target: &Path,
    release: &Release,
    part: Part,
    shares_build: bool,
) -> Outcome<()> {
    let package = release.package(part.name());
    if let Some((_, name)) = PROGRAMS.iter().find(|it| it.0 == part) {
        build_program(root, target, part, name)?;
    }
    let mut command = cargo(target);
    command.args(["test", "--no-fail-fast", "--package", &package]);
    if shares_build {
        command.args(["--package", manifests::ALL_FEATURES]);
    } else if part == Part::Core {
        // These tests simulate too little to gain from an optimized harness.
        command.arg("--config=profile.test.package.almadia-harness.opt-level=0");
    }
    command.args(["--", "--exact"]);
    for exception in release.exceptions(part) {
        if let Scope::Test(name) = exception.scope {
            command.args(["--skip", name]);
        }
        println!("  without {}: {}", exception.scope, exception.reason);
    }
    let is_early = RELEASES[..4].iter().any(|it| it.commit == release.commit);
    let defects = exceptions::UP_TO_39292E2.iter();
    for (_, module, name, reason) in defects.filter(|it| is_early && it.0 == part) {
        // In early releases, each module is a program of its own.
        command.args(["--skip", name, "--skip", &format!("{module}::{name}")]);
        println!("  without {module}::{name}: {reason}");
    }
    let output = keeping_examples(target, || {
        step::run(&format!("testing {package}"), &mut command)
    })?
    .map_err(|error| only_failures(&error.to_string()))?;
    let passed = passed(&output);
    println!("  {passed} tests passed");
    if passed == 0 {
        return Err(format!("no test of {package} was run").into());
    }
    Ok(())
}

/// Cargo links each example to a file with only its name, where the tests look for it. Released
/// examples have the names of current ones, so this function puts the current files aside during
/// `work`.
fn keeping_examples<T>(target: &Path, work: impl FnOnce() -> T) -> Outcome<T> {
    let (examples, aside) = (
        target.join("debug/examples"),
        target.join("released/examples"),
    );
    move_examples(&examples, &aside)?;
    let result = work();
    move_examples(&aside, &examples)?;
    Ok(result)
}

/// Moves the files whose names do not end with a hash of cargo.
fn move_examples(from: &Path, to: &Path) -> Outcome<()> {
    fs::create_dir_all(from)?;
    fs::create_dir_all(to)?;
    for file in fs::read_dir(from)? {
        let file = file?;
        let name = file.file_name();
        let text = name.to_string_lossy();
        let is_hash = |it: &str| it.len() == 16 && u64::from_str_radix(it, 16).is_ok();
        // The folders belong to compilers that run at the same time.
        let is_file = file.file_type().is_ok_and(|it| !it.is_dir());
        if is_file && !text.split(['-', '.']).any(is_hash) {
            fs::rename(from.join(&name), to.join(&name))?;
        }
    }
    Ok(())
}

/// Removes the lines about packages that compile and tests that pass.
fn only_failures(output: &str) -> String {
    let is_success = |line: &str| {
        (line.starts_with("test ") && line.ends_with(" ... ok"))
            || line.trim_start().starts_with("Compiling ")
    };
    let lines: Vec<&str> = output.lines().filter(|line| !is_success(line)).collect();
    lines.join("\n")
}

/// Returns the path at which the released tests find a current program. Cargo replaces the original
/// when it builds the package with other features, so they get a copy.
fn program_path(target: &Path, part: Part, name: &str) -> PathBuf {
    match part == Part::Http {
        // These tests look for their examples beside the program.
        true => target.join(format!("debug/released-{name}")),
        false => target.join("released").join(name),
    }
}

/// Builds a program of the current version for the released tests.
fn build_program(root: &Path, target: &Path, part: Part, name: &str) -> Outcome<()> {
    let mut command = cargo(target);
    command
        .args(["build", "--quiet", "--bin", name])
        // With all three packages, the programs share one build of the host.
        .args(PROGRAMS.map(|it| format!("--package={}", it.0.name())))
        // The simulations of the tests need its optimizations.
        .args(["--profile", "test"])
        .current_dir(root);
    let built = program::build(name, &mut command)?;
    fs::copy(built, program_path(target, part, name))?;
    Ok(())
}

/// Adds up the numbers of passed tests that `cargo test` prints.
fn passed(output: &str) -> u64 {
    output
        .lines()
        .filter_map(|line| line.strip_prefix("test result: ok. "))
        .filter_map(|line| line.split(' ').next()?.parse::<u64>().ok())
        .sum()
}

/// Compares the public API of these packages with the released one.
fn compare_api(root: &Path, release: &Release, parts: &[Part]) -> Outcome<()> {
    let mut version = Command::new("cargo");
    version.args(["semver-checks", "--version"]);
    if step::quietly(&mut version).is_err() {
        println!(
            "skipped: the public API is not compared without cargo-semver-checks \
             (cargo install --locked cargo-semver-checks)"
        );
        return Ok(());
    }
    let mut command = Command::new("cargo");
    command
        .args(["semver-checks", "--baseline-rev", release.commit])
        .args(["--release-type", "minor"])
        .current_dir(root);
    for part in parts.iter().filter(|part| part.library().is_some()) {
        command.args(["--package", part.name()]);
    }
    let what = format!("comparing the public API with {}", release.name());
    step::run(&what, &mut command)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{keeping_examples, only_failures, passed};

    #[test]
    fn a_released_example_does_not_replace_the_current_one() {
        let target = std::env::temp_dir().join(format!("almadia-examples-{}", std::process::id()));
        let examples = target.join("debug/examples");
        let (linked, built) = (
            examples.join("queue-2"),
            examples.join("queue_2-0123456789abcdef"),
        );
        fs::create_dir_all(&examples).unwrap();
        fs::write(&linked, "current").unwrap();
        fs::write(&built, "current").unwrap();
        let build = || {
            assert!(built.exists(), "cargo would build the example again");
            fs::write(&linked, "released").unwrap();
        };
        keeping_examples(&target, build).unwrap();
        assert_eq!(fs::read_to_string(linked).unwrap(), "current");
        fs::remove_dir_all(target).unwrap();
    }

    #[test]
    fn passed_tests_are_added_up() {
        let output = "running 2 tests\n\
                      test result: ok. 2 passed; 0 failed; 0 ignored\n\
                      test result: FAILED. 5 passed; 1 failed; 0 ignored\n\
                      test result: ok. 40 passed; 0 failed; 0 ignored\n";
        assert_eq!(passed(output), 42);
    }

    #[test]
    fn only_failures_are_reported() {
        let output = "   Compiling almadia v0.1.0\n\
                      test a ... ok\n\
                      test b ... FAILED\n\
                      b panicked: ok";
        assert_eq!(only_failures(output), "test b ... FAILED\nb panicked: ok");
    }
}
