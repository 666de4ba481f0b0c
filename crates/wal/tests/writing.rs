//! The writer: several threads, shared fsyncs, and failures.

use std::thread;
use std::time::{Duration, Instant};

use almadia::multi::Change;
use almadia::{HardState, LogIndex, Term};
use almadia_harness::storage::Place;
use almadia_wal::{GroupId, Wal};

use crate::common::{Disk, append, assert_log, limited};

#[test]
fn the_waiting_batches_of_all_threads_share_an_fsync() {
    let disk = Disk::default();
    let wal = Wal::open_on(disk.clone(), limited(1 << 20)).unwrap();
    let slow_disk = disk.1.lock().unwrap();
    let write = |group| {
        let wal = wal.clone();
        let one = move |index| wal.write_changes(&[append(GroupId(group), index, 10)]);
        thread::spawn(move || Vec::from_iter((1..=50).map(one)))
    };
    let pending = [0, 1, 2, 3].map(write).map(|it| it.join().unwrap());
    assert_log(&wal, GroupId(0), 0, 10);
    drop(slow_disk);
    pending
        .into_iter()
        .flatten()
        .for_each(|it| it.wait().unwrap());
    assert!((1..=2).contains(&wal.status().writes));
    (0..4).for_each(|it| assert_log(&wal, GroupId(it), 50, 10));
}

#[test]
fn nothing_succeeds_after_a_failed_write() {
    for operations in 0..2 {
        let (disk, group) = (Disk::default(), GroupId(1));
        let wal = Wal::open_on(disk.clone(), limited(1 << 20)).unwrap();
        let write = |index| wal.write_changes(&[append(group, index, 10)]).wait();
        write(1).unwrap();
        let faults = disk.0.faults().unwrap();
        faults.fail_writes_after(operations);
        let error = write(2).unwrap_err().to_string();
        faults.end();
        assert_eq!(write(3).unwrap_err().to_string(), error);
        assert!(wal.write_changes(&[]).wait().is_err() && wal.clean().wait().is_err());
        assert!(wal.status().failure.is_some());
        assert_log(&wal, group, 1, 10);
        drop(wal);
        // If only the fsync has failed, the simulated disk still shows the write.
        let wal = Wal::open_on(disk, limited(1 << 20)).unwrap();
        assert_log(&wal, group, 1 + operations, 10);
    }
}

#[test]
fn a_full_disk_is_reported_before_writes_fail() {
    let (disk, group) = (Disk::default(), GroupId(1));
    let wal = Wal::open_on(disk.clone(), limited(1 << 20)).unwrap();
    disk.0.set_capacity(Some(disk.0.used_bytes()));
    let (mut last, mut was_warned) = (0, false);
    let error = loop {
        match wal.write_changes(&[append(group, last + 1, 5000)]).wait() {
            Ok(()) => last += 1,
            Err(error) => break error,
        }
        was_warned |= wal.status().is_disk_full;
    };
    assert!(error.is_disk_full() && was_warned, "{error}");
    drop(wal);
    disk.0.set_capacity(None);
    assert_log(
        &Wal::open_on(disk, limited(1 << 20)).unwrap(),
        group,
        last,
        5000,
    );
}

/// A write that fails or is interrupted could destroy the frame.
#[test]
fn a_start_on_a_full_disk_does_not_write_a_durable_frame_again() {
    let (disk, group) = (Disk::default(), GroupId(1));
    let open = || Wal::open_on(disk.clone(), limited(1 << 20)).unwrap();
    let (wal, mut last) = (open(), 0);
    disk.0.set_capacity(Some(disk.0.used_bytes()));
    let write = |index| wal.write_changes(&[append(group, index, 5000)]).wait();
    while write(last + 1).is_ok() {
        last += 1;
    }
    drop(wal);
    let before = *disk.1.lock().unwrap();
    let wal = open();
    assert!(wal.status().is_disk_full);
    // The only write is the new frame that counts this start.
    assert_eq!(*disk.1.lock().unwrap(), before + 1);
    assert_log(&wal, group, last, 5000);
}

#[test]
fn writes_fail_soon_after_their_file_is_deleted() {
    let disk = Disk::default();
    let wal = Wal::open_on(disk.clone(), limited(1 << 20)).unwrap();
    disk.0.remove("0000000000000001.log").unwrap();
    let error = (1..=500).find_map(|index| {
        thread::sleep(Duration::from_millis(20));
        wal.write_changes(&[append(GroupId(1), index, 1)])
            .wait()
            .err()
    });
    assert!(error.unwrap().to_string().contains("is missing"));
}

#[test]
#[ignore = "a measurement"]
fn speed_of_many_small_appends() {
    const GROUPS: u64 = 20_000;
    const BATCHES: u64 = 300;
    let directory = tempfile::tempdir().unwrap();
    let wal = Wal::open(directory.path()).unwrap();
    let (mut encoding, mut writing) = (Duration::ZERO, Duration::ZERO);
    for index in 1..=BATCHES {
        let hard_state = Change::HardState(HardState {
            current_term: Term(1),
            voted_for: None,
            commit_index: LogIndex(index - 1),
        });
        let of_group = |id| [append(id, index, 64), (id, hard_state.clone())];
        let changes = Vec::from_iter((0..GROUPS).map(GroupId).flat_map(of_group));
        let began = Instant::now();
        let pending = wal.write_changes(&changes);
        encoding += began.elapsed();
        pending.wait().unwrap();
        writing += began.elapsed();
        for (group, last) in wal.crowded() {
            let last = almadia::LogId::new(1, last.0);
            drop(wal.write_changes(&[(group, Change::Compact(last))]));
        }
    }
    let each = |it: Duration| it / (GROUPS * BATCHES) as u32;
    println!(
        "each append: {:?} to encode, {:?} until durable",
        each(encoding),
        each(writing)
    );
    println!("{:?}", wal.status());
}
