//! `cargo xtask package`: checks that the published packages work for their users.
//!
//! The command checks the contents of each package. It then builds crates outside the repository
//! that depend on the packages, as a user's project does. They use the `.crate` files once, and a
//! git URL once.

use std::error::Error;
use std::fmt::Write;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::Duration;

use cargo_metadata::{MetadataCommand, Package};

use crate::{step, tree};

type Outcome<T> = Result<T, Box<dyn Error>>;

/// Checks all packages that do not have `publish = false`, and `almadia-raft-master`.
/// Returns the name of a `.crate` file without the ending, which is also the folder inside.
fn file_stem(package: &Package) -> String {
    format!("{}-{}", package.name, package.version)
}

pub(crate) fn run(root: &Path) -> Outcome<()> {
    let root = &root.canonicalize()?;
    let workspace = MetadataCommand::new().current_dir(root).no_deps().exec()?;
    let (mut packages, target) = (
        workspace.packages,
        workspace.target_directory.into_std_path_buf(),
    );
    packages.retain(|it| it.publish.is_none());
    check_parts(root)?;
    let outside = Outside::new(root)?;
    let crates = outside.folder.join("from-crates/packages");
    fs::create_dir_all(&crates)?;

    let mut command = Command::new("cargo");
    command
        .args(["package", "--no-verify", "--allow-dirty", "--quiet"])
        .current_dir(root);
    for package in &packages {
        command.args(["--package", &package.name]);
    }
    step::run("making the .crate files", &mut command)?;
    for package in &packages {
        let stem = file_stem(package);
        let file = target.join(format!("package/{stem}.crate"));
        let mut unpack = Command::new("tar");
        // Files in a package always have the same old time. With `m` they get the current one, so
        // that cargo does not take an earlier build for theirs.
        unpack.arg("-xzmf").arg(&file).arg("-C").arg(&crates);
        step::quietly(&mut unpack)?;
        check_readme_and_license(root, package, &crates.join(&stem))?;
        let kibibytes = fs::metadata(&file)?.len().div_ceil(1024);
        println!("  {stem}.crate: {kibibytes} KiB, with a license and a README");
    }

    let folder = outside.folder.join("from-crates");
    let (mut dependencies, mut patches) = (String::new(), String::new());
    for package in &packages {
        let (name, stem) = (&package.name, file_stem(package));
        writeln!(dependencies, "{name} = \"={}\"", package.version)?;
        writeln!(patches, "{name} = {{ path = \"packages/{stem}\" }}")?;
    }
    // As members, their programs are built too.
    let manifest = format!(
        "[workspace]\nmembers = [\"packages/*\"]\n\n[patch.crates-io]\n{patches}\n\
         [dependencies]\n{dependencies}"
    );
    write_user(root, &folder, &manifest, &packages, &crates)?;
    let what = "building the packages and a project that uses them from the .crate files";
    step::run(what, &mut build(&target, &folder))?;
    run_wallet(&target, &folder)?;

    let repository = outside.folder.join("repository");
    make_repository(root, &repository)?;
    let folder = outside.folder.join("from-git");
    let url = format!("file://{}", repository.display());
    let mut dependencies = String::new();
    for package in &packages {
        writeln!(dependencies, "{} = {{ git = \"{url}\" }}", package.name)?;
    }
    let manifest = format!("[workspace]\n\n[dependencies]\n{dependencies}");
    write_user(root, &folder, &manifest, &packages, &crates)?;
    let what = "building a project that uses the packages from a git URL";
    step::run(what, &mut build(&target, &folder))?;
    run_wallet(&target, &folder)?;

    check_master(root, &target, &outside.folder.join("from-master"), &url)?;

    println!("{} packages are ready to be published", packages.len());
    Ok(())
}

