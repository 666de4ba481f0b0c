//! A backup omits no data silently, and replaces no other data. Its restore is durable, and
//! repeats no effects.

use std::fs;
use std::path::Path;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;

use almadia_host::{BackupError, BackupFile, Policy};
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
    type Save<'a> = &'a dyn Fn(&Path) -> bool;
    let ways: [(Save<'_>, &[usize]); 6] = [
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

#[test]
fn only_a_group_that_takes_the_place_of_its_original_is_active() {
    let root = TempDir::new().unwrap();
    let builder = alone(root.path().join("host")).min_free_bytes(0);
    let builder = builder.kind("counter", |_| Counter::default());
    let host = builder.open(Counter::default()).unwrap();
    let [first, placed] = ["first", "placed"].map(|it| root.path().join(it));
    host.backup(&first).unwrap();
    let (placement, policy) = (host.placement(), || Policy::replicas(1));
    block_on(placement.enable()).unwrap();
    let original = block_on(placement.create::<Counter>("counter", "a", policy())).unwrap();
    original.backup(&placed).unwrap();
    block_on(placement.delete("a")).unwrap();
    for (name, file, is_inert) in [
        ("a", &placed, false),
        ("b", &placed, true),
        ("c", &first, true),
    ] {
        let group =
            block_on(placement.restore::<Counter>("counter", name, policy(), file)).unwrap();
        assert_eq!(
            block_on(group.status()).unwrap().is_inert,
            is_inert,
            "{name}"
        );
    }
}

#[test]
fn a_restore_waits_for_the_joining_members_that_a_majority_needs() {
    let root = TempDir::new().unwrap();
    let (sockets, addresses) = super::sockets(4);
    let settings = |at: usize| {
        let builder = super::builder(
            &root.path().join(at.to_string()),
            &sockets[at],
            &addresses[..2],
        );
        builder
            .min_free_bytes(0)
            .kind("counter", |_| Counter::default())
    };
    let [host, _second] = [0, 1].map(|at| settings(at).open(()).unwrap());
    let (admin, placement, file) = (host.admin(), host.placement(), root.path().join("file"));
    block_on(placement.enable()).unwrap();
    block_on(placement.create::<Counter>("counter", "a", Policy::replicas(1))).unwrap();
    admin.backup().save(&file).unwrap();
    let backup = BackupFile::open(file).unwrap();
    let impatient = |seconds| admin.with_timeout(Duration::from_secs(seconds));
    for name in &addresses[2..] {
        // The change continues without its caller.
        let added = pin!(admin.add_member(name)).poll(&mut Context::from_waker(Waker::noop()));
        assert!(added.is_pending());
    }
    super::wait_until(|| host.status().wanted_members.len() == 4);
    let restore = |seconds| {
        block_on(
            impatient(seconds)
                .restore(&backup)
                .group_as("a", "b")
                .replicas(4)
                .run(),
        )
    };
    assert!(matches!(restore(3), Err(BackupError::TimedOut)));
    let _third = settings(2).join().open(()).unwrap();
    restore(60).unwrap();
    let group = block_on(placement.group::<Counter>("b")).unwrap();
    assert_eq!(block_on(group.status()).unwrap().replicas.len(), 3);
}
