//! Small programs for raft 0.7 that look at the messages of reads, change them, or answer them.

#[allow(
    unused_imports,
    reason = "prost needs it for nothing that is used here"
)]
use super::Codec as _;
use super::items::{acknowledge, leader};
use super::raft::prelude::*;
use super::raft::storage::MemStorage;
use super::rows::{config, follower, message, name, settle, start};

type Node = RawNode<MemStorage>;

/// Starts a read on a follower, and returns the request.
fn request(node: &mut Node, context: &str) -> Message {
    node.read_index(context.as_bytes().to_vec());
    let mut messages = settle(node).0;
    assert_eq!(messages.len(), 1);
    messages.remove(0)
}

/// Returns the answer of node 2 in the term 1.
fn answer(request: &Message, index: u64) -> Message {
    let mut answer = message(MessageType::MsgReadIndexResp, 2, 1);
    (answer.index, answer.entries) = (index, request.entries.clone());
    answer
}

/// Returns the context and the index of each result of these messages.
fn results(node: &mut Node, messages: impl IntoIterator<Item = Message>) -> String {
    messages.into_iter().for_each(|it| node.step(it).unwrap());
    let reads = node.raft.read_states.drain(..);
    let texts =
        reads.map(|it| format!("{}@{}", String::from_utf8_lossy(&it.request_ctx), it.index));
    format!("[{}]", texts.collect::<Vec<_>>().join(" "))
}

/// Lets node 2 answer the last heartbeat of this leader.
fn confirm(node: &mut Node) {
    let heartbeat = settle(node).0.into_iter().rfind(|it| it.to == 2).unwrap();
    let mut answer = message(MessageType::MsgHeartbeatResponse, 2, 1);
    (answer.context, answer.commit) = (heartbeat.context, heartbeat.commit);
    node.step(answer).unwrap();
}

pub(crate) fn the_leader_sees_and_changes_a_context() -> String {
    let mut node = follower(&config(1));
    let mut request = request(&mut node, "key");
    let seen = String::from_utf8_lossy(&request.entries[0].data).into_owned();
    request.entries[0].data = "locked".into();
    format!("{seen} {}", results(&mut node, [answer(&request, 7)]))
}

pub(crate) fn a_leader_returns_the_whole_entry() -> String {
    let mut node = leader(&config(1));
    let mut request = message(MessageType::MsgReadIndex, 3, 0);
    request.mut_entries().push(Entry {
        data: "data".into(),
        context: "context".into(),
        index: 9,
        ..Default::default()
    });
    node.step(request.clone()).unwrap();
    confirm(&mut node);
    let answer = settle(&mut node).0.pop().unwrap();
    let is_same = answer.entries == request.entries;
    format!("{is_same}, {} for {}", answer.index, answer.to)
}

pub(crate) fn the_application_answers_from_its_lease() -> String {
    let mut node = follower(&config(1));
    let senders_and_terms = [(0, 1), (2, 0), (0, 0), (3, 1), (0, 2), (2, 1)];
    let all = senders_and_terms.map(|(from, term)| {
        // The last answer is from an outdated term.
        let current = node.raft.term;
        node.step(message(MessageType::MsgHeartbeat, 2, current))
            .unwrap();
        settle(&mut node);
        let mut answer = answer(&request(&mut node, "a"), 0);
        (answer.from, answer.term) = (from, term);
        results(&mut node, [answer])
    });
    all.concat()
}

pub(crate) fn the_application_creates_the_entry_of_an_answer() -> String {
    let mut node = follower(&config(1));
    let all = [(0, "a"), (2, "changed")].map(|(from, data)| {
        let mut answer = answer(&request(&mut node, "a"), 7);
        answer.from = from;
        answer.entries[0] = Entry {
            data: data.into(),
            ..Default::default()
        };
        results(&mut node, [answer])
    });
    all.concat()
}

pub(crate) fn a_lost_read_is_not_repeated() -> String {
    let mut node = follower(&config(1));
    request(&mut node, "a");
    let mut requests = 0;
    for tick in 0..300 {
        let (from, term) = if tick < 150 { (2, 1) } else { (3, 2) };
        node.step(message(MessageType::MsgHeartbeat, from, term))
            .unwrap();
        node.tick();
        let messages = settle(&mut node).0.into_iter();
        requests += messages.filter(|it| !it.entries.is_empty()).count();
    }
    format!(
        "{requests} requests, {} wait",
        node.raft.pending_read_count()
    )
}

pub(crate) fn a_late_answer_still_counts() -> String {
    let mut node = follower(&config(1));
    let requests = ["a", "b"].map(|it| request(&mut node, it));
    for _ in 0..1000 {
        node.step(message(MessageType::MsgHeartbeat, 2, 1)).unwrap();
        node.tick();
        settle(&mut node);
    }
    results(&mut node, requests.iter().map(|it| answer(it, 7)))
}

