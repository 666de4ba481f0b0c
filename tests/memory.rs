//! What a node keeps in memory when a burst is over.
//!
//! Owns the count of bytes. Holds no rule of the protocol.

use crate::common::nodes::{accepted, disk, elect, open, propose, settings, settle, tell};

use crate::common::nodes;

/// A burst of proposals, all of them acknowledged and applied, leaves nothing behind but what a
/// node that never saw one has.
#[test]
fn buffers_that_grew_are_given_back() {
    const BURST: u64 = 20_000;
    let settings = settings(1)
        .max_inflight_messages(100_000)
        .max_message_bytes(1);
    let mut node = open(settings, disk(3, &[]));
    elect(&mut node);
    for peer in [2, 3] {
        tell(&mut node, peer, 1, accepted(1));
    }
    let burst = |node: &mut nodes::Node, count: u64| {
        for _ in 0..count {
            propose(node, "x");
        }
        settle(node);
        let last = node.last_log().index;
        for peer in [2, 3] {
            tell(node, peer, 1, accepted(last.0));
        }
        // The embedder's own log is not the node's memory.
        let storage = node.storage_mut();
        storage
            .save_snapshot(nodes::snapshot((1, last.0), 3))
            .unwrap();
        storage.compact(last).unwrap();
    };
    burst(&mut node, 10);
    let info = allocation_counter::measure(|| burst(&mut node, BURST));
    assert!(info.bytes_max > BURST * 100, "there was a burst: {info:?}");
    let kept = info.bytes_current;
    assert!(kept < 40_000, "{kept} bytes are kept: {info:?}");
}

/// What a store has compacted or cut off it lets go, also where it was written in one run with what
/// is left.
#[test]
fn the_rest_of_a_run_does_not_keep_all_of_it() {
    const WRITTEN: u64 = 10_000;
    let entries: Vec<_> = (1..=WRITTEN).map(|index| nodes::entry(1, index)).collect();
    let kept = |rest: &dyn Fn(&mut almadia::MemStorage)| {
        let info = allocation_counter::measure(|| {
            let mut store = disk(3, &[]);
            store.append(&entries).unwrap();
            rest(&mut store);
            std::mem::forget(store);
        });
        info.bytes_current
    };
    let all = kept(&|_| {});
    let compacted = kept(&|store| {
        let snapshot = nodes::snapshot((1, WRITTEN - 1), 3);
        store.save_snapshot(snapshot).unwrap();
        store.compact(almadia::LogIndex(WRITTEN - 1)).unwrap();
    });
    let replaced = kept(&|store| store.append([nodes::entry(2, 2)]).unwrap());
    assert!(all > 50 * compacted, "{compacted} of {all} bytes");
    assert!(all > 50 * replaced, "{replaced} of {all} bytes");
}

/// A log that is cut again and again grows in the room that it had; if it does not grow as far any
/// more, the rest is given back.
#[test]
fn a_store_keeps_the_room_that_its_log_uses_and_no_more() {
    const MANY: u64 = 5_000;
    let mut store = disk(3, &[]);
    let mut last = 0;
    let mut grow_and_cut = |count| {
        allocation_counter::measure(|| {
            for _ in 0..count {
                last += 1;
                store.append([nodes::entry(1, last)]).unwrap();
            }
            store.save_snapshot(nodes::snapshot((1, last), 3)).unwrap();
            store.compact(almadia::LogIndex(last)).unwrap();
        })
    };
    let first = grow_and_cut(MANY);
    let again = grow_and_cut(MANY);
    let less = grow_and_cut(10);
    assert!(again.count_total < first.count_total, "{first:?} {again:?}");
    assert!(again.bytes_current.abs() < 1000, "{again:?}");
    let given_back = -less.bytes_current;
    assert!(given_back > MANY as i64 * 40, "{less:?}");
    let burst = grow_and_cut(20 * MANY);
    assert!(burst.bytes_current < 300_000, "{burst:?}");
}

/// Each node has a copy of its settings, so they count for each idle group.
#[test]
fn the_settings_stay_small() {
    assert!(size_of::<almadia::Config>() <= 144);
}

/// Nodes that share a pool need one `Ready` together, and keep their own output.
#[test]
fn nodes_share_the_memory_of_their_output() {
    let mut pool = almadia::ReadyPool::default();
    let mut nodes = [(); 2].map(|()| open(settings(1), disk(3, &[])));
    let mut places = Vec::new();
    for node in &mut nodes {
        node.borrow_buffers(&mut pool);
        node.campaign().unwrap();
        node.return_buffers(&mut pool);
        let ready = node.ready().unwrap().expect("it asks for votes");
        assert_eq!(ready.messages.len() + ready.messages_after_persist.len(), 2);
        places.push(std::ptr::from_ref(&*ready));
        if let Some(hard_state) = ready.hard_state {
            node.storage_mut().set_hard_state(hard_state);
        }
        // A node refuses the `Ready` of another one, but not one that it has borrowed.
        node.advance(ready).unwrap();
        node.return_buffers(&mut pool);
    }
    assert_eq!(places[0], places[1]);
}

/// Three of these are most of the memory of an idle group, which the README states.
#[test]
fn a_node_stays_small() {
    assert!(size_of::<almadia::RawNode<almadia::MemStorage>>() <= 872);
}

#[test]
fn a_leader_that_shrinks_frees_its_windows() {
    let freed = |voters| {
        let mut node = open(settings(1), disk(voters, &[]));
        elect(&mut node);
        for last in [1, 4, 7] {
            while node.last_log().index.0 < last {
                propose(&mut node, "x");
                settle(&mut node);
            }
            for peer in 2..=voters {
                tell(&mut node, peer, 1, accepted(last));
            }
        }
        -allocation_counter::measure(|| node.shrink_to_fit()).bytes_current
    };
    assert!(freed(5) > freed(3), "each peer has a window");
}

#[test]
fn an_ignored_message_is_freed() {
    let mut node = nodes::follower(1, 3, &[2]);
    let mut hear_old_leader = || drop(tell(&mut node, 2, 1, nodes::append((0, 0), &[1; 100], 0)));
    hear_old_leader();
    let info = allocation_counter::measure(hear_old_leader);
    assert_eq!(info.bytes_current, 0, "{info:?}");
}
