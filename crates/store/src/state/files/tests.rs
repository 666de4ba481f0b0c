//! Placed regions: their splits, sizes, backups and files.

use almadia_host::LogIndex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use super::*;
use crate::command::{Command as Order, Outcome, PlacedCommand, Session, Write};
use crate::region::{KeyRange, Region};
use crate::state::data_bounds;

fn node() -> (TempDir, Arc<RegionFiles>) {
    let directory = TempDir::new().unwrap();
    let files = RegionFiles::new(
        directory.path().join(crate::directory::FOLDER),
        tokio::sync::mpsc::unbounded_channel().0,
    );
    (directory, files)
}

fn first(files: &Arc<RegionFiles>) -> PlacedMachine {
    let mut machine = files.open(1, "1").unwrap();
    assert_eq!(machine.put(0, 1), Outcome::OutsideOfRegion);
    assert_eq!(
        machine.run(&PlacedCommand::Open(Region::default()).encode()),
        Outcome::Done
    );
    machine
}

fn write(session: Option<Session>, write: Write) -> Vec<u8> {
    Order::Write {
        session,
        writes: vec![write],
    }
    .encode()
}

impl PlacedMachine {
    fn run(&mut self, command: &[u8]) -> Outcome {
        let mut outcome = None;
        let finish = |mut replies: Vec<Reply>| {
            outcome = replies.pop();
            Bytes::from_static(b"position")
        };
        self.apply(&[Command::new(LogIndex(1), command)], finish)
            .unwrap();
        outcome.unwrap().0
    }

    fn put(&mut self, key: u8, bytes: usize) -> Outcome {
        self.run(&write(
            None,
            Write::Put {
                key: vec![key],
                value: vec![key; bytes],
            },
        ))
    }

    fn delete_and_undo(&mut self, key: u8) {
        let undone = vec![
            Write::Delete { key: vec![key] },
            Write::Cas {
                key: vec![key],
                expected: Some(Vec::new()),
                value: None,
            },
        ];
        self.run(
            &Order::Write {
                session: None,
                writes: undone,
            }
            .encode(),
        );
    }

    fn copy(&self, group: u64, name: &str) -> Self {
        let mut copy = self.files.open(group, name).unwrap();
        copy.restore(&mut self.snapshot().unwrap(), b"position")
            .unwrap();
        copy
    }

    fn split(&mut self, at: u8, new: u64) -> Self {
        self.run(
            &PlacedCommand::Intend {
                at: vec![at],
                new: RegionId(new),
            }
            .encode(),
        );
        // A replica can also receive the copy from another replica of the new region.
        let mut child = self
            .copy(100 + new, &new.to_string())
            .copy(new, &new.to_string());
        self.run(&PlacedCommand::Cede { at: vec![at] }.encode());
        child.run(
            &PlacedCommand::Inherit {
                parent: self.region.id,
                at: vec![at],
            }
            .encode(),
        );
        [&*self, &child]
            .iter()
            .for_each(|it| it.region.state.shrink(it.region.id).unwrap());
        child
    }

    fn get(&self, key: u8) -> Option<usize> {
        Some(
            self.answer(Question::Get(vec![key].into()))
                .unwrap()?
                .value?
                .len(),
        )
    }
}

#[test]
fn a_split_divides_the_data_durably_and_frees_space() {
    let (_directory, files) = node();
    let mut old = first(&files);
    (0..200).for_each(|key| drop(old.put(key, 19_999)));
    let once = write(
        Some(Session {
            client: "c".to_owned(),
            sequence: 1,
        }),
        Write::Cas {
            key: vec![250],
            expected: None,
            value: Some(Vec::new()),
        },
    );
    old.run(&once);
    old.flush().unwrap();
    let size = || std::fs::metadata(files.path(1).unwrap()).unwrap().len();
    let before = size();
    assert_eq!(
        old.region.state.key_after(RegionId(1), 200_000).unwrap(),
        Some(vec![10])
    );
    let mut earlier = old.snapshot().unwrap();
    let new = old.split(10, 2);
    assert!(io::copy(&mut earlier, &mut io::sink()).unwrap() > 4_000_000);
    drop(earlier);
    new.flush().unwrap();
    drop((new, old));
    assert!(size() < before / 3, "{} of {before}", size());
    let [mut old, mut new] = [1, 2].map(|id| files.open(id, &id.to_string()).unwrap());
    assert_eq!(
        [old.size_bytes(), new.size_bytes()],
        [Some(200_000), Some(3_800_001)]
    );
    assert_eq!(
        [old.get(9), old.get(10), new.get(9), new.get(10)],
        [Some(19_999), None, None, Some(19_999)]
    );
    assert_eq!(
        [old.put(10, 1), new.run(&once)],
        [Outcome::OutsideOfRegion, Outcome::Done]
    );
    old.put(1, 5);
    old.flush().unwrap();
    drop(old);
    assert_eq!(files.open(1, "1").unwrap().get(1), Some(5));
}

