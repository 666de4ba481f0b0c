//! The additions of the master branch of raft-rs. The tests of `almadia-raft` cover the shared
//! behaviour.

#[cfg(not(feature = "prost-codec"))]
#[path = "../tests/same/loops/mod.rs"]
mod loops;

use bytes::Bytes;
use raft::prelude::*;
use raft::protocompat::*;
use raft::storage::MemStorage;
use raft::{Error, GetEntriesContext, StateRole};

type Node = RawNode<MemStorage>;

fn start(config: &Config, storage: MemStorage) -> Node {
    let logger = slog::Logger::root(slog::Discard, slog::o!());
    RawNode::new(config, storage, &logger).unwrap()
}

struct Cluster {
    nodes: Vec<Node>,
    /// The indexes that each node has received to apply.
    applied: [Vec<u64>; 3],
    /// The node whose writes are never reported as durable.
    slow: u64,
    isolated: u64,
}

impl Cluster {
    /// Node 1 leads, and all nodes have applied the entry 1.
    fn new(config: &Config) -> Self {
        let node = |id| {
            let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
            start(&Config { id, ..*config }, storage)
        };
        let mut cluster = Self {
            nodes: (1..=3).map(node).collect(),
            applied: Default::default(),
            slow: 0,
            isolated: 0,
        };
        cluster.nodes[0].campaign().unwrap();
        cluster.run();
        assert_eq!(cluster.applied, [[1]; 3]);
        cluster
    }

    fn run(&mut self) {
        while let Some(at) = self.nodes.iter().position(Node::has_ready) {
            let node = &mut self.nodes[at];
            let mut ready = node.ready();
            node.store().wl().append(ready.entries()).unwrap();
            if let Some(hard_state) = ready.hs() {
                node.store().wl().set_hardstate(hard_state.clone());
            }
            self.applied[at].extend(ready.committed_entries().iter().map(|it| it.index));
            let (number, mut messages) = (ready.number(), ready.take_messages());
            let persisted = ready.take_persisted_messages();
            node.advance_append_async(ready);
            if node.raft.id != self.slow {
                node.on_persist_ready(number);
                messages.extend(persisted);
            }
            node.advance_apply();
            messages.retain(|it| it.from != self.isolated && it.to != self.isolated);
            for message in messages {
                self.nodes[message.to as usize - 1].step(message).unwrap();
            }
        }
    }

    fn propose(&mut self, at: usize, count: usize) {
        (0..count).for_each(|_| self.nodes[at].propose(vec![], "command").unwrap());
        self.run();
    }
}

#[test]
fn a_follower_can_refuse_to_forward_proposals() {
    let mut cluster = Cluster::new(&Config::default());
    cluster.propose(1, 1);
    assert_eq!(cluster.applied[1], [1, 2]);

    let mut cluster = Cluster::new(&Config {
        disable_proposal_forwarding: true,
        ..Config::default()
    });
    let (follower, mut message) = (&mut cluster.nodes[1], Message::default());
    message.set_msg_type(MessageType::MsgPropose);
    message.mut_entries().push(Entry::default());
    let results = [
        follower.propose(vec![], "command"),
        follower.propose_conf_change(vec![], ConfChange::default()),
        follower.step(message),
    ];
    assert!(results.iter().all(|it| *it == Err(Error::ProposalDropped)));
    assert!(!follower.has_ready());
    cluster.propose(0, 1);
    assert_eq!(cluster.applied[1], [1, 2]);
}

#[test]
fn a_leader_applies_a_limited_number_of_entries_before_its_write() {
    let mut cluster = Cluster::new(&Config {
        max_apply_unpersisted_log_limit: 9,
        ..Config::default()
    });
    cluster.slow = 1;
    cluster.propose(0, 4);
    assert_eq!(cluster.applied[1], [1, 2, 3, 4, 5]);
    assert_eq!(cluster.applied[0], [1]);

    cluster.nodes[0].raft.set_max_apply_unpersisted_log_limit(2);
    assert!(cluster.nodes[0].raft.raft_log.has_next_entries());
    cluster.run();
    assert_eq!(cluster.applied[0], [1, 2, 3]);

    let leader = &mut cluster.nodes[0];
    leader.raft.raft_log.max_apply_unpersisted_log_limit = u64::MAX;
    leader.tick();
    cluster.run();
    assert_eq!(cluster.applied[0], [1, 2, 3, 4, 5]);
}

#[test]
fn the_limit_ends_with_the_leadership() {
    let mut cluster = Cluster::new(&Config::default());
    cluster.slow = 1;
    cluster.nodes[0].raft.set_max_apply_unpersisted_log_limit(1);
    cluster.propose(0, 3);
    cluster.nodes[1].campaign().unwrap();
    cluster.run();
    let log = &cluster.nodes[0].raft.raft_log;
    assert_eq!((log.committed, log.max_apply_unpersisted_log_limit), (4, 0));
    cluster.nodes[0].raft.set_max_apply_unpersisted_log_limit(9);
    cluster.run();
    assert_eq!(cluster.applied[0], [1, 2]);
}

