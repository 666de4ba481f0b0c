//! A backup omits no data silently, and replaces no other data. Its restore is durable, and
//! repeats no effects.

use std::path::Path;
use std::pin::pin;
use std::task::{Context, Waker};
use std::time::Duration;
use std::{fs, io};

use almadia_host::{BackupError, BackupFile, HostBuilder, OpenError, Policy, Served};
use pollster::block_on;
use tempfile::TempDir;

use super::promises::Sum;
use super::{Counter, alone, wait_until};

/// Returns the builder of a single host with the kinds `counter` and `sum`.
fn with_kinds(root: &TempDir, name: &str) -> HostBuilder {
    let builder = alone(root.path().join(name)).min_free_bytes(0);
    let builder = builder.kind("counter", |_| Counter::default());
    builder.kind("sum", |_| Served::new(Sum(0)))
}

#[track_caller]
fn assert_refused<T>(result: Result<T, impl ToString>, text: &str) {
    let error = result.err().expect("it is refused").to_string();
    assert!(error.contains(text), "{error}");
}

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
        let host = with_kinds(&root, "host").open(Counter::default()).unwrap();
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
    let host = with_kinds(&root, "host").open(Counter::default()).unwrap();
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
    wait_until(|| host.status().wanted_members.len() == 4);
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

#[test]
fn a_host_without_a_state_machine_refuses_the_data_of_one() {
    let root = TempDir::new().unwrap();
    let [single, whole] = ["single", "whole"].map(|it| root.path().join(it));
    let host = |name| with_kinds(&root, name);
    let old = host("old").open(Counter::default()).unwrap();
    old.write_blocking("abc").unwrap();
    old.backup(&single).unwrap();
    old.admin().backup().save(&whole).unwrap();
    drop(old);
    let whole = BackupFile::open(whole).unwrap();
    assert_refused(host("old").open(()), "`()`");
    assert_refused(host("a").restore(&single, ()), "`()`");
    assert_refused(host("b").cluster_restore(&whole).open(()), "`()`");
    // The refusals have changed nothing.
    drop(host("a").restore(&single, Counter::default()).unwrap());
    drop(
        host("b")
            .cluster_restore(&whole)
            .open(Counter::default())
            .unwrap(),
    );
    // The first directory has only a log, and the others have a snapshot.
    for name in ["old", "a", "b"] {
        assert_refused(host(name).open(()), "`()`");
        let host = host(name).open(Counter::default()).unwrap();
        assert_eq!(host.read_blocking(|it| it.0), Ok(3));
    }
}

#[test]
fn a_host_without_a_state_machine_accepts_its_own_writes() {
    let root = TempDir::new().unwrap();
    let file = root.path().join("file");
    // A mistaken start without writes leaves no data.
    drop(with_kinds(&root, "old").open(Counter::default()).unwrap());
    for _ in 0..2 {
        let host = with_kinds(&root, "old").open(()).unwrap();
        host.write_blocking("probe").unwrap();
        host.backup(&file).unwrap();
    }
    with_kinds(&root, "new").restore(&file, ()).unwrap();
}

#[test]
fn a_partial_backup_starts_a_cluster_only_if_its_loss_is_accepted() {
    let root = TempDir::new().unwrap();
    let file = root.path().join("file");
    let old = with_kinds(&root, "old").open(Counter::default()).unwrap();
    old.group_blocking(2, Counter::default()).unwrap();
    block_on(old.close_group(2)).unwrap();
    old.admin().backup().allow_partial().save(&file).unwrap();
    let backup = BackupFile::open(file).unwrap();
    let restore = || with_kinds(&root, "new").cluster_restore(&backup);
    assert_refused(restore().open(Counter::default()), "lacks group 2");
    let accepted = restore().accept_missing_groups();
    accepted.open(Counter::default()).unwrap();
}

#[test]
fn a_backup_of_unknown_origin_is_inert_and_so_is_no_cluster_wide_group() {
    let root = TempDir::new().unwrap();
    let host = with_kinds(&root, "host").open(()).unwrap();
    let (file, placement) = (root.path().join("file"), host.placement());
    block_on(placement.enable()).unwrap();
    // This backup has neither a snapshot nor a label.
    let unknown = || -> Box<dyn FnOnce() -> Result<Box<dyn io::Read>, OpenError> + Send> {
        Box::new(|| Ok(Box::new(&b"almadia+\0\0\0\0\0\0\0\0"[..])))
    };
    let copy = placement.restore_from::<Counter>("counter", "a", Policy::replicas(1), unknown);
    let copy = block_on(copy).unwrap();
    assert!(block_on(copy.status()).unwrap().is_inert);

    let restore = || with_kinds(&root, "new").restore(&file, Counter::default());
    let restore_group = || block_on(host.restore_group(2, &file, Counter::default()));
    copy.backup(&file).unwrap();
    assert!(matches!(restore(), Err(OpenError::InertBackup)));
    assert!(matches!(restore_group(), Err(OpenError::InertBackup)));
    block_on(placement.activate("a")).unwrap();
    copy.backup(&file).unwrap();
    restore().unwrap();
    restore_group().unwrap();
}

#[test]
fn only_a_finalized_cluster_takes_the_keys_of_a_finalized_one() {
    for is_finalized in [false, true] {
        let root = TempDir::new().unwrap();
        let [single, whole, part] = ["single", "whole", "part"].map(|it| root.path().join(it));
        let held = |name| with_kinds(&root, name).compatible_with("0.1.4");
        let old = if is_finalized {
            with_kinds(&root, "old")
        } else {
            held("old")
        };
        let old = old.open(()).unwrap();
        wait_until(|| old.status().has_ended_upgrade == is_finalized);
        let (placement, policy) = (old.placement(), || Policy::replicas(1));
        block_on(placement.enable()).unwrap();
        let group = block_on(placement.create::<Served<Sum>>("sum", "a", policy())).unwrap();
        block_on(group.call_once("key", 1)).unwrap();
        group.backup(&single).unwrap();
        old.admin().backup().save(&whole).unwrap();
        let whole = BackupFile::open(whole).unwrap();
        // This backup lacks the first group, which records the end of the upgrade.
        let out = fs::File::create(&part).unwrap();
        whole.copy_to(Some(group.id()), out).unwrap();
        let part = BackupFile::open(part).unwrap();

        let check = |error: Option<String>| match error {
            Some(error) => assert!(
                is_finalized && error.contains("`compatible_with`"),
                "{error}"
            ),
            None => assert!(!is_finalized),
        };
        let sum = || Served::new(Sum(0));
        check(
            held("a")
                .restore(&single, sum())
                .err()
                .map(|it| it.to_string()),
        );
        for (name, backup) in [("b", &whole), ("c", &part)] {
            let restore = held(name).cluster_restore(backup).accept_missing_groups();
            check(restore.open(()).err().map(|it| it.to_string()));
        }
        let host = held("d").open(()).unwrap();
        check(
            block_on(host.restore_group(2, &single, sum()))
                .err()
                .map(|it| it.to_string()),
        );
        check(
            block_on(host.admin().restore(&whole).run())
                .err()
                .map(|it| it.to_string()),
        );
        let placement = host.placement();
        let copy = placement.restore::<Served<Sum>>("sum", "b", policy(), &single);
        check(block_on(copy).err().map(|it| it.to_string()));

        // A new cluster needs no wait by its caller.
        let new = with_kinds(&root, "e").open(()).unwrap();
        block_on(new.restore_group(2, &single, sum())).unwrap();
        let new = with_kinds(&root, "f").open(()).unwrap();
        block_on(new.admin().restore(&whole).run()).unwrap();
    }
}
