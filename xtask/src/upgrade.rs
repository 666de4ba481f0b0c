//! `cargo xtask upgrade`: checks that a running cluster of a released `almadia-host` can upgrade to
//! this one, and roll back.
//!
//! The command builds the program `journal` with the release and with the current host.
//! `upgrade/cluster.rs` runs the hosts and their client.

mod cluster;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use self::cluster::{Cluster, HOSTS};
use crate::workspace::Workspace;
use crate::{program, tree};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The source of the current program.
const PROGRAM: &str = "released/host/src/bin/journal.rs";
/// The commit and the path of a source that compiles with all releases. So the current program can
/// follow a change of the API.
const OLD_PROGRAM: (&str, &str) = ("09dc7a3e", "released/host/src/bin/journal.rs");

/// How long a cluster can roll back to a release.
#[derive(Clone, Copy, PartialEq)]
enum Rollback {
    /// At any time, because the release reads all current formats.
    Always,
    /// While `compatible_with` names the release.
    WithSetting,
    /// While a member runs the release.
    WhileMixed,
}

/// The first release is the default. Only its rolling upgrade is promised.
const RELEASES: [(&str, Rollback); 4] = [
    ("09dc7a3e", Rollback::Always),
    ("220a3bf7", Rollback::WithSetting),
    ("c0cd8d3b", Rollback::WithSetting),
    ("39292e2f", Rollback::WhileMixed),
];

pub(crate) fn run(root: &Path, only: &str) -> Outcome<()> {
    let Some((release, rollback)) = RELEASES.into_iter().find(|it| it.0.starts_with(only)) else {
        return Err(format!("choose one of {:?}", RELEASES.map(|it| it.0)).into());
    };
    let root = &root.canonicalize()?;
    let folder = Workspace::read(root)?.target.join("upgrade");
    let old_program = sources(root, &folder, OLD_PROGRAM.0)?.join(OLD_PROGRAM.1);
    let old_sources = sources(root, &folder, release)?;
    let new = build(root, &folder, "current", root, &root.join(PROGRAM))?;
    let old = build(root, &folder, release, &old_sources, &old_program)?;
    let data = folder.join("data");
    let writes = Cluster::run(&data, &old, |it| {
        upgrade(it, [&old, &new], release, rollback)
    })
    .map_err(|error| {
        format!(
            "the upgrade from {release} has failed: {error}. The directories are in {}",
            data.display()
        )
    })?;
    println!("the upgrade from {release} passed, with {writes} writes");
    Ok(())
}

/// Returns a folder with the files of a commit. Keeps an existing one, so that cargo does not build
/// it again.
fn sources(root: &Path, folder: &Path, commit: &str) -> Outcome<PathBuf> {
    let (sources, incomplete) = (folder.join(commit), folder.join("incomplete"));
    if !sources.exists() {
        tree::unpack(root, commit, &incomplete)?;
        fs::rename(incomplete, &sources)?;
    }
    Ok(sources)
}

/// Builds the program with the host in `sources`.
fn build(
    root: &Path,
    folder: &Path,
    release: &str,
    sources: &Path,
    program: &Path,
) -> Outcome<PathBuf> {
    let name = format!("journal-{release}");
    let package = folder.join(&name);
    let (program, host) = (json!(program), json!(sources.join("crates/host")));
    let manifest = format!(
        r#"workspace = {{}}
package = {{ name = "{name}", edition = "2024" }}
bin = [{{ name = "{name}", path = {program} }}]
profile.dev.debug = false
lints.rust.deprecated = "allow"

[dependencies]
almadia-host.path = {host}
serde = {{ version = "1", features = ["derive"] }}
serde_json = "1"
tokio = {{ version = "1", features = ["macros", "rt"] }}
"#
    );
    fs::create_dir_all(&package)?;
    fs::write(package.join("Cargo.toml"), manifest)?;
    fs::copy(root.join("Cargo.lock"), package.join("Cargo.lock"))?;
    program::build(
        &name,
        Command::new("cargo")
            .arg("build")
            .env("CARGO_TARGET_DIR", folder)
            .current_dir(package),
    )
}

fn upgrade(
    cluster: &Cluster,
    [old, new]: [&Path; 2],
    release: &str,
    rollback: Rollback,
) -> Outcome<()> {
    let setting = (rollback == Rollback::WithSetting).then_some(release);
    let last = HOSTS - 1;
    let move_replica = |at| cluster.ask(at, "move").map(drop);
    if rollback == Rollback::WhileMixed {
        // The members must not change while this release runs.
        cluster.ask_until(0, "rests", |it| it == true)?;
        cluster.ask(0, "pause")?;
    }
    println!("all hosts but one get the new release");
    cluster.replace(0..last, new, setting)?;
    cluster.check_backup(0, last)?;
    cluster.check_backup(last, 0)?;
    if rollback != Rollback::WhileMixed {
        move_replica(last)?;
        println!("the last one follows");
        cluster.replace(last..HOSTS, new, setting)?;
        move_replica(0)?;
    }
    let saved = cluster.back_up(0)?;
    // Without new formats, the old release has already finalized the upgrade.
    let is_finalized = rollback == Rollback::Always;
    cluster.ask_until(0, "status", |it| it["has_ended_upgrade"] == is_finalized)?;

    println!("all hosts go back");
    cluster.replace(0..HOSTS, old, None)?;
    cluster.load_backup(0, saved)?;

    println!("the upgrade ends");
    cluster.replace(0..HOSTS, new, None)?;
    cluster.ask(0, "resume")?;
    for at in 0..HOSTS {
        cluster.ask_until(at, "status", |it| it["has_ended_upgrade"] == true)?;
    }
    move_replica(0)?;
    cluster.check_backup(0, last)?;
    if rollback == Rollback::Always {
        return Ok(());
    }

    println!("one host tries to go back too late");
    cluster.start(last, old, None)?;
    if cluster.ask_once(last, "read").is_ok() {
        return Err("the cluster has admitted the old release".into());
    }
    cluster.replace(last..HOSTS, new, None)
}