#[test]
fn a_node_starts_with_more_applied_than_stored_entries() {
    let mut cluster = Cluster::new(&Config::default());
    let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let before = &cluster.nodes[0].raft;
    storage.wl().append(&before.raft_log.all_entries()).unwrap();
    storage.wl().set_hardstate(before.hard_state());
    cluster.propose(0, 3);
    let config = Config {
        applied: 4,
        ..Config::new(1)
    };
    cluster.nodes[0] = start(&config, storage);

    cluster.nodes[0].campaign().unwrap();
    cluster.run();
    assert_ne!(cluster.nodes[0].raft.state, StateRole::Leader);
    cluster.nodes[1].campaign().unwrap();
    cluster.run();
    cluster.propose(1, 1);
    assert_eq!(cluster.applied, [[1, 2, 3, 4, 5, 6]; 3]);
    assert_eq!(cluster.nodes[0].store().last_index(), Ok(6));
}

#[test]
fn calls_accept_all_kinds_of_bytes() {
    let mut cluster = Cluster::new(&Config::default());
    let (leader, bytes) = (&mut cluster.nodes[0], Bytes::from("bytes"));
    leader.propose(&b"slice"[..], bytes.clone()).unwrap();
    let change = ConfChange::default();
    leader.propose_conf_change(bytes.clone(), change).unwrap();
    let entries = leader.raft.raft_log.all_entries();
    assert_eq!(entries[1].get_context(), b"slice");
    assert_eq!(entries[1].get_data(), b"bytes");
    assert_eq!(entries[2].get_context(), b"bytes");

    leader.read_index(bytes);
    let reads = &leader.raft.read_only;
    assert_eq!(reads.pending_read_index.len(), 1);
    assert_eq!(reads.read_index_queue.len(), 1);
    cluster.run();
    let reads = &cluster.nodes[0].raft.read_only;
    assert!(reads.pending_read_index.is_empty());
}

#[test]
fn the_progress_shows_groups_requested_snapshots_and_votes() {
    let mut cluster = Cluster::new(&Config::default());
    cluster.nodes[0].raft.assign_commit_groups(&[(2, 7)]);
    cluster.nodes[1].request_snapshot().unwrap();
    for message in cluster.nodes[1].raft.msgs.clone() {
        cluster.nodes[0].step(message).unwrap();
    }
    assert_eq!(
        cluster.nodes[0]
            .raft
            .prs()
            .get(2)
            .unwrap()
            .pending_request_snapshot,
        1
    );
    // The leader sends the snapshot.
    cluster.nodes[0].store().wl().commit_to(1).unwrap();
    drop(cluster.nodes[0].ready());
    let shown = [2, 3].map(|id| {
        let member = cluster.nodes[0].raft.prs().get(id).unwrap();
        (member.commit_group_id, member.pending_request_snapshot)
    });
    assert_eq!(shown, [(7, 1), (0, 0)]);

    let mut cluster = Cluster::new(&Config::default());
    cluster.isolated = 3;
    cluster.nodes[2].campaign().unwrap();
    cluster.run();
    let votes = cluster.nodes[2].raft.prs().votes();
    assert_eq!(Vec::from_iter(votes), [(&3, &true)]);
}

#[test]
fn both_codecs_have_the_same_methods() {
    let entry = Entry {
        term: 3,
        ..Entry::default()
    };
    assert_eq!(entry.write_to_bytes().unwrap(), [16, 3]);
    assert_eq!(entry.compute_size(), 2);
    let mut copy = Entry::default();
    copy.merge_from_bytes(&[16, 3]).unwrap();
    assert_eq!(copy, entry);
    let error: PbError = copy.merge_from_bytes(&[16]).unwrap_err();
    assert!(matches!(Error::from(error), Error::CodecError(_)));
}

#[test]
fn a_log_is_printed_and_a_context_is_copied() {
    let cluster = Cluster::new(&Config::default());
    let (log, context) = (
        &cluster.nodes[0].raft.raft_log,
        GetEntriesContext::empty(false),
    );
    assert!(format!("{log}").starts_with("committed=1, persisted=1, applied=1"));
    assert_eq!(
        log.entries(1, None, context),
        log.slice(1, 2, None, context)
    );
}

/// Earlier versions of `almadia-raft` pass each request to the native API, whose answer contains
/// only the data of the entry.
#[test]
fn a_leader_with_the_native_api_answers_reads() {
    use almadia_proto::Decode;

    // The codec gives the last two contexts a special meaning.
    for context in [
        b"key".to_vec(),
        vec![],
        [2, 9].map(u64::to_be_bytes).concat(),
    ] {
        let mut cluster = Cluster::new(&Config::default());
        let (mut requests, mut results) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            cluster.nodes[1].read_index(context.clone());
            while let Some(request) = cluster.nodes[1].raft.msgs.pop() {
                let bytes = request.write_to_bytes().unwrap();
                requests.push(almadia::Message::decode(bytes.into()).unwrap());
                // The network duplicates all earlier requests.
                for request in requests.clone() {
                    cluster.nodes[0].native(|it| it.step(request)).unwrap();
                }
                for (from, to) in [(0, 2), (2, 0), (0, 1)] {
                    let mut messages = std::mem::take(&mut cluster.nodes[from].raft.msgs);
                    messages.retain(|it| it.to == to as u64 + 1);
                    messages
                        .into_iter()
                        .for_each(|it| cluster.nodes[to].step(it).unwrap());
                }
            }
            results.append(&mut cluster.nodes[1].raft.read_states);
            cluster.propose(0, 1);
        }
        let expected = [1, 2].map(|index| ReadState {
            index,
            request_ctx: context.clone(),
        });
        assert_eq!(results, expected);
    }
}
