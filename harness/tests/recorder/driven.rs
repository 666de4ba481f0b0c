//! A recorded node that is driven through `Duties`.
//!
//! Owns the comparison with `RawNode::drive`: a recorded node has the same done, ends in the same
//! state, and can be replayed.

use std::collections::VecDeque;

use almadia::{
    Bytes, Committed, ConfState, DriveError, Duties, HardState, LogWrite, ReadState, Snapshot,
    StorageError, TransferOutcome,
};

use super::*;

/// Does what it is asked to do, and remembers it.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Done {
    messages: Vec<Message>,
    applied: Vec<Entry>,
    memberships: Vec<(LogId, ConfState)>,
    restored: Vec<Snapshot>,
    reads: Vec<ReadState>,
    transfers: Vec<TransferOutcome>,
    created: Vec<Snapshot>,
    first_needed: Option<LogIndex>,
    /// The duty that fails.
    fails_at: &'static str,
}

impl Done {
    fn check(&self, duty: &str) -> Result<(), StorageError> {
        match self.fails_at == duty {
            true => Err(StorageError::Contract("as asked")),
            false => Ok(()),
        }
    }
}

impl Duties<MemStorage> for Done {
    fn send(&mut self, messages: &mut Vec<Message>) {
        self.messages.append(messages);
    }

    fn persist(&mut self, disk: &mut MemStorage, write: LogWrite<'_>) -> Result<(), StorageError> {
        self.check("persist")?;
        disk.write(write)
    }

    fn restore(&mut self, _: &mut MemStorage, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.check("restore")?;
        self.restored.push(snapshot.clone());
        Ok(())
    }

    fn apply(
        &mut self,
        _: &mut MemStorage,
        committed: &Committed<'_>,
        membership: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        self.check("apply")?;
        self.applied.extend(committed.entries().cloned());
        if let Some(membership) = membership {
            let at = committed.last_id();
            self.memberships.push((at, membership.clone()));
        }
        Ok(())
    }

    fn answer_read(&mut self, read: ReadState) {
        self.reads.push(read);
    }

    fn create_snapshot(&mut self, disk: &mut MemStorage, snapshot: Snapshot) {
        disk.save_snapshot(snapshot.clone())
            .expect("it is in the log");
        self.created.push(snapshot);
    }

    fn end_transfer(&mut self, outcome: TransferOutcome) {
        self.transfers.push(outcome);
    }

    fn keep_log_from(&mut self, _: &mut MemStorage, first_needed: LogIndex) {
        self.first_needed = Some(first_needed);
    }
}

/// An input of a node, or a compaction of its log.
#[derive(Clone, Debug)]
enum Act {
    Step(Message),
    Tick,
    Propose(u64),
    Read,
    Change(MembershipChange),
    Transfer(NodeId),
    Compact,
}

/// Does this on a node of either kind, and returns what it has done then.
macro_rules! perform {
    ($node:expr, $act:expr) => {{
        let node = $node;
        // What is refused is refused by both.
        match $act.clone() {
            Act::Step(message) => drop(node.step(message)),
            Act::Tick => node.tick().expect("memory does not fail"),
            Act::Propose(number) => drop(node.propose("", number.to_be_bytes().to_vec())),
            Act::Read => drop(node.read_index("read")),
            Act::Change(change) => drop(node.propose_conf_change("", change)),
            Act::Transfer(to) => drop(node.transfer_leader(to)),
            Act::Compact => {
                let index = node.last_applied();
                let conf_state = node.membership().to_conf_state();
                compact(node.storage_mut(), index, conf_state);
            }
        }
        let mut done = Done::default();
        node.drive(&mut done).expect("memory does not fail");
        assert!(!node.has_ready(), "nothing is left to do");
        (done, node.status(), node.hard_state(), node.pending_reads())
    }};
}

fn compact(disk: &mut MemStorage, index: LogIndex, conf_state: ConfState) {
    let Ok(term) = disk.term(index) else { return };
    let snapshot = Snapshot {
        last_included: LogId { term, index },
        conf_state,
        data: Bytes::new(),
    };
    if disk.save_snapshot(snapshot).is_ok() {
        disk.compact(index).expect("a snapshot covers it");
    }
}

/// The number of nodes. The last one starts with an empty disk, and can only join by a snapshot.
const NODES: u64 = 4;