/// Runs the example of `almadia-raft` with `almadia-raft-master`, which is only available from a
/// git URL. The dependencies are the lines in the README.
fn check_master(root: &Path, target: &Path, folder: &Path, url: &str) -> Outcome<()> {
    let readme = fs::read_to_string(root.join("crates/raft/README.md"))?;
    let lines = readme
        .split("```toml\n")
        .filter_map(|it| Some(it.split_once("```")?.0))
        .find(|it| it.contains("almadia-raft-master"))
        .ok_or("the README of almadia-raft has no lines for almadia-raft-master")?;
    let code = example(&readme).ok_or("the README of almadia-raft contains no Rust example")?;
    let package = "[package]\nname = \"uses-master\"\nedition = \"2024\"\npublish = false\n";
    let manifest = format!(
        "{package}\n[workspace]\n\n[dependencies]\n{}",
        lines.replace("URL", url)
    );
    fs::create_dir_all(folder.join("src"))?;
    fs::write(folder.join("Cargo.toml"), manifest)?;
    fs::copy(
        root.join("crates/raft/master/Cargo.lock"),
        folder.join("Cargo.lock"),
    )?;
    // The last line compiles only if both dependencies have the same types.
    let same_types = "const _: fn(raft_proto::eraftpb::Entry) -> raft::eraftpb::Entry = |it| it;";
    fs::write(
        folder.join("src/main.rs"),
        format!("{code}\n{same_types}\n"),
    )?;
    step::run(
        "building a project that uses almadia-raft-master from a git URL",
        &mut build(target, folder),
    )?;
    step::quietly(&mut Command::new(target.join("debug/uses-master")))?;
    Ok(())
}

/// Checks each optional part of a package separately. In a build of the workspace, other members
/// can supply a feature that a package has forgotten.
fn check_parts(root: &Path) -> Outcome<()> {
    let http = ["server", "client", "cli", "metrics"].map(|it| ("almadia-http", it));
    for (package, features) in http.into_iter().chain([("almadia-store", "")]) {
        let mut command = Command::new("cargo");
        command
            .args(["check", "--package", package, "--no-default-features"])
            .args(["--features", features])
            .current_dir(root);
        step::run(
            &format!("checking {package} with the features [{features}]"),
            &mut command,
        )?;
    }
    Ok(())
}

/// Checks that an unpacked package contains a README and the license of the repository.
fn check_readme_and_license(root: &Path, package: &Package, unpacked: &Path) -> Outcome<()> {
    let name = &package.name;
    let license = fs::read(unpacked.join("LICENSE")).map_err(|_| {
        format!("{name} contains no LICENSE: copy the one of the repository into its folder")
    })?;
    if license != fs::read(root.join("LICENSE"))? {
        return Err(format!("the LICENSE of {name} differs from that of the repository").into());
    }
    let readme = fs::read_to_string(unpacked.join("README.md"))
        .map_err(|_| format!("{name} contains no README.md"))?;
    if example(&readme).is_none() {
        return Err(format!("the README.md of {name} contains no Rust example").into());
    }
    Ok(())
}

/// Returns the first Rust example of a page.
fn example(page: &str) -> Option<&str> {
    let (_, rest) = page.split_once("\n```rust")?;
    let (_, code) = rest.split_once('\n')?;
    code.split_once("\n```").map(|(code, _)| code)
}

