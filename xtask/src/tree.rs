//! Copies the files that git knows, so that a command can patch or build them.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::step;

/// Copies the workspace. Removes the files of an earlier copy, so that a deleted test cannot catch
/// a bug.
pub(crate) fn copy(root: &Path, tree: &Path) -> Result<(), Box<dyn Error>> {
    let listed = Command::new("git")
        .args(["ls-files", "-z"])
        .current_dir(root)
        .output()?;
    if !listed.status.success() {
        return Err("git does not list the workspace's files".into());
    }
    if tree.exists() {
        fs::remove_dir_all(tree)?;
    }
    for name in String::from_utf8(listed.stdout)?.split_terminator('\0') {
        let target = tree.join(name);
        if let Some(folder) = target.parent() {
            fs::create_dir_all(folder)?;
        }
        fs::copy(root.join(name), target)?;
    }
    Ok(())
}

/// Appends the switch to the core, and disables the lints, which patched code would fail.
pub(crate) fn allow_lints(tree: &Path, switch: &str) -> Result<(), Box<dyn Error>> {
    let library = tree.join("src/lib.rs");
    let text = fs::read_to_string(&library)?;
    fs::write(library, format!("{text}{switch}"))?;
    let manifest = tree.join("Cargo.toml");
    let text = fs::read_to_string(&manifest)?;
    fs::write(manifest, text.replace("= \"deny\"", "= \"allow\""))?;
    Ok(())
}

/// Copies the workspace for a test.
#[cfg(test)]
pub(crate) fn copy_for_test(name: &str) -> Result<std::path::PathBuf, Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let tree = root.join("target/patches").join(name);
    copy(&root, &tree)?;
    Ok(tree)
}

/// Replaces a folder by the files of a commit.
pub(crate) fn unpack(root: &Path, commit: &str, folder: &Path) -> Result<(), Box<dyn Error>> {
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
