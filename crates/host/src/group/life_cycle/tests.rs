use std::sync::Arc;

use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::clock::Tick;
use crate::log::GroupId;
use crate::machine::GroupListChanges;
use crate::testing::{Parts, Probe};
use crate::{OpenError, Problem, State};

const ID: GroupId = GroupId(2);

#[test]
fn a_refused_state_machine_is_dropped_before_its_caller_has_the_error() {
    let folder = TempDir::new().unwrap();
    let mut parts = Parts::new(&folder);
    let (mut first, flag) = (parts.open(ID, Probe::default()), Arc::default());
    let mut second = parts.open(ID, Probe(Arc::clone(&flag)));
    assert!(second.try_recv().is_err() && Arc::strong_count(&flag) == 2);

    parts.work();
    assert!(first.try_recv().unwrap().is_ok());
    assert!(matches!(
        second.try_recv(),
        Ok(Err(OpenError::GroupInUse(2)))
    ));
    assert_eq!(Arc::strong_count(&flag), 1);
}

#[test]
fn a_group_is_opened_again_only_after_the_last_job_of_its_earlier_run() {
    let (folder, flag) = (TempDir::new().unwrap(), Arc::default());
    let mut parts = Parts::new(&folder);
    let mut first = parts.open(ID, Probe(Arc::clone(&flag)));
    parts.work();
    parts.groups.pin(ID);
    let (caller, mut closed) = oneshot::channel();
    parts.life_cycle.close(ID, caller, &mut parts.groups);
    let mut second = parts.open(ID, Probe::default());
    parts.work();
    assert!(!parts.groups.contains(ID) && Arc::strong_count(&flag) == 2);
    assert!(closed.try_recv().is_err() && second.try_recv().is_err());

    parts.groups.unpin(ID);
    parts.work();
    assert_eq!(
        (closed.try_recv(), Arc::strong_count(&flag)),
        (Ok(Ok(())), 1)
    );
    let [first, second] = [&mut first, &mut second].map(|it| it.try_recv().unwrap().unwrap().0);
    assert!(
        second.start > first.start,
        "the new run would get the results of old writes"
    );
}

#[test]
fn a_group_whose_caller_has_given_up_can_be_opened_by_the_next_one() {
    let folder = TempDir::new().unwrap();
    let mut parts = Parts::new(&folder);
    drop(parts.open(ID, Probe::default()));
    let mut next = parts.open(ID, Probe::default());
    parts.work();
    assert!(next.try_recv().unwrap().is_ok());
}

#[test]
fn a_failed_group_is_a_problem_until_it_is_closed() {
    let folder = TempDir::new().unwrap();
    let mut parts = Parts::new(&folder);
    let _handle = parts.open(ID, Probe::default());
    parts.work();
    let error = "it is broken".to_owned();
    parts
        .life_cycle
        .fail(ID, State::Failed(error.clone()), &mut parts.groups);
    parts.work();
    assert!(
        parts
            .life_cycle
            .problems(Tick::START)
            .eq([Problem::GroupFailed {
                group: 2,
                error,
                group_name: None
            }])
    );

    parts.life_cycle.close_at_once(ID, &mut parts.groups);
    parts.work();
    assert_eq!(parts.life_cycle.problems(Tick::START).count(), 0);
}

#[test]
fn a_deleted_group_leaves_the_log_and_is_never_opened_again() {
    let folder = TempDir::new().unwrap();
    let mut parts = Parts::new(&folder);
    let _handle = parts.open(ID, Probe::default());
    parts.work();
    assert!(parts.storage.has_entries(ID));

    parts.life_cycle.learn(GroupListChanges {
        deleted: [ID].into(),
        ..GroupListChanges::default()
    });
    let (caller, mut removed) = oneshot::channel();
    parts.life_cycle.answer_when_removed(ID, caller);
    parts.work();
    assert!(!parts.storage.logged_groups().contains(&ID) && parts.life_cycle.listed().is_empty());
    assert!(removed.try_recv().is_err(), "its snapshots are still there");

    parts.tick();
    let mut again = parts.open(ID, Probe::default());
    parts.work();
    assert_eq!(removed.try_recv(), Ok(Ok(())));
    assert!(matches!(
        again.try_recv(),
        Ok(Err(OpenError::GroupDeleted(2)))
    ));
}
