//! The directory in which a node keeps its data.
//!
//! Owns the checks that the directory belongs to this node, that its format is known, and that no
//! other process uses it.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use almadia_host::log::{Directory, File as _, sync_name};
use serde::{Deserialize, Serialize};

use crate::Failure;

/// The number of the current directory format. Format 2 differs only in the file format of the
/// database.
pub(crate) const FORMAT: u32 = 3;
/// Only the command `convert` reads this format.
pub(crate) const OLD_FORMAT: u32 = 1;
/// A directory gets this format when placement is turned on. It adds the files of placed regions.
pub(crate) const PLACED_FORMAT: u32 = 4;

/// The folder with the files of placed regions.
pub(crate) const FOLDER: &str = "regions";
/// The names of the files and folders that contain the data of a node.
pub(crate) const DATA: [&str; 4] = ["state.redb", "state.sums", "host", FOLDER];

/// The beginning of the name of the folder to which [`set_aside`] moves the old files of a node.
const KEPT: &str = "replaced-";
/// The name of this folder while it does not contain all files yet.
const INCOMPLETE: &str = "incomplete-replaced";

/// A node whose directory contains this file only joins a cluster. If all nodes lose their data,
/// they must not begin an empty database.
pub(crate) const ONLY_JOINS: &str = "only-joins";

/// The content of the file `identity.json`, which says to which node a directory belongs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The format of the directory.
    pub(crate) version: u32,
    pub(crate) cluster: String,
    pub(crate) node: u64,
}

/// The open directory of a node. No other process can use it meanwhile.
pub(crate) struct NodeDirectory {
    path: PathBuf,
    /// `None` if the directory is new.
    pub(crate) identity: Option<Identity>,
    _lock: File,
}