#[test]
fn late_commands_change_nothing() {
    let (_directory, files) = node();
    let mut old = first(&files);
    old.put(1, 1);
    let mut copy = Vec::new();
    old.snapshot().unwrap().read_to_end(&mut copy).unwrap();
    old.put(1, 2);
    old.split(10, 2);
    for late in [
        PlacedCommand::Load(copy).encode(),
        PlacedCommand::Open(Region::default()).encode(),
        PlacedCommand::Pin(7).encode(),
        Order::Split {
            at: vec![1],
            new: RegionId(9),
        }
        .encode(),
    ] {
        assert_ne!(old.run(&late), Outcome::Done);
    }
    let outside = old.split(20, 3);
    old.run(&Order::Hold(7).encode());
    for refused in [outside, old.split(1, 4)] {
        assert_eq!(
            refused
                .answer(Question::Describe)
                .unwrap()
                .unwrap()
                .region
                .unwrap()
                .range,
            KeyRange::EMPTY
        );
    }
    assert_eq!(old.get(1), Some(2));
}

#[test]
fn a_backup_reads_its_moment_after_writes_splits_and_moves() {
    let (_directory, files) = node();
    let (mut machine, mut dice, mut model, mut moments) = (
        first(&files),
        SmallRng::seed_from_u64(1),
        BTreeMap::new(),
        Vec::new(),
    );
    for backup in 0..4 {
        for _ in 0..200 {
            let (key, bytes) = (dice.random_range(0..100), dice.random_range(0..40));
            machine.delete_and_undo(key);
            match dice.random_bool(0.4) {
                true => (
                    machine.run(&write(None, Write::Delete { key: vec![key] })),
                    model.remove(&key),
                ),
                false => (machine.put(key, bytes), model.insert(key, bytes)),
            };
        }
        assert_eq!(
            machine.size_bytes(),
            Some(model.values().map(|&it| 1 + it as u64).sum())
        );
        machine.run(&Order::Hold(backup).encode());
        assert_eq!(
            machine.run(&PlacedCommand::Pin(backup).encode()),
            Outcome::Done
        );
        moments.push(Vec::from_iter(model.clone()));
    }
    machine.split(50, 2);
    let mut moved = machine.copy(3, "1");
    for (backup, moment) in (0..).zip(moments) {
        let ((from, to), mut found) = (data_bounds(&KeyRange::default()), Vec::new());
        let mut next = Some(from);
        while let Some(from) = next {
            let answer = moved
                .answer(Question::Pinned(backup, (from, to.clone())))
                .unwrap()
                .unwrap();
            found.extend(
                answer
                    .pairs
                    .iter()
                    .map(|(key, value)| (key[1], value.len())),
            );
            next = answer.next;
        }
        assert_eq!(found, moment);
        moved.run(&PlacedCommand::Unpin(backup).encode());
        assert!(
            moved
                .answer(Question::Pinned(backup, (Vec::new(), to)))
                .unwrap()
                .is_none()
        );
    }
}

#[test]
fn a_broken_copy_keeps_the_old_data_and_a_removed_file_stays_away() {
    let (_directory, files) = node();
    let mut machine = first(&files);
    machine.put(1, 100);
    machine.put(2, 100);
    assert!(
        machine
            .restore(&mut machine.snapshot().unwrap().take(150), b"other")
            .is_err()
    );
    assert_eq!(
        (machine.get(2), machine.position().unwrap()),
        (Some(100), Some("position".into()))
    );
    let late = files.get(1).unwrap();
    drop(machine);
    files.remove(1).unwrap();
    assert!(late.checkpoint().is_err() && late.kv.rewrite(|_, _| Ok(())).is_err());
    assert_eq!(std::fs::read_dir(&files.folder).unwrap().count(), 0);
}

#[test]
fn the_host_compares_only_keys_and_values() {
    let (_directory, files) = node();
    let mut machine = first(&files);
    machine.put(1, 2);
    machine.put(9, 2);
    machine.split(5, 2);
    let mut data = machine.data_to_verify().unwrap().unwrap();
    machine.put(2, 2);
    let mut expected = Vec::new();
    crate::state::write_pair(&mut expected, &data_key(&[1]), &[1, 1]);
    let mut bytes = Vec::new();
    data.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes, expected);
}