pub(crate) fn a_read_ends_with_the_leadership() -> String {
    let mut node = leader(&config(1));
    node.read_index(b"a".to_vec());
    settle(&mut node);
    let before = node.raft.pending_read_count();
    node.step(message(MessageType::MsgHeartbeat, 2, 2)).unwrap();
    let kinds = Vec::from_iter(settle(&mut node).0.iter().map(Message::get_msg_type));
    format!("{before} {} {kinds:?}", node.raft.pending_read_count())
}

pub(crate) fn a_new_leader_drops_a_read_until_it_commits() -> String {
    let storage = MemStorage::new_with_conf_state((vec![1, 2, 3], vec![]));
    let mut node = start(&config(1), storage).unwrap();
    node.campaign().unwrap();
    settle(&mut node);
    node.step(message(MessageType::MsgRequestVoteResponse, 2, 1))
        .unwrap();
    node.read_index(b"early".to_vec());
    settle(&mut node);
    acknowledge(&mut node, 2, 1);
    node.read_index(b"late".to_vec());
    confirm(&mut node);
    results(&mut node, [])
}

pub(crate) fn a_batch_of_reads_is_counted_and_keeps_its_order() -> String {
    let mut node = leader(&config(1));
    for number in 0..3 {
        node.read_index(number.to_string().into_bytes());
        let counts = (node.raft.pending_read_count(), node.raft.ready_read_count());
        assert_eq!(counts, (number + 1, 0));
        // No time limit may move a read behind later ones.
        (0..50).for_each(|_| _ = node.tick());
    }
    confirm(&mut node);
    let counts = (node.raft.pending_read_count(), node.raft.ready_read_count());
    format!("{counts:?} {}", results(&mut node, []))
}

pub(crate) fn an_answer_arrives_twice() -> String {
    let mut node = follower(&config(1));
    let old = answer(&request(&mut node, "a"), 5);
    let first = results(&mut node, [old.clone()]);
    let new = answer(&request(&mut node, "a"), 7);
    first + &results(&mut node, [old, new])
}

pub(crate) fn an_answer_arrives_after_a_restart() -> String {
    let mut node = follower(&config(1));
    let old = answer(&request(&mut node, "a"), 5);
    let mut node = follower(&config(1));
    let new = answer(&request(&mut node, "a"), 7);
    results(&mut node, [old, new])
}

pub(crate) fn answers_with_one_context_change_their_order() -> String {
    let mut node = follower(&config(1));
    let old = answer(&request(&mut node, "a"), 5);
    let other = answer(&request(&mut node, "b"), 6);
    let new = answer(&request(&mut node, "a"), 7);
    results(&mut node, [new, other, old])
}

pub(crate) fn a_context_looks_like_a_token() -> String {
    let counts = [true, false].map(|is_data| {
        let (mut node, mut request, mut entry) =
            (follower(&config(1)), Message::default(), Entry::default());
        let field = if is_data {
            &mut entry.data
        } else {
            &mut entry.context
        };
        *field = "\0\0\0\0\0\0\0\x01counter.".into();
        request.mut_entries().push(entry);
        node.step(answer(&request, 7)).unwrap();
        node.raft.ready_read_count().to_string()
    });
    counts.join(" ")
}

pub(crate) fn a_leader_has_the_native_api() -> String {
    let mut node = follower(&config(1));
    let [old, new] = [5, 7].map(|index| {
        let bytes = answer(&request(&mut node, "a"), index)
            .write_to_bytes()
            .unwrap();
        let native = <almadia::Message as almadia_proto::Decode>::decode(bytes.into()).unwrap();
        let mut answer = Message::default();
        answer
            .merge_from_bytes(&almadia_proto::Encode::encode(&native))
            .unwrap();
        answer
    });
    results(&mut node, [old.clone(), old, new])
}

/// Its application creates the answers, or it has an earlier version.
pub(crate) fn a_leader_returns_only_the_data() -> String {
    let plain_answer = |request: &Message, index| {
        let mut answer = answer(request, index);
        answer.entries[0].context.clear();
        answer
    };
    let mut node = follower(&config(1));
    let old = plain_answer(&request(&mut node, "a"), 5);
    let mut node = follower(&config(1));
    request(&mut node, "a");
    let mut all = results(&mut node, [old.clone()]);
    let repeated = Vec::from_iter(settle(&mut node).0.iter().map(|it| plain_answer(it, 7)));
    all += &results(&mut node, repeated.clone());
    let new = plain_answer(&request(&mut node, "a"), 9);
    all + &results(&mut node, repeated.into_iter().chain([old, new]))
}

pub(crate) fn a_request_returns_to_its_node() -> String {
    let mut request = request(&mut follower(&config(1)), "a");
    request.to = 1;
    let mut node = leader(&config(1));
    node.step(request).unwrap();
    format!("{} wait", node.raft.pending_read_count())
}

pub(crate) fn a_request_has_no_entry() -> String {
    let mut node = leader(&config(1));
    super::rows::outcome(|| name(node.step(message(MessageType::MsgReadIndex, 2, 0))))
}