fn disk(number: u64) -> MemStorage {
    match number {
        NODES => MemStorage::new(),
        _ => storage(),
    }
}

/// Each node twice: recorded, and plain.
struct Pairs {
    recorded: Vec<Recorded<MemStorage>>,
    plain: Vec<RawNode<MemStorage>>,
    tapes: Vec<Memory>,
}

impl Pairs {
    fn new(seed: u64) -> Self {
        let config = |number| {
            let config = Config::builder(id(number)).seed(seed).incarnation(1);
            config.build().expect("a valid config")
        };
        let tapes: Vec<Memory> = (0..NODES).map(|_| Memory::default()).collect();
        let recorded = (1..).zip(&tapes).map(|(number, tape)| {
            let tape = tape.tape(exact());
            Recorded::new(config(number), disk(number), tape).expect("an empty log")
        });
        let plain = (1..=NODES).map(|number| RawNode::new(config(number), disk(number)));
        Self {
            recorded: recorded.collect(),
            plain: plain.map(|node| node.expect("an empty log")).collect(),
            tapes,
        }
    }

    /// Lets both nodes with this position do the same. Returns what they have done.
    fn perform(&mut self, at: usize, act: &Act) -> Done {
        let recorded = perform!(&mut self.recorded[at], act);
        let plain = perform!(&mut self.plain[at], act);
        assert_eq!(recorded, plain, "{act:?}");
        assert_eq!(self.recorded[at].storage(), self.plain[at].storage());
        plain.0
    }

    fn replay(self) {
        for (node, tape) in self.recorded.into_iter().zip(self.tapes) {
            // Ends the recording.
            let node = node.into_node();
            replay_to(tape.bytes(), &node);
        }
    }
}

fn random_act(draw: &mut impl FnMut(u64) -> u64, step: u64) -> Act {
    let member = id(1 + draw(NODES));
    match draw(60) {
        0..=9 => Act::Propose(step),
        10..=14 => Act::Read,
        15 => Act::Change(MembershipChange::of([MemberChange::AddVoter(member)])),
        16 => Act::Change(MembershipChange::of([MemberChange::AddLearner(member)])),
        17 => Act::Change(MembershipChange::of([MemberChange::Remove(member)])),
        18 => Act::Transfer(member),
        19 | 20 => Act::Compact,
        _ => Act::Tick,
    }
}

#[test]
fn a_recorded_node_does_the_same_as_a_plain_one_and_replays() {
    let mut total = Done::default();
    for seed in 1..=60 {
        let mut state = 0x9E37_79B9_7F4A_7C15_u64.wrapping_mul(seed);
        let mut draw = move |below: u64| {
            state ^= state << 13;
            state ^= state >> 7;
            state ^= state << 17;
            state % below
        };
        let mut pairs = Pairs::new(seed);
        let mut mail: VecDeque<Message> = VecDeque::new();
        for step in 0..500 {
            let mut at = draw(NODES) as usize;
            let mut act = random_act(&mut draw, step);
            if !mail.is_empty() && draw(3) > 0 {
                let position = draw(mail.len().min(3) as u64) as usize;
                let message = mail.remove(position).expect("it is there");
                if draw(20) == 0 {
                    continue;
                }
                at = message.to.get() as usize - 1;
                act = Act::Step(message);
            }
            let done = pairs.perform(at, &act);
            // Nothing reaches one of the nodes for a while, so that it needs a snapshot later.
            let unreachable = id(1 + step / 80 % NODES);
            let messages = done.messages.iter();
            mail.extend(messages.filter(|it| it.to != unreachable).cloned());
            total.messages.extend(done.messages);
            total.applied.extend(done.applied);
            total.memberships.extend(done.memberships);
            total.restored.extend(done.restored);
            total.reads.extend(done.reads);
            total.transfers.extend(done.transfers);
            total.created.extend(done.created);
        }
        pairs.replay();
    }
    let counts = [
        total.messages.len(),
        total.applied.len(),
        total.memberships.len(),
        total.restored.len(),
        total.reads.len(),
        total.transfers.len(),
        total.created.len(),
    ];
    println!("{counts:?}");
    assert!(counts.iter().all(|&count| count > 10), "{counts:?}");
}

