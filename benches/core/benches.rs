//! The core by itself, for the comparison of two branches: `cargo bench` in the root of the
//! workspace.
//!
//! Owns the list of the benches and their sizes. Each runs nodes in one thread, on logs in memory.
//! Nothing grows from one iteration to the next. The arguments are those of criterion.

use std::hint::black_box;
use std::time::Duration;

use almadia_benches::almadia_side::{Almadia, Driven};
use almadia_benches::cluster::Cluster;
use almadia_benches::command;
use almadia_benches::library::{Library, Settings};
use criterion::{BatchSize, BenchmarkId, Criterion, Throughput};

/// The bytes of a command, unless a bench changes them.
const BYTES: usize = 16;

/// A node starts on an empty log.
fn new(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("new");
    for voters in [1, 3, 5, 7] {
        let settings = Settings::of(voters);
        group.bench_function(BenchmarkId::new("voters", voters), |bencher| {
            let start = |store| Almadia::node(1, &settings, store);
            bencher.iter_batched(|| Almadia::store(voters), start, BatchSize::SmallInput);
        });
    }
    group.finish();
}

/// A new cluster elects its leader, and commits the leader's first entry.
fn election(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("election");
    for voters in [1, 3, 5, 7] {
        let cluster = || {
            let stores = (0..voters).map(|_| Almadia::store(voters));
            Cluster::<Almadia>::on(&Settings::of(voters), stores.collect())
        };
        group.bench_function(BenchmarkId::new("voters", voters), |bencher| {
            bencher.iter_batched_ref(cluster, Cluster::elect, BatchSize::SmallInput);
        });
    }
    group.finish();
}

/// All nodes commit proposals. Each group changes one quantity, and measures both run loops.
fn commit(criterion: &mut Criterion) {
    let by_voters = [1, 3, 5, 7].map(|voters| (voters, (voters, 1, BYTES)));
    let by_batch = [1, 8, 64, 512].map(|batch| (batch, (3, batch, BYTES)));
    let by_bytes = [16, 256, 4096, 65_536].map(|bytes| (bytes as u64, (3, 1, bytes)));
    for (name, cases) in [
        ("commit_by_voters", by_voters),
        ("commit_by_batch", by_batch),
        ("commit_by_bytes", by_bytes),
    ] {
        let mut group = criterion.benchmark_group(name);
        for (quantity, (voters, batch, bytes)) in cases {
            group.throughput(Throughput::Elements(batch));
            let mut ready = commits::<Almadia>(voters, batch, bytes);
            group.bench_function(BenchmarkId::new("ready", quantity), |it| {
                it.iter(&mut ready)
            });
            let mut drive = commits::<Driven>(voters, batch, bytes);
            group.bench_function(BenchmarkId::new("drive", quantity), |it| {
                it.iter(&mut drive)
            });
        }
        group.finish();
    }
}

/// Returns the work of one iteration of [`commit`].
fn commits<L: Library>(voters: u64, batch: u64, bytes: usize) -> impl FnMut() {
    let mut cluster = Cluster::<L>::of(&Settings::of(voters));
    move || {
        let before = cluster.committed();
        cluster.commit(batch, bytes);
        assert_eq!(cluster.committed(), before + batch);
        cluster.compact();
    }
}

/// A quorum confirms a linearizable read on the leader.
fn read_index(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("read_index");
    for voters in [3, 5, 7] {
        let mut cluster = Cluster::<Almadia>::of(&Settings::of(voters));
        group.bench_function(BenchmarkId::new("voters", voters), |bencher| {
            bencher.iter(|| {
                Almadia::read_index(&mut cluster.nodes[0], command(8));
                cluster.settle();
                assert_eq!(cluster.take_reads(), 1);
            });
        });
    }
    group.finish();
}

/// A tick passes on all nodes of an idle cluster. Every tenth tick causes heartbeats.
fn tick(criterion: &mut Criterion) {
    let mut cluster = Cluster::<Almadia>::of(&Settings {
        heartbeat: 10,
        election: 100,
        ..Settings::of(3)
    });
    criterion.bench_function("tick", |bencher| {
        bencher.iter(|| {
            black_box(&mut cluster.nodes)
                .iter_mut()
                .for_each(Almadia::tick);
            cluster.settle();
        });
    });
}

fn main() {
    let mut criterion = Criterion::default()
        .warm_up_time(Duration::from_millis(500))
        .measurement_time(Duration::from_secs(2))
        .configure_from_args();
    for bench in [new, election, commit, read_index, tick] {
        bench(&mut criterion);
    }
    criterion.final_summary();
}
