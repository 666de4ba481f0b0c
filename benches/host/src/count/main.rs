//! Counts the work of a write on three hosts that share one thread and a virtual clock.
//!
//! `cost-count WORKLOAD WRITES` performs this number of writes after a warm-up, and prints the
//! allocations and the frames of one. `cargo xtask instructions` counts its instructions. Without
//! arguments, it runs all workloads. Each run of a workload does the same work.

mod engines;
mod floors;
mod hosts;

use std::ops::Sub;
use std::path::Path;

use almadia_host_bench::Outcome;

use self::floors::Floors;
use self::hosts::Hosts;

type Start = fn(&Path, Size) -> Outcome<Box<dyn Workload>>;

const SORTS: [(&str, Start); 3] = [
    ("floor", Floors::start),
    ("plain", Hosts::start_plain),
    ("placed", Hosts::start_placed),
];
/// A write takes about five milliseconds of the virtual clock. So a group gets about 50 writes in a
/// second with `busy`, 3 with `light` and `sparse`, and 2 with `wide`.
const SIZES: [(&str, Size); 4] = [
    ("busy", Size::new(1000, 255)),
    ("light", Size::new(200, 3)),
    ("sparse", Size::new(1000, 15)),
    ("wide", Size::new(20_000, 255)),
];
const DEFAULT_WRITES: u64 = 100_000;
/// The warm-up has this number of writes for each group, in which the buffers grow.
const WARM_UP_WRITES: u64 = 10;

#[derive(Clone, Copy)]
struct Size {
    groups: usize,
    /// The writers of all hosts. Each one waits for its last write, and chooses a group at random.
    writers: usize,
}

impl Size {
    const fn new(groups: usize, writers: usize) -> Self {
        Self { groups, writers }
    }
}

/// What has happened since the start.
#[derive(Clone, Copy, Default)]
struct Totals {
    writes: u64,
    frames: u64,
    /// The frames that contain no Raft message.
    other_frames: u64,
}

impl Totals {
    /// Counts whole frames. Each one has its length, a checksum, and then its kind.
    fn add_frames(&mut self, mut bytes: &[u8]) {
        while let Some((length, rest)) = bytes.split_first_chunk() {
            self.frames += 1;
            self.other_frames += u64::from(rest[4] != 1);
            bytes = &rest[4 + u32::from_le_bytes(*length) as usize..];
        }
    }
}

impl Sub for Totals {
    type Output = Self;

    fn sub(self, earlier: Self) -> Self {
        Self {
            writes: self.writes - earlier.writes,
            frames: self.frames - earlier.frames,
            other_frames: self.other_frames - earlier.other_frames,
        }
    }
}

trait Workload {
    /// Lets each host process what has reached it.
    fn step(&mut self) -> Outcome;
    fn totals(&self) -> Totals;

    /// Continues until at least this number of further writes is finished.
    fn write(&mut self, writes: u64) -> Outcome {
        let end = self.totals().writes + writes;
        while self.totals().writes < end {
            self.step()?;
        }
        Ok(())
    }
}

fn main() -> Outcome {
    let mut arguments = std::env::args().skip(1);
    let wanted = arguments.next();
    let writes = arguments
        .next()
        .map_or(Ok(DEFAULT_WRITES), |it| it.parse())?;
    let all = SIZES.iter().flat_map(|(size_name, size)| {
        SORTS.map(|(sort, start)| (format!("{sort}_{size_name}"), start, *size))
    });
    let chosen = Vec::from_iter(all.filter(|it| wanted.as_ref().is_none_or(|name| *name == it.0)));
    if chosen.is_empty() {
        return Err(
            "usage: cost-count [{floor,plain,placed}_{busy,light,sparse,wide} [WRITES]]".into(),
        );
    }
    println!("| workload | allocations | frames | frames without a Raft message |");
    println!("|---|---|---|---|");
    for (name, start, size) in chosen {
        let directory = tempfile::tempdir()?;
        let mut workload = start(directory.path(), size)?;
        workload.write(WARM_UP_WRITES * size.groups as u64)?;
        let (allocations, totals) = measure(&mut *workload, writes)?;
        let [allocations, frames, others] = [allocations, totals.frames, totals.other_frames]
            .map(|it| it as f64 / totals.writes as f64);
        println!("| `{name}` | {allocations:.1} | {frames:.2} | {others:.2} |");
    }
    Ok(())
}

/// Returns the number of allocations during this number of writes, and their totals.
// Not inlined, so that a profiler can select it.
#[inline(never)]
fn measure(workload: &mut dyn Workload, writes: u64) -> Outcome<(u64, Totals)> {
    let before = workload.totals();
    let mut written = Ok(());
    let allocations = allocation_counter::measure(|| written = workload.write(writes));
    written.map(|()| (allocations.count_total, workload.totals() - before))
}