/// A recorded node that leads a cluster of its own, and has nothing to do.
fn alone(tape: Option<Tape<MemStorage>>) -> Recorded<MemStorage> {
    struct Deaf;
    impl almadia::Observer for Deaf {
        fn on_event(&self, _: NodeId, _: &almadia::Event<'_>) {}
    }
    let disk = MemStorage::with_voters([id(1)]);
    let node = Recorded::with_observer(Config::new(id(1)), disk, Arc::new(Deaf), tape);
    let mut node = node.expect("an empty log");
    node.campaign().expect("a voter");
    node.drive(&mut Done::default())
        .expect("memory does not fail");
    assert_eq!(node.role(), RoleKind::Leader);
    node
}

#[test]
fn a_duty_that_fails_stops_a_node_with_and_without_a_tape() {
    for fails_at in ["persist", "apply"] {
        let memory = Memory::default();
        for tape in [None, Some(memory.tape(exact()))] {
            let is_recorded = tape.is_some();
            let mut node = alone(tape);
            node.propose("", "x").expect("it leads");
            let mut done = Done {
                fails_at,
                ..Done::default()
            };
            let failed = node.drive(&mut done);
            let Err(DriveError::Halted(halted)) = failed else {
                panic!("{failed:?}")
            };
            assert_eq!(node.halted(), Some(&halted));
            assert_eq!(node.tick(), Err(halted.clone()));
            assert!(node.propose("", "y").is_err());
            let again = node.drive(&mut Done::default());
            assert_eq!(again, Err(DriveError::Halted(halted)));
            let node = node.into_node();
            if is_recorded {
                replay_to(memory.bytes(), &node);
            }
        }
    }
}

#[test]
fn a_duty_that_is_given_something_else_is_found() {
    let memory = Memory::default();
    let mut node = alone(Some(memory.tape(outputs_only())));
    node.propose("", "a command").expect("it leads");
    node.drive(&mut Done::default())
        .expect("memory does not fail");
    let node = node.into_node();
    let original = replay_to(memory.bytes(), &node);
    let driven = original.steps.last().expect("there are steps");
    let text = driven.to_string();
    assert!(text.contains("Persist(LogWrite"), "{text}");
    assert!(text.contains("Apply(Committed"), "{text}");

    let mut recording = memory.bytes();
    assert_eq!(tamper(&mut recording, b"a command", b"a comment"), 1);
    let outcome = replay(recording).expect("a recording");
    let divergence = outcome.divergence.expect("it differs");
    assert_eq!(divergence.step, driven.step);
    assert!(
        matches!(divergence.kind, DivergenceKind::Asked { .. }),
        "{divergence}"
    );
}

/// The node was stopped after it had stored a snapshot, and before the state machine was restored.
#[test]
fn a_snapshot_that_is_restored_at_the_start_is_replayed() {
    let mut disk = storage();
    let snapshot = Snapshot {
        last_included: LogId::new(1, 5),
        conf_state: ConfState::of_voters([1, 2, 3, 4].map(id)),
        data: "state".into(),
    };
    disk.install_snapshot(snapshot.clone())
        .expect("a newer snapshot");
    disk.set_hard_state(HardState {
        current_term: Term(1),
        commit_index: LogIndex(5),
        voted_for: None,
    });
    let memory = Memory::default();
    let mut node = Recorded::new(empty_state(), disk, memory.tape(exact())).expect("a valid log");
    let mut done = Done::default();
    node.drive(&mut done).expect("memory does not fail");
    assert_eq!(done.restored, [snapshot]);
    assert!(node.membership().is_voter(id(4)));
    let node = node.into_node();
    replay_to(memory.bytes(), &node);
}

#[test]
fn an_outstanding_ready_of_a_recorded_node_is_not_overtaken() {
    let memory = Memory::default();
    for tape in [Some(memory.tape(exact())), None] {
        let mut node = alone(tape);
        node.propose("", "x").expect("it leads");
        let ready = node.ready().expect("memory does not fail");
        let ready = ready.expect("an entry");
        let refused = node.drive(&mut Done::default());
        assert_eq!(refused, Err(DriveError::ReadyOutstanding));
        persist(node.storage_mut(), &ready);
        node.advance(ready).expect("the node's own");
        let mut done = Done::default();
        node.drive(&mut done).expect("memory does not fail");
        assert_eq!(done.applied.len(), 1);
    }
}
