//! The upgrades of services in `docs/upgrades.md`. `cases` has the changes of values,
//! `timers` those of timers, and this file has the other rows. `renamed` runs changed names in the
//! simulator. `defaults` has programs that declare too little.

mod cases;
mod defaults;
mod programs;
mod renamed;
mod timers;

use almadia_host::{
    BackupFile, Notice, OpenError, Placed, PlacementError, Policy, Problem, Served, ServiceHandle,
    check_backup,
};
use almadia_host_tests::{TIMEOUT, wait_until};
use pollster::block_on;
use tempfile::TempDir;

use self::programs::{Change, Command, List, Mistaken, New, Old, Value};
use super::services::{Three, wait_for};
use super::{alone, files};

type Group<T, const VERSION: u32> = Placed<Served<List<T, VERSION>>>;

fn with_kind<T: Value, const VERSION: u32>(
    three: &Three,
    at: usize,
) -> ServiceHandle<List<T, VERSION>> {
    let host = three.host(at).min_free_bytes(0);
    let host = host.kind("list", |_| Served::new(List::<T, VERSION>::default()));
    host.serve(List::default()).unwrap().with_timeout(TIMEOUT)
}

#[test]
fn a_forgotten_alias_is_found_in_a_backup_and_its_values_are_set_aside() {
    let (directory, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (single, whole) = (other.path().join("group"), other.path().join("cluster"));
    let old = alone(&directory).serve(List::<Old, 1>::default()).unwrap();
    wait_until(|| old.status().has_ended_upgrade);
    for id in 1..=3 {
        let command = Command::Put(Old::of(Change::ForgottenAlias, id));
        block_on(old.call_once(id.to_string(), command)).unwrap();
    }
    old.backup(&single).unwrap();
    old.cluster_backup().save(&whole).unwrap();
    drop(old);
    let (backup, careless) = (
        BackupFile::open(&whole).unwrap(),
        List::<Mistaken, 2>::default,
    );
    for lost in [
        check_backup(&single, careless()),
        backup.check(1, careless()),
    ] {
        let lost = Vec::from_iter(lost.unwrap().into_iter().map(|it| (it.path, it.count)));
        assert_eq!(lost, [("values[0].User.mail".to_owned(), 3)]);
    }
    assert_eq!(backup.check(1, List::<New, 2>::default()).unwrap(), []);

    let new = alone(&directory).serve(careless()).unwrap();
    let is_notice =
        |it: &Notice| matches!(it, Notice::Drops { path, .. } if path.ends_with("mail"));
    let status = wait_for(&new, |it| {
        it.version == Some(2) && it.notices.iter().any(is_notice)
    });
    assert_eq!(status.problems, []);
    while files(&directory, "snapshot").is_empty() {
        new.call_blocking(Command::Pad("x".repeat(64 << 10)))
            .unwrap();
    }
    let corrected = Served::new(List::<New, 2>::default());
    // The file has only entries, which show both the service and the format of its keys.
    let file = &files(&directory, "set-aside")[0];
    assert!(
        std::fs::read(file)
            .unwrap()
            .starts_with(b"almadia+\0\0\0\0")
    );
    let held = alone(other.path().join("held")).compatible_with("0.1.4");
    let refused = held.restore(file, Served::new(List::<New, 2>::default()));
    assert!(matches!(refused, Err(OpenError::NewerBackup)));
    let refused = alone(other.path().join("empty")).restore(file, ());
    assert!(refused.unwrap_err().to_string().contains("`()`"));
    let restored =
        alone(other.path().join("new")).restore(&files(&directory, "set-aside")[0], corrected);
    let values = restored.unwrap().read_blocking(|it| it.values.clone());
    assert_eq!(
        values,
        Ok([1, 2, 3].map(|id| New::of(Change::RenamedField, id)).into())
    );
}

#[test]
fn a_corrected_program_with_the_same_version_condemns_no_replica() {
    let three = Three::new();
    let old = [0, 1, 2].map(|at| three.host(at).serve(List::<Old, 1>::default()).unwrap());
    let value = Old::of(Change::ForgottenAlias, 1);
    old[0].call_blocking(Command::Put(value)).unwrap();
    drop(old);
    let careless = |at| three.host(at).serve(List::<Mistaken, 2>::default());
    let [first, second, third] = [0, 1, 2].map(|at| careless(at).unwrap());
    for host in [&first, &second, &third] {
        wait_for(host, |it| it.version == Some(2));
    }
    let correct = |at| {
        let host = three.host(at).serve(List::<New, 2>::default());
        host.unwrap().with_timeout(TIMEOUT)
    };
    let differ = |host: &ServiceHandle<_>, count| {
        wait_until(|| block_on(host.verify()).unwrap().different.len() == count);
    };
    drop(first);
    let first = correct(0);
    differ(&first, 2);
    drop(second);
    let second = correct(1);
    block_on(second.verify()).unwrap();
    // The majority has the values now, so the last host waits for the same program.
    wait_until(|| {
        let is_pause = |it: &Problem| matches!(it, Problem::NeedsUpgrade { .. });
        block_on(first.verify()).unwrap();
        third.status().problems.iter().any(is_pause)
    });
    drop(third);
    for host in [&first, &second, &correct(2)] {
        let values = host.read_blocking(|it| it.values.clone());
        assert_eq!(values, Ok(vec![New::of(Change::RenamedField, 1)]));
    }
}

#[test]
fn an_old_leader_refuses_a_question_with_a_new_name() {
    let three = Three::new();
    let old = [0, 1].map(|at| with_kind::<Old, 1>(&three, at));
    let new = with_kind::<New, 2>(&three, 2).placement();
    block_on(new.enable()).unwrap();
    block_on(new.pause()).unwrap();
    let group: Group<New, 2> = block_on(new.create("list", "list", Policy::replicas(3))).unwrap();
    let known: Group<Old, 1> = block_on(old[0].placement().group("list")).unwrap();
    block_on(known.call(Command::Put(Old::Job { id: 1 }))).unwrap();
    block_on(new.request_leader("list", "a")).unwrap();
    wait_until(|| {
        let answer = block_on(group.query(New::Job { id: 1, size: 7 }));
        assert_ne!(answer, Ok(1));
        answer.is_err_and(|it| it.to_string().contains("`size`"))
    });
    for unknown in [
        Change::AddedVariant,
        Change::RenamedField,
        Change::RenamedVariant,
    ] {
        assert!(
            block_on(group.query(New::of(unknown, 1))).is_err(),
            "{unknown:?}"
        );
    }
    for known in [Change::WiderNumber, Change::Optional, Change::Bytes] {
        assert_eq!(block_on(group.query(New::of(known, 1))), Ok(0), "{known:?}");
    }
    block_on(new.request_leader("list", "c")).unwrap();
    wait_until(|| block_on(group.query(New::Job { id: 1, size: 7 })) == Ok(0));
    assert_eq!(block_on(known.query(Old::Job { id: 1 })), Ok(1));
}

#[test]
fn a_new_kind_lives_only_on_the_hosts_that_have_it() {
    let three = Three::new();
    let plain = three
        .host(0)
        .min_free_bytes(0)
        .serve(List::<New, 2>::default())
        .unwrap();
    let hosts = [1, 2].map(|at| with_kind::<New, 2>(&three, at));
    let placement = hosts[0].placement();
    block_on(placement.enable()).unwrap();
    let create = |replicas| {
        block_on(placement.create::<Served<List<New, 2>>>(
            "list",
            "list",
            Policy::replicas(replicas),
        ))
    };
    assert!(matches!(
        create(3),
        Err(PlacementError::Replicas { usable: 2, .. })
    ));
    // The host without the kind does not hold its version.
    block_on(create(2).unwrap().call(Command::Put(New::Refund(1)))).unwrap();
    assert!(block_on(plain.placement().local_replicas()).is_empty());
}

#[test]
fn a_host_with_a_program_that_is_too_old_receives_no_replica() {
    let three = Three::new();
    let [first, _second, third] = [0, 1, 2].map(|at| with_kind::<New, 2>(&three, at));
    let placement = first.placement();
    block_on(placement.enable()).unwrap();
    let create = |name, replicas| {
        block_on(placement.create::<Served<List<New, 2>>>("list", name, Policy::replicas(replicas)))
    };
    block_on(
        create("early", 1)
            .unwrap()
            .call(Command::Put(New::Refund(1))),
    )
    .unwrap();
    drop(third);
    let host = three
        .host(2)
        .min_free_bytes(0)
        .kind("list", |_| Served::new(List::<Old, 1>::default()));
    let _old = host.serve(List::<New, 2>::default()).unwrap();
    wait_until(|| match create("late", 3) {
        Ok(_) => block_on(placement.delete("late")).is_err(),
        Err(error) => matches!(error, PlacementError::Replicas { usable: 2, .. }),
    });
}

#[test]
fn another_first_state_changes_no_group() {
    let first = |id| List::<Old, 1> {
        values: vec![Old::Job { id }],
    };
    let (three, expected) = (Three::new(), Ok(first(1).values));
    let hosts = [0, 1, 2].map(|at| three.host(at).serve(first(1)).unwrap());
    hosts[0].call_blocking(Command::Pad(String::new())).unwrap();
    drop(hosts);
    // This host gets the whole log from the others.
    std::fs::remove_dir_all(three.2[2].path()).unwrap();
    for host in &[0, 1, 2].map(|at| three.host(at).serve(first(2)).unwrap()) {
        assert_eq!(
            host.with_timeout(TIMEOUT)
                .read_blocking(|it| it.values.clone()),
            expected
        );
    }
}
