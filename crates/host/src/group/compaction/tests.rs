use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tempfile::TempDir;

use super::Compaction;
use crate::clock::Tick;
use crate::log::{GroupId, NeededEntries};
use crate::testing::{Parts, Probe, run};
use crate::tuning::STUCK_TICKS;
use crate::{Operation, Problem};

const IDS: [GroupId; 2] = [GroupId(2), GroupId(3)];

/// Opens two groups with some applied entries. The first one cannot be saved while `fails` is set.
fn start(folder: &TempDir, fails: &Arc<AtomicBool>) -> (Parts, Compaction) {
    let mut parts = Parts::new(folder);
    let _handles = [
        parts.open(IDS[0], Probe(Arc::clone(fails))),
        parts.open(IDS[1], Probe::default()),
    ];
    for _ in 0..10 {
        parts.work();
        for id in IDS {
            parts.groups.touch(id).unwrap().raft.write(b"command");
        }
    }
    parts.work();
    let compaction = Compaction::new(Arc::clone(&parts.groups.settings));
    (parts, compaction)
}

/// Reports that the entries of these groups keep the oldest file in the log.
fn clean(parts: &mut Parts, compaction: &mut Compaction, ids: &[GroupId]) {
    let need = |&group| NeededEntries {
        group,
        last: parts.storage.log(group).last_index(),
        bytes: 100,
    };
    let blocking: Vec<NeededEntries> = ids.iter().map(need).collect();
    compaction.cleaned(&blocking, &[], &mut parts.groups, &mut parts.storage);
}

/// Completes the saves that may begin now, and returns their number.
fn save(parts: &mut Parts, compaction: &mut Compaction) -> usize {
    compaction.start_saves(&mut parts.groups);
    let count = compaction.jobs.len();
    while !compaction.jobs.is_empty() {
        compaction.check_invariants(&parts.groups);
        for done in run(compaction.jobs.drain(..)) {
            compaction.done(done, &mut parts.groups, &mut parts.storage);
        }
    }
    parts.work();
    count
}

fn log_starts(parts: &Parts) -> [u64; 2] {
    IDS.map(|id| parts.storage.log(id).begins_after().index.0)
}

#[test]
fn groups_lose_their_entries_only_after_they_have_saved_one_after_the_other() {
    let folder = TempDir::new().unwrap();
    let (mut parts, mut compaction) = start(&folder, &Arc::default());
    clean(&mut parts, &mut compaction, &IDS);
    parts.work();
    assert_eq!(log_starts(&parts), [0, 0]);

    assert_eq!(save(&mut parts, &mut compaction), 1);
    assert_eq!(log_starts(&parts).map(|it| it > 0), [true, false]);
    assert_eq!(save(&mut parts, &mut compaction), 1);
    assert_eq!(log_starts(&parts).map(|it| it > 0), [true, true]);
    assert_eq!(save(&mut parts, &mut compaction), 0);
}

#[test]
fn a_failed_save_is_reported_keeps_the_log_and_is_tried_again() {
    let (folder, fails) = (TempDir::new().unwrap(), Arc::new(AtomicBool::new(true)));
    let (mut parts, mut compaction) = start(&folder, &fails);
    clean(&mut parts, &mut compaction, &IDS[..1]);
    save(&mut parts, &mut compaction);
    let problems = |parts: &Parts| Vec::from_iter(parts.groups.get(IDS[0]).unwrap().problems());
    assert!(matches!(
        problems(&parts)[..],
        [Problem::Machine {
            operation: Operation::Snapshot,
            ..
        }]
    ));
    assert_eq!(log_starts(&parts), [0, 0]);

    fails.store(false, Ordering::Relaxed);
    assert_eq!(save(&mut parts, &mut compaction), 1);
    assert!(problems(&parts).is_empty() && log_starts(&parts)[0] > 0);
}

#[test]
fn the_entries_of_a_closed_group_are_moved_after_a_wait() {
    let folder = TempDir::new().unwrap();
    let (mut parts, mut compaction) = start(&folder, &Arc::default());
    parts.life_cycle.close_at_once(IDS[0], &mut parts.groups);
    clean(&mut parts, &mut compaction, &IDS[..1]);
    (0..STUCK_TICKS).for_each(|_| parts.tick());

    clean(&mut parts, &mut compaction, &IDS[..1]);
    assert!(
        compaction
            .stuck(Tick::after_start(STUCK_TICKS - 1), true)
            .is_empty()
    );
    assert_eq!(
        compaction.stuck(Tick::after_start(STUCK_TICKS), true),
        [IDS[0]].into()
    );
}

/// Otherwise a replica that never takes its snapshot would fill the log of its leader, and stop all
/// groups on that host.
#[test]
fn retentions_that_end_at_once_do_not_keep_entries_in_the_log() {
    let folder = TempDir::new().unwrap();
    let (mut parts, mut compaction) = start(&folder, &Arc::default());
    clean(&mut parts, &mut compaction, &IDS[..1]);
    for _ in 0..STUCK_TICKS {
        parts.tick();
        let group = parts.groups.get_mut(IDS[0]).unwrap();
        group.retain_for(almadia::NodeId::new(7).unwrap(), almadia::LogIndex(1));
        compaction.retaining.insert(IDS[0]);
        compaction.tick_retentions(&mut parts.groups, 0, &parts.transport);
    }
    assert!(compaction.retaining.is_empty());
    assert_eq!(
        compaction.stuck(Tick::after_start(STUCK_TICKS), true),
        [IDS[0]].into()
    );
}

#[test]
fn a_log_without_a_limit_lets_a_large_state_wait_for_its_turn() {
    let folder = TempDir::new().unwrap();
    let (mut parts, mut compaction) = start(&folder, &Arc::default());
    parts.storage.grow(u64::MAX, true);
    compaction.note_size(IDS[0], 1 << 40, None, &parts.storage);
    clean(&mut parts, &mut compaction, &IDS[..1]);
    assert_eq!(save(&mut parts, &mut compaction), 0);
    parts.tick();
    compaction.start_postponed_saves(&parts.groups, &parts.storage);
    assert_eq!(save(&mut parts, &mut compaction), 1);
}
