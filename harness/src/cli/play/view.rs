//! The data that the page shows for one point in time.
//!
//! Owns the format of the response to the page, and the texts that explain why the cluster makes no
//! progress.

use almadia::{Body, LogIndex, Payload, RoleKind};
use serde::Serialize;

use super::scenario::SCENARIOS;
use super::world::{Flight, Note, Place, World, text_of};

/// The complete response to the page, as JSON.
#[derive(Serialize)]
pub(super) struct View<'a> {
    time: u32,
    scenario: usize,
    titles: Vec<&'static str>,
    text: &'static str,
    nodes: Vec<Node>,
    messages: Vec<Letter>,
    notes: &'a [Note],
    /// The reasons why there is no leader, or why the leader's last entry is not committed yet.
    why: Vec<String>,
}

#[derive(Serialize)]
struct Node {
    id: u64,
    is_up: bool,
    side: u8,
    role: String,
    term: u64,
    vote: Option<u64>,
    commit: u64,
    applied: u64,
    log: Vec<Line>,
    /// The voters in this node's current membership. During a joint change, these are the new
    /// voters, and `old_voters` contains the old ones.
    voters: Vec<u64>,
    old_voters: Vec<u64>,
}

/// A log entry, as the page shows it.
#[derive(Serialize)]
struct Line {
    index: u64,
    term: u64,
    text: String,
}

#[derive(Serialize)]
struct Letter {
    number: u64,
    from: u64,
    to: u64,
    term: u64,
    name: String,
    text: String,
    sent: u32,
    arrives: u32,
    is_lost: bool,
}

impl<'a> View<'a> {
    pub(super) fn new(scenario: usize, world: &'a World) -> Self {
        Self {
            time: world.time,
            scenario,
            titles: SCENARIOS.iter().map(|it| it.title).collect(),
            text: SCENARIOS[scenario].text,
            nodes: world.places.iter().map(Node::new).collect(),
            messages: world.flights.iter().map(Letter::new).collect(),
            notes: &world.notes,
            why: explain(world),
        }
    }
}

fn explain(world: &World) -> Vec<String> {
    if let Some(leader) = world.leader().and_then(|at| world.places[at].node()) {
        let last = leader.last_log().index;
        let reason = leader.why_not_committing(last);
        let id = leader.id();
        let explain = |reason| format!("entry {last} of node {id} is not committed: {reason}");
        return reason.map(explain).into_iter().collect();
    }
    let nodes = world.places.iter().filter_map(Place::node);
    let reasons = nodes.filter_map(|node| {
        let reason = node.why_no_leader()?;
        Some(format!("node {}: {reason}", node.id()))
    });
    reasons.collect()
}

impl Node {
    fn new(place: &Place) -> Self {
        let log = place.entries();
        let log = log.iter().map(|entry| Line {
            index: entry.id.index.0,
            term: entry.id.term.0,
            text: match &entry.payload {
                Payload::Data(data) => text_of(data),
                Payload::Change(change) if change.is_leave_joint() => "leave joint".to_owned(),
                Payload::Change(_) => "members".to_owned(),
            },
        });
        let mut node = Self {
            id: place.id.get(),
            is_up: false,
            side: place.side,
            role: "down".to_owned(),
            term: place.storage().hard_state().current_term.0,
            vote: None,
            commit: 0,
            applied: 0,
            log: log.collect(),
            voters: Vec::new(),
            old_voters: Vec::new(),
        };
        if let Some(raft) = place.node() {
            let status = raft.basic_status();
            let ids = |list: &[almadia::NodeId]| list.iter().map(|id| id.get()).collect();
            node.is_up = true;
            node.role = status.role.to_string();
            node.term = status.current_term.0;
            node.vote = status.voted_for.map(almadia::NodeId::get);
            node.commit = status.commit_index.0;
            node.applied = status.last_applied.0;
            node.voters = ids(raft.membership().incoming());
            node.old_voters = ids(raft.membership().outgoing());
            if status.role == RoleKind::Follower && node.voters.is_empty() {
                node.role = "not a member".to_owned();
            }
        }
        node
    }
}

impl Letter {
    fn new(flight: &Flight) -> Self {
        let message = &flight.message;
        Self {
            number: flight.number,
            from: message.from.get(),
            to: message.to.get(),
            term: message.term.0,
            name: message.body.kind().to_string(),
            text: match &message.body {
                Body::AppendEntries(append) if append.entries.is_empty() => {
                    let LogIndex(commit) = append.leader_commit;
                    format!("commit {commit}")
                }
                Body::AppendEntries(append) => format!("{} entries", append.entries.len()),
                Body::RequestVoteResponse(vote) | Body::PreVoteResponse(vote) => match vote {
                    almadia::VoteResponse::Granted => "yes".to_owned(),
                    almadia::VoteResponse::Refused { .. } => "no".to_owned(),
                },
                Body::AppendEntriesResponse(almadia::AppendEntriesResponse::Rejected {
                    ..
                }) => "no".to_owned(),
                Body::RequestVote(_)
                | Body::PreVote(_)
                | Body::AppendEntriesResponse(_)
                | Body::Heartbeat(_)
                | Body::HeartbeatResponse(_)
                | Body::InstallSnapshot(_)
                | Body::TimeoutNow
                | Body::Propose(_)
                | Body::ReadIndex(_)
                | Body::ReadIndexResponse(_)
                | Body::TransferLeader { .. } => String::new(),
            },
            sent: flight.sent,
            arrives: flight.arrives,
            is_lost: flight.is_lost,
        }
    }
}
