//! `cargo xtask upgrade`: checks that a running cluster of a released `almadia-host` can upgrade to
//! this one, and roll back.
//!
//! The command builds `released/host/src/bin/journal.rs` with each release and with the current
//! host. `upgrade/cluster.rs` runs the hosts and their client.

mod cluster;

use std::error::Error;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use self::cluster::{Cluster, HOSTS};
use crate::workspace::Workspace;
use crate::{program, released};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Each release, and whether `compatible_with` accepts it.
const RELEASES: [(&str, bool); 3] = [("39292e2f", false), ("c0cd8d3b", true), ("220a3bf7", true)];

pub(crate) fn run(root: &Path, only: &str) -> Outcome<()> {
    if !RELEASES.iter().any(|it| it.0.contains(only)) {
        return Err(format!("choose one of {:?}", RELEASES.map(|it| it.0)).into());
    }
    let root = &root.canonicalize()?;
    let folder = Workspace::read(root)?.target.join("upgrade");
    let new = build(root, &folder, "current", root)?;
    for (release, has_setting) in RELEASES.into_iter().filter(|it| it.0.contains(only)) {
        let (sources, data) = (folder.join(release), folder.join("data"));
        if !sources.exists() {
            released::unpack(root, release, &folder.join("incomplete"))?;
            fs::rename(folder.join("incomplete"), &sources)?;
        }
        let old = build(root, &folder, release, &sources)?;
        let writes = Cluster::run(&data, &old, |it| {
            upgrade(it, [&old, &new], has_setting.then_some(release))
        })
        .map_err(|error| {
            format!(
                "the upgrade from {release} has failed: {error}. The directories are in {}",
                data.display()
            )
        })?;
        println!("the upgrade from {release} passed, with {writes} writes");
    }
    Ok(())
}

/// Builds the program with the host in `sources`.
fn build(root: &Path, folder: &Path, release: &str, sources: &Path) -> Outcome<PathBuf> {
    let name = format!("journal-{release}");
    let package = folder.join(&name);
    let [program, host] = [
        root.join("released/host/src/bin/journal.rs"),
        sources.join("crates/host"),
    ]
    .map(|it| json!(it));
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

fn upgrade(cluster: &Cluster, [old, new]: [&Path; 2], setting: Option<&str>) -> Outcome<()> {
    let last = HOSTS - 1;
    let move_replica = |at| cluster.ask(at, "move").map(drop);
    if setting.is_none() {
        // The members must not change while these releases run.
        cluster.ask_until(0, "rests", |it| it == true)?;
        cluster.ask(0, "pause")?;
    }
    println!("all hosts but one get the new release");
    cluster.replace(0..last, new, setting)?;
    cluster.check_backup(0, last)?;
    cluster.check_backup(last, 0)?;
    if setting.is_some() {
        move_replica(last)?;
        println!("the last one follows, with `compatible_with`");
        cluster.replace(last..HOSTS, new, setting)?;
        move_replica(0)?;
    }
    let saved = cluster.back_up(0)?;
    cluster.ask_until(0, "status", |it| it["has_ended_upgrade"] == false)?;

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

    println!("one host tries to go back too late");
    cluster.start(last, old, None)?;
    if cluster.ask_once(last, "read").is_ok() {
        return Err("the cluster has admitted the old release".into());
    }
    cluster.replace(last..HOSTS, new, None)
}
