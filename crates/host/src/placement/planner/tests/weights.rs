//! The tests of the balance by size and by load.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::{cluster, lose, settle};
use crate::MoveReason::{Drain, Load, Repair, Size, Space};
use crate::membership::HostId;
use crate::placement::catalog::{CatalogChange, GroupChange, GroupWeight, Head};
use crate::placement::machine::{decode, encode};
use crate::placement::planner::{BalanceScope, Imbalance, plan};
use crate::placement::record::Record;
use crate::placement::view::ClusterView;
use crate::placement::weight::{Trend, Weight, room};

const MIB: u64 = 1 << 20;

fn balanced(zones: &str, groups: usize) -> ClusterView {
    let mut view = cluster(zones, groups);
    settle(&mut view, true);
    view
}

fn weigh(view: &mut ClusterView, mut weight: impl FnMut(usize, &Record) -> (u64, u32)) {
    let weights = view.catalog.groups().enumerate().map(|(at, (id, it))| {
        let (bytes, calls) = weight(at, it);
        GroupWeight {
            group: id,
            bytes,
            calls,
        }
    });
    view.catalog
        .apply(CatalogChange::Weigh(weights.collect()))
        .unwrap();
}

/// The groups that host 1 leads are large and busy.
fn lopsided() -> ClusterView {
    let mut view = balanced("aaaa", 24);
    weigh(&mut view, |_, it| match it.leader {
        HostId(1) => (1000 * MIB, 50),
        _ => (100 * MIB, 0),
    });
    view
}

fn leaders(view: &ClusterView) -> Vec<HostId> {
    view.catalog.groups().map(|it| it.1.leader).collect()
}

#[test]
fn large_replicas_and_busy_leaders_spread() {
    let mut view = lopsided();
    let reasons = settle(&mut view, true);
    assert!(
        reasons.contains(&Size) && reasons.contains(&Load) && reasons.len() <= 12,
        "{reasons:?}"
    );
    for host in 1..=4 {
        assert!(view.calls(HostId(host)) <= 100);
        assert!((1..=4).all(|it| view.bytes(HostId(host)) - view.bytes(HostId(it)) <= 1000 << 20));
    }
}

#[test]
fn an_imbalance_has_to_last() {
    let scope = BalanceScope {
        lasting: Imbalance::default(),
        ..BalanceScope::ALL
    };
    let (changes, uneven) = plan(lopsided(), 4, scope);
    assert!(changes.is_empty() && uneven.sizes && uneven.loads);
}

#[test]
fn leaders_stay_when_their_load_ends() {
    let mut view = balanced("abc", 9);
    weigh(&mut view, |at, _| (0, if at == 0 { 1000 } else { 50 }));
    assert_eq!(settle(&mut view, true), [Load; 2]);
    let before = leaders(&view);
    weigh(&mut view, |_, _| (0, 0));
    settle(&mut view, true);
    assert_eq!(leaders(&view), before);
    // A host that was lost gets leaders again.
    let host = (1..=3).max_by_key(|&it| view.leaders(HostId(it))).unwrap();
    lose(&mut view, &[host]);
    settle(&mut view, true);
    view.health = Default::default();
    settle(&mut view, true);
    assert!(view.leaders(HostId(host)) >= 2);
}

#[test]
fn weights_do_not_override_zones() {
    let mut view = balanced("abcc", 8);
    for id in Vec::from_iter(view.catalog.records.keys().copied()) {
        let policy = GroupChange::Policy(crate::Policy::replicas(3).leader_zone("a"));
        view.catalog
            .apply(CatalogChange::Group(id, None, policy))
            .unwrap();
    }
    settle(&mut view, true);
    weigh(&mut view, |_, _| (100 * MIB, 100));
    set_free(&mut view, 1, 0);
    assert_eq!(
        (settle(&mut view, true), view.leaders(HostId(1))),
        (vec![], 8)
    );
}

#[test]
fn without_balancing_repairs_and_drains_continue() {
    let mut view = cluster("aaaaa", 6);
    weigh(&mut view, |at, _| (at as u64 * MIB, 10 * at as u32));
    let (mut planned, _) = plan(view.for_job(), 4, BalanceScope::ALL);
    view.catalog.apply(CatalogChange::Balance(false)).unwrap();
    assert_eq!(view.catalog.apply(planned.remove(0)), None);
    assert_eq!(
        (settle(&mut view, true), view.leaders(HostId(1))),
        (vec![], 6)
    );
    lose(&mut view, &[1]);
    assert_eq!(settle(&mut view, true), [Repair; 6]);
    let member_list = std::sync::Arc::make_mut(&mut view.catalog.head.member_list);
    member_list.draining.insert("2".to_owned(), 0);
    assert_eq!(settle(&mut view, true), [Drain; 6]);
}

