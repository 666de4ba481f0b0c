//! The settings, the data, the parcels and the batches that a set rejects, and its wire format.

use std::collections::BTreeMap;

use almadia::multi::{
    Admission, Content, Engine, Failure, GroupId, Groups, MachineId, OpenError, Parcel,
    ParcelError, Phase, Receipt, Record, Settings, Signal, SignalKind, Split,
};
use almadia::{
    AcknowledgeError, Applied, Body, Bytes, ConfState, Config, Halted, LogId, LogIndex, Message,
    NodeId, Snapshot, StorageError, Term,
};
use almadia_harness::multi::MemLog;
use almadia_proto::{Decode, Encode};

const GROUP: GroupId = GroupId(2);
const BROKEN: StorageError = StorageError::Contract("broken");

/// An engine that has only positions.
#[derive(Clone, Default)]
struct Positions {
    all: BTreeMap<GroupId, Applied>,
    is_broken: bool,
    refuses: bool,
}

impl Engine for Positions {
    type Caller = ();

    fn groups(&mut self) -> Result<Vec<(GroupId, Applied)>, StorageError> {
        self.flush()
            .map(|()| self.all.clone().into_iter().collect())
    }

    fn apply(
        &mut self,
        group: GroupId,
        _: Option<&Bytes>,
        applied: &Applied,
        _: Option<()>,
    ) -> Result<(), StorageError> {
        self.all.insert(group, applied.clone());
        Ok(())
    }

    fn read(&mut self, _: GroupId, (): ()) {}

    fn finish(&mut self, (): (), _: Result<(), Failure>) {}

    fn split(&mut self, _: &Split<'_>, _: Option<()>) -> Result<bool, StorageError> {
        Err(BROKEN)
    }

    fn snapshot(&mut self, _: GroupId) -> Result<Bytes, StorageError> {
        Ok(Bytes::new())
    }

    fn admit(&mut self, _: GroupId, _: &Snapshot, _: MachineId) -> Admission {
        match self.refuses {
            true => Admission::Later,
            false => Admission::Accept,
        }
    }

    fn restore(&mut self, group: GroupId, snapshot: &Snapshot) -> Result<(), StorageError> {
        self.apply(group, None, &snapshot.applied(), None)
    }

    fn remove(&mut self, group: GroupId) -> Result<(), StorageError> {
        self.all.remove(&group);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        if self.is_broken { Err(BROKEN) } else { Ok(()) }
    }

    fn halted(&mut self, _: GroupId, _: &Halted) {}
}

type Set = Groups<Positions, MemLog>;

fn machine(number: u32) -> MachineId {
    MachineId::new(number).unwrap()
}

fn node(number: u64) -> NodeId {
    NodeId::new(number).unwrap()
}

fn open(number: u32, engine: Positions, log: &MemLog) -> Result<Set, OpenError> {
    Groups::open(Settings::new(7, machine(number)), engine, log.reopened())
}

/// Returns the first of two sets on machine 1, which has just created a group.
fn created() -> Set {
    let mut set = open(1, Positions::default(), &MemLog::new().shard(0, 2)).unwrap();
    set.create(GROUP, &[machine(1)], "").unwrap();
    set
}

fn parcel(contents: Vec<(GroupId, Content)>) -> Parcel {
    Parcel {
        cluster: 7,
        from: machine(2),
        to: machine(1),
        start: 3,
        number: 400,
        sent_bytes: u64::MAX,
        receipt: Receipt { start: 5, bytes: 6 },
        contents,
    }
}

fn signal(from: u64, kind: SignalKind) -> Content {
    let (from, to, term) = (node(from), node(1), Term(9));
    Content::Signal(Signal {
        from,
        to,
        term,
        kind,
    })
}

#[test]
fn a_set_does_not_start_with_unsupported_settings() {
    let error = |adjust: fn(&mut Settings)| {
        let mut settings = Settings::new(7, machine(1));
        adjust(&mut settings);
        Groups::open(settings, Positions::default(), MemLog::new()).err()
    };
    let setting = |name| Some(OpenError::Setting(name));
    assert_eq!(error(|it| it.link_bytes = 0), setting("link_bytes"));
    assert_eq!(error(|it| it.wakes_per_tick = 0), setting("wakes_per_tick"));
    let without_pre_vote = |it: &mut Settings| {
        it.node = Config::builder(node(1)).pre_vote(false).build().unwrap();
    };
    assert_eq!(error(without_pre_vote), setting("pre_vote"));
}

#[test]
fn a_set_does_not_start_with_foreign_or_incomplete_data() {
    let mut set = created();
    for _ in 0..5 {
        set.tick();
        while let Some(writes) = set.work(drop).unwrap() {
            set.log().store(writes.changes()).unwrap();
            set.written(writes).unwrap();
        }
    }
    let (mut engine, log) = (set.engine().clone(), set.log());
    assert!(open(1, engine.clone(), log).is_ok());
    let foreign = open(2, engine.clone(), log).err();
    assert_eq!(foreign, Some(OpenError::OtherMachine(machine(1))));
    let lost = open(1, engine.clone(), &MemLog::new()).err();
    assert_eq!(lost, Some(OpenError::LogLost(GROUP)));
    engine.is_broken = true;
    assert_eq!(open(1, engine, log).err(), Some(OpenError::Storage(BROKEN)));
}

