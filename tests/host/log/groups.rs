//! Random changes of many groups, beside a model in memory, with restarts and crashes.

use std::collections::BTreeMap;

use almadia::{EntriesRequest, Entry, LogId, Purpose};
use almadia_harness::storage::{Place, SimDisk};
use almadia_host::log::{Batch, GroupId, Log};

use super::files::entry;
use super::subject::options;

/// What a group contains: the entry before its log, and the log.
type Model = BTreeMap<GroupId, (LogId, Vec<Entry>)>;

const GROUPS: u64 = 5;

struct Draw(u64);

impl Draw {
    fn below(&mut self, limit: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % limit
    }
}

fn change(draw: &mut Draw, model: &mut Model, batch: &mut Batch, term: u64) {
    let id = GroupId(draw.below(GROUPS));
    let (before, entries) = model.entry(id).or_default();
    let last = before.index.0 + entries.len() as u64;
    match draw.below(10) {
        0 => {
            *before = LogId::new(term, last + 10);
            entries.clear();
            batch.begin_after(id, *before);
        }
        1 => {
            model.remove(&id);
            batch.remove(id);
        }
        2 | 3 if !entries.is_empty() => {
            let count = 1 + draw.below(entries.len() as u64) as usize;
            *before = entries[count - 1].id;
            entries.drain(..count);
            batch.cut(id, *before);
        }
        _ => {
            // Some entries are replaced.
            let kept = entries.len() as u64 - draw.below(3).min(entries.len() as u64);
            entries.truncate(kept as usize);
            let first = before.index.0 + kept + 1;
            let indexes = first..=first + draw.below(6);
            entries.extend(indexes.clone().map(|index| entry(term, index)));
            let added = indexes.map(|index| entry(term, index)).collect();
            batch.append(id, &added);
        }
    }
}

/// Reads everything that a log contains.
fn contents(log: &Log<SimDisk>) -> Model {
    let read = |id: GroupId| {
        let group = log.group(id);
        let (first, last) = (group.first_index(), group.last_index());
        let request = EntriesRequest::new(first, last, u64::MAX, Purpose::Apply);
        let entries = match first <= last {
            true => group.entries(&request).unwrap().to_vec(),
            false => Vec::new(),
        };
        (id, (group.begins_after(), entries))
    };
    let groups = (0..GROUPS).map(GroupId).map(read);
    groups
        .filter(|(_, group)| *group != Default::default())
        .collect()
}

#[test]
fn many_groups_share_the_log() {
    for seed in 1..=10 {
        let mut draw = Draw(0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(seed));
        let disk = SimDisk::default();
        let mut log = Log::open(disk.clone(), options()).unwrap();
        let mut model = Model::new();
        for term in 1..=150 {
            let before = model.clone();
            let mut batch = Batch::default();
            for _ in 0..=draw.below(3) {
                change(&mut draw, &mut model, &mut batch, term);
            }
            model.retain(|_, group| *group != Default::default());
            disk.begin();
            log.write(&batch).unwrap();
            let number = draw.below(disk.crashes(&[]) as u64) as usize;
            let crash = disk.crash(number, &[]).unwrap();
            let left = contents(&Log::open(crash.place, options()).unwrap());
            let is_possible = left == model || left == before && !crash.is_after;
            assert!(is_possible, "{}: {left:?}, not {model:?}", crash.what);
            assert_eq!(contents(&log), model);
            log.clean().unwrap();
            assert_eq!(contents(&log), model);
            if draw.below(10) == 0 {
                log = Log::open(disk.clone(), options()).unwrap();
                assert_eq!(contents(&log), model);
            }
        }
    }
}
