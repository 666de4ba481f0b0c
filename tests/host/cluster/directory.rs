//! A host notices lost data, and names the file. It leaves the files of other programs alone.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use almadia_host::{OpenError, State};
use tempfile::TempDir;

use super::{Counter, MIB, alone, builder, files, fill, sockets, wait_until};

/// Opens a directory whose host has stopped. A program that another test is just starting can still
/// hold its lock.
fn error_of(directory: &Path) -> Option<String> {
    loop {
        match alone(directory).open(Counter::default()) {
            Err(OpenError::InUse(_)) => std::thread::yield_now(),
            opened => return opened.err().map(|it| it.to_string()),
        }
    }
}

fn name_of(path: &Path) -> &str {
    path.file_name().unwrap().to_str().unwrap()
}

/// Returns a directory with a snapshot, several log files, and the kept entries of a closed group.
fn used_directory() -> TempDir {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).open(Counter::default()).unwrap();
    let group = host.group_blocking(2, Counter::default()).unwrap();
    group.write_blocking(vec![1; 200 << 10]).unwrap();
    pollster::block_on(host.close_group(2)).unwrap();
    fill(&host, 3);
    wait_until(|| host.status().log_bytes <= MIB);
    host.write_blocking("the last command").unwrap();
    directory
}

#[test]
fn each_missing_file_is_named() {
    let directory = used_directory();
    let kinds = ["log", "kept"].map(|it| files(&directory, it));
    assert!(kinds.iter().all(|it| !it.is_empty()), "{kinds:?}");
    // The host can stop before its log refers to the newest snapshot. It then needs the one before.
    let mut snapshots = files(&directory, "snapshot");
    snapshots.retain(|it| name_of(it).starts_with("0000000000000001-"));
    let single_files = kinds.into_iter().flatten().map(|it| vec![it]);
    for paths in single_files.chain([snapshots]) {
        let copy = TempDir::new().unwrap();
        super::copy(directory.path(), copy.path());
        for path in &paths {
            fs::remove_file(copy.path().join(name_of(path))).unwrap();
        }
        let error = error_of(copy.path()).unwrap_or_else(|| panic!("{paths:?} is not missed"));
        let is_named = paths.iter().any(|it| error.contains(name_of(it)));
        assert!(is_named, "{paths:?}: {error}");
    }
    assert_eq!(error_of(directory.path()), None);
}

#[test]
fn a_directory_without_any_log_file_does_not_begin_empty() {
    let directory = used_directory();
    let all = ["log", "kept"]
        .into_iter()
        .flat_map(|it| files(&directory, it));
    all.chain([directory.path().join("end")])
        .for_each(|it| fs::remove_file(it).unwrap());
    assert!(error_of(directory.path()).is_some());
}

#[test]
fn damage_of_the_last_write_is_found_after_a_normal_stop() {
    let directory = used_directory();
    let find = |path: PathBuf| {
        let bytes = fs::read(&path).unwrap();
        let at = bytes.windows(16).position(|it| it == b"the last command")?;
        Some((path, bytes, at))
    };
    let (path, mut bytes, at) = files(&directory, "log").into_iter().find_map(find).unwrap();
    bytes[at] ^= 1;
    fs::write(&path, bytes).unwrap();
    let error = error_of(directory.path()).unwrap();
    assert!(error.contains(name_of(&path)), "{error}");
}

#[test]
fn a_host_follows_its_renamed_directory_and_stops_when_it_is_deleted() {
    let root = TempDir::new().unwrap();
    let [old, new] = ["old", "new"].map(|it| root.path().join(it));
    let host = alone(&old).open(Counter::default()).unwrap();
    fs::rename(&old, &new).unwrap();
    fill(&host, 2);
    // The host may create a file meanwhile.
    wait_until(|| fs::remove_dir_all(&new).is_ok());
    wait_until(|| matches!(host.status().state, State::Failed(_)));
    assert!(host.write_blocking("x").is_err());
}

