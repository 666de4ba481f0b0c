//! New programs that only increase their version, and replicas that differ without an upgrade.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use almadia_host::{CallError, Context, Problem, Served, Service, ServiceHandle, State};
use almadia_host_tests::{TIMEOUT, wait_until};
use pollster::block_on;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::super::alone;
use super::super::services::{Three, wait_for};
use super::programs::{Careless, Change, Command, List, New, Old, Value};

/// Keeps its values under secret keys, and declares no command.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Sessions<T, const VERSION: u32> {
    by_token: BTreeMap<String, T>,
}

fn sessions<T, const VERSION: u32>() -> Sessions<T, VERSION> {
    let by_token = BTreeMap::new();
    Sessions { by_token }
}

impl<T: Value, const VERSION: u32> Service for Sessions<T, VERSION> {
    type Command = BTreeMap<String, T>;
    type Reply = ();

    const VERSION: u32 = VERSION;

    fn apply(&mut self, added: BTreeMap<String, T>, _: &Context) {
        self.by_token.extend(added);
    }
}

fn session<T: Value>(change: Change) -> BTreeMap<String, T> {
    [("secret".to_owned(), T::of(change, 1))].into()
}

#[test]
fn an_undeclared_command_waits_for_the_version_of_its_program() {
    let three = Three::new();
    let [a, b, c] = [0, 1, 2].map(|at| three.host(at).serve(sessions::<Old, 1>()).unwrap());
    a.call_blocking(session(Change::AddedField)).unwrap();
    let upgrade = |old: ServiceHandle<_>, at| {
        drop(old);
        let new = three.host(at).serve(sessions::<New, 2>());
        new.unwrap().with_timeout(TIMEOUT)
    };
    let c = upgrade(c, 2);
    let call = || c.call_blocking(session(Change::AddedField));
    assert_eq!(call(), Err(CallError::NeedsVersion(2)));
    let _others = (upgrade(a, 0), upgrade(b, 1));
    wait_until(|| call().is_ok());
}

#[test]
fn a_new_cluster_accepts_the_first_undeclared_command() {
    let three = Three::new();
    let hosts = [0, 1, 2].map(|at| three.host(at).serve(sessions::<New, 2>()).unwrap());
    assert_eq!(hosts[0].call_blocking(session(Change::AddedField)), Ok(()));
}

#[test]
fn a_forgotten_alias_pauses_the_replica_and_shows_no_data() {
    let directory = TempDir::new().unwrap();
    let old = alone(&directory).serve(sessions::<Old, 1>()).unwrap();
    old.call_blocking(session(Change::ForgottenAlias)).unwrap();
    drop(old);
    let new = alone(&directory).serve(sessions::<Careless, 2>()).unwrap();
    assert!(new.read_blocking(|it| it.by_token.clone()).is_err());
    let status = wait_for(&new, |it| matches!(it.state, State::Paused(_)));
    let shown = format!("{status} {status:?}");
    assert!(
        shown.contains("[*].User.mail") && shown.contains("REMOVED_FIELDS"),
        "{shown}"
    );
    assert!(
        !shown.contains("secret") && status.version == Some(1),
        "{shown}"
    );
    drop(new);
    let corrected = alone(&directory).serve(sessions::<New, 2>()).unwrap();
    let values = corrected.read_blocking(|it| it.by_token.clone());
    assert_eq!(values, Ok(session(Change::RenamedField)));
}

#[test]
fn an_old_backup_needs_no_list_of_removed_fields() {
    let root = TempDir::new().unwrap();
    let [single, whole] = ["group", "cluster"].map(|it| root.path().join(it));
    let old = alone(root.path().join("old"))
        .serve(List::<Old, 1>::default())
        .unwrap();
    old.call_blocking(Command::Put(Old::of(Change::ForgottenAlias, 1)))
        .unwrap();
    old.backup(&single).unwrap();
    old.cluster_backup().save(&whole).unwrap();
    let (whole, new) = (
        almadia_host::BackupFile::open(&whole).unwrap(),
        List::<Careless, 2>::default,
    );
    for host in [
        alone(root.path().join("a"))
            .restore(&single, Served::new(new()))
            .unwrap(),
        alone(root.path().join("b"))
            .cluster_restore(&whole)
            .open(Served::new(new()))
            .unwrap(),
    ] {
        let host = host.with_timeout(TIMEOUT);
        wait_for(&host, |it| it.version == Some(2));
        assert_eq!(host.read_blocking(|it| it.values.len()), Ok(1));
    }
}

/// Draws its winner by the order of a `HashSet`, which no reply shows.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Lottery(Vec<u32>);

impl Service for Lottery {
    type Command = u32;
    type Reply = ();

    fn apply(&mut self, tickets: u32, _: &Context) {
        self.0 = Vec::from_iter(HashSet::<u32>::from_iter(0..tickets));
    }
}

#[test]
fn states_that_differ_behind_equal_replies_are_served_only_by_the_leader() {
    let three = Three::new();
    let hosts = [0, 1, 2].map(|at| three.host(at).serve(Lottery::default()).unwrap());
    hosts[0].call_blocking(100).unwrap();
    let differs = |it: &Problem| matches!(it, Problem::MemberDiffers { .. });
    wait_for(&hosts[0], |it| it.problems.iter().any(differs));
    wait_until(|| {
        let reads = hosts
            .iter()
            .flat_map(|it| block_on(it.read(|it| it.0.clone())));
        BTreeSet::from_iter(reads).len() == 1
    });
}