#[test]
fn the_id_of_a_split_or_of_another_thread_creates_no_group() {
    for group in [GroupId(1 << 63), GroupId(3)] {
        let result = created().create(group, &[machine(1)], "");
        assert_eq!(result, Err(OpenError::GroupId(group)));
    }
}

#[test]
fn a_creation_that_the_engine_does_not_admit_fails_and_can_be_repeated() {
    let mut set = open(1, Positions::default(), &MemLog::new()).unwrap();
    set.engine_mut().refuses = true;
    let result = set.create(GROUP, &[machine(1)], "");
    assert_eq!(result, Err(OpenError::NotAdmitted(GROUP)));
    assert!(set.engine().all.is_empty());
    set.engine_mut().refuses = false;
    set.create(GROUP, &[machine(1)], "").unwrap();
    assert!(set.engine().all.contains_key(&GROUP));
}

#[test]
fn a_parcel_for_another_set_changes_nothing() {
    let mut set = created();
    let mut error = |adjust: fn(&mut Parcel)| {
        let mut parcel = parcel(vec![(GROUP, signal(2, SignalKind::Removed))]);
        adjust(&mut parcel);
        set.receive(parcel).unwrap_err()
    };
    let other = |from, to| ParcelError::OtherMachine {
        from: machine(from),
        to: machine(to),
    };
    assert_eq!(error(|it| it.cluster = 8), ParcelError::OtherCluster(8));
    assert_eq!(error(|it| it.to = machine(3)), other(2, 3));
    assert_eq!(error(|it| it.from = machine(1)), other(1, 1));
    let stranger = |it: &mut Parcel| it.contents.push((GROUP, signal(3, SignalKind::Ask)));
    assert_eq!(error(stranger), other(3, 1));
    let odd = |it: &mut Parcel| it.contents.push((GroupId(3), signal(2, SignalKind::Ask)));
    assert_eq!(error(odd), ParcelError::OtherThread(GroupId(3)));
    assert!(!set.is_up(machine(2)));
    let writes = set.work(drop).unwrap().unwrap();
    set.log().store(writes.changes()).unwrap();
    set.written(writes).unwrap();
    assert_eq!(Vec::from_iter(set.ids()), [GROUP]);
}

#[test]
fn a_batch_returns_only_to_its_own_set_and_in_its_order() {
    let mut set = created();
    let first = set.work(drop).unwrap().unwrap();
    set.create(GroupId(4), &[machine(1)], "").unwrap();
    let second = set.work(drop).unwrap().unwrap();
    assert_eq!(set.written(second), Err(AcknowledgeError::TicketSkipped));
    let foreign = created().written(first);
    assert_eq!(foreign, Err(AcknowledgeError::ForeignTicket));
}

#[test]
fn a_failed_flush_stops_the_set_before_its_batch_leaves() {
    let mut set = created();
    for is_broken in [true, false] {
        set.engine_mut().is_broken = is_broken;
        assert_eq!(set.work(drop).unwrap_err().error, BROKEN);
    }
}

fn snapshot() -> Box<Snapshot> {
    Box::new(Snapshot {
        last_included: LogId::new(2, 8),
        conf_state: ConfState::of_voters([node(1), node(5 << 20 | 2)]),
        data: "data".into(),
    })
}

#[test]
fn a_parcel_survives_its_encoding_and_a_cut_yields_no_other_content() {
    let (from, to, term, body) = (node(2), node(1), Term(9), Body::InstallSnapshot(snapshot()));
    let message = Content::Message(Message {
        to,
        from,
        term,
        body,
    });
    let leader_commit = LogIndex(300);
    let kinds = [
        SignalKind::Sleep { leader_commit },
        SignalKind::Resigned,
        SignalKind::Ask,
        SignalKind::Removed,
        SignalKind::Fetching,
    ];
    let signals = kinds.map(|kind| (GroupId(u64::MAX), signal(2, kind)));
    let whole = parcel([&[(GroupId(0), message)], &signals[..]].concat());
    let bytes = whole.encode();
    assert_eq!(Parcel::decode(bytes.clone()).as_ref(), Ok(&whole));
    // Like any message of protobuf, a parcel can end after each field.
    let cuts = (0..bytes.len()).filter_map(|end| Parcel::decode(bytes.slice(..end)).ok());
    let cuts = Vec::from_iter(cuts);
    assert_eq!(cuts.len(), 5 + whole.contents.len());
    assert!(
        cuts.iter()
            .all(|it| whole.contents.starts_with(&it.contents))
    );
}

#[test]
fn a_record_survives_its_encoding_and_each_cut_is_an_error() {
    let restoring = Phase::Restoring(snapshot());
    for phase in [Phase::Empty, restoring, Phase::Running, Phase::Removed] {
        let id = node(5 << 20 | 2);
        let record = Record { id, phase };
        let bytes = record.encode();
        assert_eq!(Record::decode(bytes.clone()), Ok(record));
        for end in 0..bytes.len() {
            assert!(Record::decode(bytes.slice(..end)).is_err(), "{end}");
        }
    }
}