#[test]
fn a_backup_is_not_restored_beside_a_running_cluster() {
    let (root, (sockets, addresses)) = (TempDir::new().unwrap(), sockets(2));
    let backup = root.path().join("backup");
    let old = alone(root.path().join("old"))
        .open(Counter::default())
        .unwrap();
    old.backup(&backup).unwrap();
    let restore = |at: usize| {
        builder(&root.path().join(at.to_string()), &sockets[at], &addresses)
            .restore(&backup, Counter::default())
    };
    let _first = restore(0).unwrap();
    assert!(matches!(restore(1), Err(OpenError::OtherCluster { .. })));
}

#[test]
fn the_reserves_of_a_sparse_copy_get_their_space_again() {
    let directory = TempDir::new().unwrap();
    let paths = ["reserve", "catalog-reserve"].map(|it| directory.path().join(it));
    let has_space = |path: &Path| fs::metadata(path).is_ok_and(|it| it.blocks() * 512 >= it.len());
    drop(alone(&directory).open(Counter::default()).unwrap());
    if !has_space(&paths[0]) {
        return almadia_processes::skip("this file system reserves no space");
    }
    let size = fs::metadata(&paths[0]).unwrap().len();
    for path in &paths {
        fs::File::create(path).unwrap().set_len(size).unwrap();
        assert!(!has_space(path));
    }
    assert_eq!(error_of(directory.path()), None);
    assert!(has_space(&paths[0]));
    assert_eq!(fs::metadata(&paths[0]).unwrap().len(), size);
    // The host creates this one when its disk is nearly full, but only if it is missing.
    assert!(!paths[1].exists());
}

#[test]
fn a_start_refuses_to_replace_the_file_of_another_program() {
    let names = "new new-kept end reserve spare catalog-reserve groups 7.incomplete";
    let new = names.split(' ').map(|it| (it, false));
    for (name, is_used) in new.chain([("new", true), ("new-kept", true)]) {
        let directory = TempDir::new().unwrap();
        if is_used {
            assert_eq!(error_of(directory.path()), None);
        }
        let path = directory.path().join(name);
        fs::write(&path, "mine").unwrap();
        let error = error_of(directory.path()).expect(name);
        assert!(error.contains(&format!("`{name}`")), "{error}");
        assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
        fs::remove_file(path).unwrap();
        assert_eq!(error_of(directory.path()), None);
    }
}

#[test]
fn a_host_starts_beside_other_files_and_after_an_interrupted_first_start() {
    let directory = TempDir::new().unwrap();
    let path = |name| directory.path().join(name);
    let names = ["notes.txt", "download.incomplete", "lock", "groups/2"];
    for folder in ["lost+found", "groups"] {
        fs::create_dir(path(folder)).unwrap();
    }
    for name in names {
        fs::write(path(name), "mine").unwrap();
    }
    fs::write(path("reserve"), [0; 100]).unwrap();
    fs::write(path("new"), "almad").unwrap();
    for _ in 0..2 {
        assert_eq!(error_of(directory.path()), None);
    }
    for name in names {
        assert_eq!(fs::read_to_string(path(name)).unwrap(), "mine");
    }
}

#[test]
fn a_link_to_a_missing_volume_is_named() {
    let root = TempDir::new().unwrap();
    let [link, volume] = ["link", "volume"].map(|it| root.path().join(it));
    std::os::unix::fs::symlink(&volume, &link).unwrap();
    for path in [link.join("host"), link] {
        let error = error_of(&path).unwrap();
        assert!(error.contains(volume.to_str().unwrap()), "{error}");
    }
    assert!(!volume.exists());
}

#[test]
fn only_the_owner_can_read_data_and_backups() {
    let root = TempDir::new().unwrap();
    let [data, one, all] = ["data", "one", "all"].map(|it| root.path().join(it));
    let host = alone(&data).open(Counter::default()).unwrap();
    host.backup(&one).unwrap();
    host.admin().backup().save(&all).unwrap();
    drop(host);
    let stored = fs::read_dir(&data).unwrap().map(|it| it.unwrap().path());
    for path in stored.chain([data, one, all]) {
        assert_eq!(path.metadata().unwrap().mode() & 0o077, 0, "{path:?}");
    }
}