/// The host wants to keep 200 MiB free.
fn set_free(view: &mut ClusterView, host: u64, free: u64) {
    let mut profile = view.profile(HostId(host)).unwrap().clone();
    profile.is_nearly_full = free < 200 * MIB;
    profile.room_bytes = Some(room(profile.room_bytes, free, 200 * MIB));
    view.catalog
        .apply(CatalogChange::Register(HostId(host), profile))
        .unwrap();
}

#[test]
fn a_nearly_full_host_gives_one_replica_at_a_time_and_gets_back_only_what_fits() {
    for bytes in [0, 100 * MIB] {
        let mut view = balanced("aaaa", 12);
        weigh(&mut view, |_, _| (bytes, 0));
        set_free(&mut view, 1, 100 * MIB);
        let moves = |view: &ClusterView| {
            let changes = plan(view.for_job(), 16, BalanceScope::ALL).0.into_iter();
            changes
                .filter(|it| matches!(it, CatalogChange::Group(.., GroupChange::Retarget(..))))
                .count()
        };
        assert_eq!(moves(&view), 1);
        assert_eq!(settle(&mut view, false), [Space; 9]);
        set_free(&mut view, 1, 390 * MIB);
        assert_eq!(moves(&view), 0);
        set_free(&mut view, 1, 700 * MIB);
        assert_eq!(moves(&view), if bytes == 0 { 9 } else { 2 });
    }
}

/// Measures a random cluster for 300 periods. Each load and each size deviates by up to these parts
/// from its own mean. Returns the numbers of moves in the first 100 periods, and in the others.
fn moves_with_noise(seed: u64, load_noise: f64, size_noise: f64) -> [usize; 2] {
    let mut random = SmallRng::seed_from_u64(seed);
    let zones = ["aaaa", "aaaaaaa", "aabbcc", "aaabc", "aabb"][seed as usize % 5];
    let mut view = balanced(zones, random.random_range(4..40));
    let mut groups = Vec::from_iter(view.catalog.groups().map(|_| {
        let [size, load] =
            [(); 2].map(|()| [0.0, 100.0, 100.0, 300.0, 1000.0][random.random_range(0..5)]);
        (Trend::new(Weight::default()), size * MIB as f64, load)
    }));
    let mut moves = [0; 2];
    for period in 0..300 {
        let mut has_changed = false;
        weigh(&mut view, |at, record| {
            let (trend, size, load) = &mut groups[at];
            let mut vary =
                |mean: f64, noise: f64| mean * (1.0 + random.random_range(-noise..=noise));
            // Only writes change a size.
            let size = vary(*size, if *load > 0.0 { size_noise } else { 0.0 });
            let new = trend.add(record.weight, Some(size as u64), vary(*load, load_noise));
            has_changed |= new != record.weight;
            (new.bytes, new.calls)
        });
        if !has_changed {
            continue;
        }
        let before = leaders(&view);
        let (moved, mut led) = (settle(&mut view, true).len(), 0);
        for (at, (_, record)) in view.catalog.groups().enumerate() {
            if record.leader != before[at] {
                (groups[at].0, led) = (Trend::new(record.weight), led + 1);
            }
        }
        moves[usize::from(period >= 100)] += moved.max(led);
    }
    moves
}

#[test]
fn moves_stop_with_steady_and_with_randomly_varying_weights() {
    for (load_noise, size_noise) in [(0.0, 0.0), (0.2, 0.1), (0.5, 0.25), (1.0, 0.3)] {
        let runs = Vec::from_iter((0..20).map(|it| moves_with_noise(it, load_noise, size_noise)));
        let [early, late] = [0, 1].map(|at| runs.iter().map(|it| it[at]).sum::<usize>());
        // With strong noise, a mean still crosses a margin now and then: at most once in 200
        // periods of a cluster.
        let allowed = if load_noise < 0.5 { 0 } else { runs.len() };
        assert!(early > 100 && late <= allowed, "{load_noise}: {runs:?}");
    }
}

#[test]
fn only_a_catalog_with_weights_has_further_fields() {
    // After the version, a short list of MessagePack begins with its length.
    let fields = |view: &ClusterView| {
        let (head, record) = (&view.catalog.head, view.catalog.groups().next().unwrap().1);
        assert_eq!(decode(&encode(record)).as_ref(), Some(record));
        let copy: Head = decode(&encode(head)).unwrap();
        assert_eq!(
            (copy.is_balancing(), &copy.profiles),
            (head.is_balancing(), &head.profiles)
        );
        [
            encode(head),
            encode(record),
            encode(&head.profiles[&HostId(1)]),
        ]
        .map(|it| it[1] - 0x90)
    };
    let mut view = cluster("aaa", 1);
    assert_eq!(fields(&view), [5, 13, 3]);
    view.catalog.apply(CatalogChange::Balance(false)).unwrap();
    weigh(&mut view, |_, _| (MIB, 5));
    set_free(&mut view, 1, 0);
    assert_eq!(fields(&view), [7, 15, 6]);
}
