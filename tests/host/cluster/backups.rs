//! A backup omits no data silently, and replaces no other data.

use std::fs;
use std::path::Path;

use almadia_host::{BackupFile, Policy};
use pollster::block_on;
use tempfile::TempDir;

use super::{Counter, alone};

#[test]
fn a_backup_replaces_only_one_with_no_other_groups() {
    let root = TempDir::new().unwrap();
    let open = |name| alone(root.path().join(name)).open(Counter::default());
    let [host, other] = ["host", "other"].map(|it| open(it).unwrap());
    let group = host.group_blocking(2, Counter::default()).unwrap();
    group.write_blocking("x").unwrap();
    let whole = root.path().join("whole");
    host.admin().backup().save(&whole).unwrap();
    let whole = BackupFile::open(whole).unwrap();
    // Each way to write a file, with the ways whose files it may replace.
    let ways: [(&dyn Fn(&Path) -> bool, &[usize]); 6] = [
        (&|it| host.admin().backup().save(it).is_ok(), &[0, 1, 2, 3]),
        (&|it| host.backup_only_this_group(it).is_ok(), &[1]),
        (&|it| group.backup(it).is_ok(), &[2, 3]),
        (&|it| whole.extract(2, it).is_ok(), &[2, 3]),
        (&|it| other.backup(it).is_ok(), &[4]),
        (&|it| other.admin().backup().save(it).is_ok(), &[4, 5]),
    ];
    let file = root.path().join("file");
    let contents = ways.map(|(save, _)| {
        fs::write(&file, "").unwrap();
        assert!(save(&file));
        fs::read(&file).unwrap()
    });
    let notes = b"the notes of the user".to_vec();
    for (new, (save, replaced)) in ways.into_iter().enumerate() {
        for (old, content) in contents.iter().chain([&notes]).enumerate() {
            fs::write(&file, content).unwrap();
            assert_eq!(save(&file), replaced.contains(&old), "{new} over {old}");
            assert!(replaced.contains(&old) || fs::read(&file).unwrap() == *content);
        }
    }
}

#[test]
fn the_backup_on_the_handle_of_a_host_omits_no_group() {
    for is_placed in [false, true] {
        let root = TempDir::new().unwrap();
        let builder = alone(root.path().join("host")).min_free_bytes(0);
        let builder = builder.kind("counter", |_| Counter::default());
        let host = builder.open(Counter::default()).unwrap();
        let (file, placement) = (root.path().join("file"), host.placement());
        block_on(placement.enable()).unwrap();
        block_on(placement.refresh()).unwrap();
        host.backup(&file).unwrap();
        if is_placed {
            block_on(placement.create::<Counter>("counter", "a", Policy::replicas(1))).unwrap();
        } else {
            host.group_blocking(2, Counter::default()).unwrap();
        }
        let error = host.backup(&file).unwrap_err().to_string();
        assert!(error.contains("admin().backup()"), "{error}");
        host.backup_only_this_group(&file).unwrap();
    }
}
