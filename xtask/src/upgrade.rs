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

use cargo_metadata::MetadataCommand;
use serde_json::json;

use self::cluster::{Cluster, HOSTS};
use crate::{program, tree};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// The source of the current program.
const PROGRAM: &str = "tests/stored/src/bin/journal.rs";
/// The commit of 0.1.4. Its own copy of the source is used, so the current program can follow a
/// change of the API.
const RELEASE: &str = "09dc7a3e";
const OLD_PROGRAM: &str = "released/host/src/bin/journal.rs";

pub(crate) fn run(root: &Path) -> Outcome<()> {
    let root = &root.canonicalize()?;
    let workspace = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let folder = workspace.target_directory.join_os("upgrade");
    let old_sources = sources(root, &folder, RELEASE)?;
    let new = build(root, &folder, "current", root, &root.join(PROGRAM))?;
    let old = build(
        root,
        &folder,
        RELEASE,
        &old_sources,
        &old_sources.join(OLD_PROGRAM),
    )?;
    let data = folder.join("data");
    let writes = Cluster::run(&data, &old, |it| upgrade(it, [&old, &new])).map_err(|error| {
        format!(
            "the upgrade from {RELEASE} has failed: {error}. The directories are in {}",
            data.display()
        )
    })?;
    println!("the upgrade from {RELEASE} passed, with {writes} writes");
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

fn upgrade(cluster: &Cluster, [old, new]: [&Path; 2]) -> Outcome<()> {
    let setting = Some(RELEASE);
    let last = HOSTS - 1;
    let move_replica = |at| cluster.ask(at, "move").map(drop);
    println!("all hosts but one get the new release");
    cluster.replace(0..last, new, setting)?;
    cluster.check_backup(0, last)?;
    cluster.check_backup(last, 0)?;
    move_replica(last)?;
    println!("the last one follows");
    cluster.replace(last..HOSTS, new, setting)?;
    move_replica(0)?;
    let saved = cluster.back_up(0)?;
    cluster.ask_until(0, "status", |it| it["has_ended_upgrade"] == false)?;

    println!("all hosts go back");
    cluster.replace(0..HOSTS, old, None)?;
    cluster.load_backup(0, saved)?;

    println!("the upgrade ends");
    cluster.replace(0..HOSTS, new, None)?;
    for at in 0..HOSTS {
        cluster.ask_until(at, "status", |it| it["has_ended_upgrade"] == true)?;
    }
    move_replica(0)?;
    cluster.check_backup(0, last)?;

    println!("one host tries to go back too late");
    cluster.start(last, old, None)?;
    if cluster.ask_once(last, "read").is_ok() {
        return Err("the cluster has admitted the old release".into());
    }
    cluster.replace(last..HOSTS, new, None)
}