impl NodeDirectory {
    /// Opens the directory of this node, and creates it if it does not exist. Fails if the
    /// directory cannot be used, belongs to another node, or was written by a later release.
    pub(crate) fn open(path: &Path, cluster: &str, node: u64) -> Result<Self, Failure> {
        let failed = |path: &Path| {
            let path = path.display().to_string();
            move |error: io::Error| format!("{path}: {error}")
        };
        Directory::open(path).map_err(failed(path))?;
        let lock_path = path.join("lock");
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .open(&lock_path)
            .map_err(failed(&lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                return Err(format!("{} is in use by another process", path.display()).into());
            }
            Err(TryLockError::Error(error)) => return Err(failed(&lock_path)(error).into()),
        }
        if path.join(INCOMPLETE).is_dir() {
            set_aside(path).map_err(failed(path))?;
        }
        let file = path.join("identity.json");
        let mut identity = match fs::read(&file) {
            Ok(bytes) => Some(read(path, &file, &bytes)?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(failed(&file)(error).into()),
        };
        if identity.as_ref().is_some_and(|it| it.version == OLD_FORMAT) {
            return Err(format!(
                "{} has format 1; stop all nodes, and run `almadia-store convert`. If other nodes have the current format \
                 already, start this one with an empty directory instead",
                path.display()
            )
            .into());
        }
        if let Some(found) = &identity
            && (&*found.cluster, found.node) != (cluster, node)
        {
            return Err(format!(
                "{} belongs to node {} of cluster {:?}, but this is node {node} of cluster {cluster:?}; use a different \
                 directory for each node, or correct `--id` or `--cluster`",
                path.display(),
                found.node,
                found.cluster
            )
            .into());
        }
        if let Some(found @ Identity { version: 2, .. }) = &mut identity {
            // Programs that only know format 2 cannot read the database after this one has opened
            // it.
            found.version = FORMAT;
            write(&file, found).map_err(failed(&file))?;
        }
        Ok(Self {
            path: path.to_owned(),
            identity,
            _lock: lock,
        })
    }

    /// Stores durably that the directory belongs to this node, and that the data have the current
    /// format.
    pub(crate) fn store_identity(&mut self, cluster: &str, node: u64) -> Result<(), Failure> {
        let identity = Identity {
            version: FORMAT,
            cluster: cluster.to_owned(),
            node,
        };
        let path = self.path.join("identity.json");
        write(&path, &identity).map_err(|error| format!("{}: {error}", path.display()))?;
        self.identity = Some(identity);
        Ok(())
    }

    /// Stores durably that programs without placement cannot use the directory.
    pub(crate) fn mark_placed(&self) -> io::Result<()> {
        let identity = self
            .identity
            .clone()
            .filter(|it| it.version < PLACED_FORMAT);
        identity.map_or(Ok(()), |it| {
            write(
                &self.path("identity.json"),
                &Identity {
                    version: PLACED_FORMAT,
                    ..it
                },
            )
        })
    }

    /// Returns the path of a file or a directory in this directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}

/// Decodes the content of the file `identity.json`.
pub(crate) fn read(directory: &Path, file: &Path, bytes: &[u8]) -> Result<Identity, Failure> {
    let unknown = |error| format!("{}: {error}; is this a node's directory?", file.display());
    // Later releases can have other fields.
    let value: serde_json::Value = serde_json::from_slice(bytes).map_err(unknown)?;
    let found = value["version"].as_u64().unwrap_or(0);
    let found = u32::try_from(found).unwrap_or(u32::MAX);
    if found > PLACED_FORMAT || found > FORMAT && Identity::deserialize(&value).is_err() {
        return Err(format!(
            "{} was written by a newer version of this program (format {found}, but this version only knows formats up to \
             {PLACED_FORMAT}); use the newer version",
            directory.display()
        )
        .into());
    }
    // An interrupted online conversion leaves data of format 1 with a higher number and such a field.
    let is_unconverted = value["is_ending"] == true || !value["upgrade"].is_null();
    let version = if is_unconverted { OLD_FORMAT } else { found };
    let identity: Identity = serde_json::from_value(value).map_err(unknown)?;
    Ok(Identity {
        version,
        ..identity
    })
}

/// Moves the files of a node into a separate folder, so that the node begins again without data.
/// Returns the name of the folder. The folders of earlier calls stay, because they can contain the
/// last copy of some keys. After a crash during this call, [`NodeDirectory::open`] calls it again.
pub(crate) fn set_aside(data: &Path) -> io::Result<String> {
    let incomplete = data.join(INCOMPLETE);
    if !incomplete.is_dir() {
        fs::create_dir(&incomplete)?;
        sync_name(&incomplete)?;
    }
    for name in DATA.into_iter().chain(["identity.json"]) {
        match fs::rename(data.join(name), incomplete.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Ok(()) | Err(_) => {}
        }
    }
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let mut number = now.unwrap_or_default().as_secs();
    while data.join(format!("{KEPT}{number}")).exists() {
        number += 1;
    }
    let kept = format!("{KEPT}{number}");
    fs::rename(&incomplete, data.join(&kept))?;
    sync_name(&incomplete)?;
    Ok(kept)
}

/// Like [`set_aside`], for a node that has to receive the data of its cluster again.
pub(crate) fn rejoin(data: &Path) -> io::Result<String> {
    File::create(data.join(ONLY_JOINS))?;
    sync_name(&data.join(ONLY_JOINS))?;
    set_aside(data)
}

/// Writes an identity into a file. After a crash, the file contains either the old or the new
/// identity.
fn write(file: &Path, identity: &Identity) -> io::Result<()> {
    let new = file.with_extension("new");
    let mut writer = File::create(&new)?;
    writer.write_all(&serde_json::to_vec_pretty(identity)?)?;
    writer.sync()?;
    fs::rename(&new, file)?;
    sync_name(file)
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::{FORMAT, INCOMPLETE, NodeDirectory, set_aside};

    #[test]
    fn a_directory_belongs_to_one_node() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("some/directories");
        let mut directory = NodeDirectory::open(&path, "a", 1).unwrap();
        assert!(directory.identity.is_none());
        directory.store_identity("a", 1).unwrap();
        let second = NodeDirectory::open(&path, "a", 1).err();
        assert!(second.unwrap().to_string().contains("in use"));
        drop(directory);
        for (cluster, node) in [("a", 2), ("b", 1)] {
            let other = NodeDirectory::open(&path, cluster, node).err();
            assert!(other.unwrap().to_string().contains("belongs to node 1"));
        }
        let directory = NodeDirectory::open(&path, "a", 1).unwrap();
        assert_eq!(directory.identity.as_ref().unwrap().version, FORMAT);
        drop(directory);
        let file = path.join("identity.json");
        let stored = fs::read_to_string(&file).unwrap();
        fs::write(&file, stored.replace("\"version\": 3", "\"version\": 2")).unwrap();
        drop(NodeDirectory::open(&path, "a", 1).unwrap());
        assert_eq!(fs::read_to_string(&file).unwrap(), stored);
        fs::write(path.join("identity.json"), r#"{"version": 99}"#).unwrap();
        let newer = NodeDirectory::open(&path, "a", 1).err();
        assert!(newer.unwrap().to_string().contains("format 99"));
        fs::write(path.join("identity.json"), "no JSON").unwrap();
        let unknown = NodeDirectory::open(&path, "a", 1).err();
        assert!(
            unknown
                .unwrap()
                .to_string()
                .contains("is this a node's directory")
        );
    }

    #[test]
    fn the_files_of_other_programs_are_not_set_aside() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        let mut node = NodeDirectory::open(data, "a", 1).unwrap();
        node.store_identity("a", 1).unwrap();
        fs::write(data.join("log"), "mine").unwrap();
        set_aside(data).unwrap();
        assert!(data.join("log").exists() && !data.join("identity.json").exists());
    }

    #[test]
    fn files_are_set_aside_together_after_a_crash() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        fs::create_dir(data.join("replaced-1")).unwrap();
        fs::create_dir(data.join("host")).unwrap();
        fs::write(data.join("identity.json"), "").unwrap();
        // The crash came after the first file.
        fs::create_dir(data.join(INCOMPLETE)).unwrap();
        fs::write(data.join(INCOMPLETE).join("state.redb"), "").unwrap();
        let kept = data.join(set_aside(data).unwrap());
        for name in ["host", "state.redb", "identity.json"] {
            assert!(kept.join(name).exists(), "{name}");
            assert!(!data.join(name).exists(), "{name}");
        }
        assert!(!data.join(INCOMPLETE).exists());
        assert_ne!(data.join(set_aside(data).unwrap()), kept);
        assert!(data.join("replaced-1").exists() && kept.join("host").exists());
    }
}