/// Writes a project with one program for each package: the first example of its README. The example
/// `wallet` is a further one.
fn write_user(
    root: &Path,
    folder: &Path,
    manifest: &str,
    packages: &[Package],
    crates: &Path,
) -> Outcome<()> {
    let programs = folder.join("src/bin");
    fs::create_dir_all(&programs)?;
    let package = "[package]\nname = \"uses-packages\"\nedition = \"2024\"\npublish = false\n";
    // The READMEs let users add these for a service. Each manifest ends with its dependencies.
    let others = "serde = { version = \"1\", features = [\"derive\"] }\n\
                  tokio = { version = \"1\", features = [\"macros\", \"rt-multi-thread\"] }\n";
    fs::write(
        folder.join("Cargo.toml"),
        format!("{package}\n{manifest}{others}"),
    )?;
    // With the same versions, dependencies that are already built can be used.
    fs::copy(root.join("Cargo.lock"), folder.join("Cargo.lock"))?;
    for package in packages {
        let unpacked = crates.join(file_stem(package));
        for file in fs::read_dir(unpacked.join("examples/wallet"))
            .into_iter()
            .flatten()
        {
            let (file, wallet) = (file?, programs.join("wallet"));
            fs::create_dir_all(&wallet)?;
            fs::copy(file.path(), wallet.join(file.file_name()))?;
        }
        let readme = fs::read_to_string(unpacked.join("README.md"))?;
        let code = example(&readme).unwrap_or_default();
        let code = if code.contains("fn main()") {
            code.to_owned()
        } else {
            format!("fn main() {{\n{code}\n}}\n")
        };
        fs::write(programs.join(format!("uses-{}.rs", package.name)), code)?;
    }
    Ok(())
}

/// Starts one host of the wallet that was just built, and creates a group with the `almadiactl` of
/// the packages.
fn run_wallet(target: &Path, folder: &Path) -> Outcome<()> {
    let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
    let settings =
        format!("[host]\ndirectory = 'data'\nmin_free_bytes = 0\n[http]\nlisten = '{address}'");
    fs::write(folder.join("one.toml"), settings)?;
    let mut wallet = Command::new(target.join("debug/wallet"));
    // The wallet creates the token of its operator in the home, where the tool finds it.
    wallet.env("HOME", folder);
    let mut wallet = wallet.arg("one.toml").current_dir(folder).spawn()?;
    let operate = |line: &str| {
        let mut command = Command::new(target.join("debug/almadiactl"));
        command.args(line.split(' ')).env("HOME", folder);
        step::quietly(command.env("ALMADIA_URL", format!("http://{address}")))
    };
    let is_ready = (0..300).any(|_| {
        sleep(Duration::from_millis(100));
        operate("ready").is_ok()
    });
    let created = operate("group create wallet acme --replicas 1");
    wallet.kill()?;
    wallet.wait()?;
    created.map_err(|it| format!("the wallet does not work (ready: {is_ready}): {it}"))?;
    println!("  the wallet runs");
    Ok(())
}

fn build(target: &Path, folder: &Path) -> Command {
    let mut command = Command::new("cargo");
    command
        .args(["build", "--workspace"])
        .env("CARGO_TARGET_DIR", target)
        .current_dir(folder);
    command
}

/// Makes a git repository with one commit: the tracked files as they are now.
fn make_repository(root: &Path, repository: &Path) -> Outcome<()> {
    tree::copy(root, repository)?;
    let commands: [&[&str]; 3] = [
        &["init", "--quiet"],
        &["add", "--all", "--force"],
        &[
            "-c",
            "user.name=xtask",
            "-c",
            "user.email=xtask@localhost",
            "-c",
            "commit.gpgsign=false",
            "commit",
            "--quiet",
            "--no-verify",
            "--message=Check packages",
        ],
    ];
    for arguments in commands {
        step::quietly(Command::new("git").args(arguments).current_dir(repository))?;
    }
    Ok(())
}

/// A folder outside the repository, which is removed at the end.
struct Outside {
    folder: PathBuf,
}

impl Outside {
    /// Creates the folder. Its name depends only on the repository's path, so that cargo's cache of
    /// git repositories has one entry for all runs.
    fn new(root: &Path) -> Outcome<Self> {
        let name = root.display().to_string().replace(['/', '\\', ':'], "-");
        let folder = std::env::temp_dir().join(format!("almadia-package{name}"));
        if folder.exists() {
            fs::remove_dir_all(&folder)?;
        }
        fs::create_dir_all(&folder)?;
        Ok(Self { folder })
    }
}

impl Drop for Outside {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            eprintln!("{} remains: {error}", self.folder.display());
        }
    }
}
