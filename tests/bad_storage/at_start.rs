//! Storages from which a node does not start.

use almadia::{Applied, Committed, Duties, LogWrite, ReadState};

use super::*;

#[test]
fn start_any_error_of_any_method_asked() {
    for error in every_error() {
        let mut faulty = [sound(), sound(), sound(), sound()];
        let [initial_state, term, first_index, last_index] = &mut faulty;
        initial_state.initial_state = Some(Err(error.clone()));
        term.term = Some(Err(error.clone()));
        first_index.first_index = Some(Err(error.clone()));
        last_index.last_index = Some(Err(error.clone()));
        for storage in faulty {
            assert_eq!(start_error(storage), StartError::Storage(error.clone()));
        }
    }
}

#[test]
fn start_with_bounds_that_are_none() {
    let text = "first_index and last_index are no bounds";
    for (first, last) in [
        (0, 5),
        (0, 0),
        (7, 5),
        (u64::MAX, 5),
        (1, LogIndex::MAX.0 + 1),
        (1, u64::MAX),
        (u64::MAX, u64::MAX),
        (0, u64::MAX),
    ] {
        let mut storage = sound();
        storage.first_index = Some(Ok(LogIndex(first)));
        storage.last_index = Some(Ok(LogIndex(last)));
        let error = StartError::Storage(contract(text));
        assert_eq!(start_error(storage), error, "{first} to {last}");
    }
}

#[test]
fn start_with_impossible_terms() {
    let text = "the terms at the log's ends make no sense";
    for term in [0, 1, Term::MAX.0 + 1, u64::MAX] {
        let mut storage = sound();
        storage.term = Some(Ok(Term(term)));
        let error = StartError::Storage(contract(text));
        assert_eq!(start_error(storage), error, "term {term}");
    }
    let falling = snapshot(5, 4, ConfState::of_voters(voters()));
    let mut inner = MemStorage::with_snapshot(falling);
    inner.append(&[entry(3, 5)]).expect("consecutive");
    let error = StartError::Storage(contract(text));
    assert_eq!(start_error(Faulty::over(inner)), error);
}

#[test]
fn start_with_a_hard_state_that_is_not_this_logs() {
    let with = |term, commit| {
        let mut storage = sound();
        storage.inner.set_hard_state(HardState {
            current_term: Term(term),
            voted_for: None,
            commit_index: LogIndex(commit),
        });
        start_error(storage)
    };
    for commit in [6, LogIndex::MAX.0, u64::MAX] {
        let error = StartError::CommitOutOfRange {
            commit_index: LogIndex(commit),
            snapshot_index: LogIndex(0),
            last_index: LogIndex(5),
        };
        assert_eq!(with(2, commit), error);
    }
    for term in [0, 1] {
        let error = StartError::TermBehindLog {
            current_term: Term(term),
            last_log: LogId::new(2, 5),
        };
        assert_eq!(with(term, 4), error);
    }
    for term in [Term::MAX.0 + 1, u64::MAX] {
        let error = contract("the hard state's term is out of range");
        assert_eq!(with(term, 4), StartError::Storage(error));
    }
}

#[test]
fn start_with_a_commit_index_below_the_snapshot() {
    let mut inner = MemStorage::with_snapshot(snapshot(2, 4, ConfState::of_voters(voters())));
    inner.set_hard_state(HardState {
        commit_index: LogIndex(3),
        ..inner.hard_state()
    });
    let error = StartError::CommitOutOfRange {
        commit_index: LogIndex(3),
        snapshot_index: LogIndex(4),
        last_index: LogIndex(4),
    };
    assert_eq!(start_error(Faulty::over(inner)), error);
}

#[test]
fn start_with_an_inconsistent_membership() {
    let all = || ConfState::of_voters(voters());
    let learners = vec![id(2)];
    let cases = [
        (
            ConfState {
                learners: learners.clone(),
                ..all()
            },
            MembershipError::Conflict(id(2)),
        ),
        (
            ConfState {
                learners,
                ..ConfState::default()
            },
            MembershipError::NoVoters,
        ),
        (
            ConfState {
                voters_outgoing: vec![id(1)],
                ..ConfState::default()
            },
            MembershipError::NoVoters,
        ),
        (
            ConfState {
                learners_next: vec![id(3)],
                ..all()
            },
            MembershipError::Conflict(id(3)),
        ),
        (
            ConfState {
                auto_leave: true,
                ..all()
            },
            MembershipError::NothingToLeave,
        ),
    ];
    for (conf_state, error) in cases {
        let mut storage = sound();
        storage.inner.set_first_members(conf_state);
        assert_eq!(start_error(storage), StartError::Membership(error));
    }
}

/// Duties that only note whether they have restored a snapshot.
struct Restores(bool);

impl Duties<Faulty> for Restores {
    fn send(&mut self, messages: &mut Vec<Message>) {
        messages.clear();
    }

    fn persist(&mut self, disk: &mut Faulty, write: LogWrite<'_>) -> Result<(), StorageError> {
        disk.inner.write(write)
    }

    fn restore(&mut self, _: &mut Faulty, _: &Snapshot) -> Result<(), StorageError> {
        self.0 = true;
        Ok(())
    }

    fn apply(
        &mut self,
        _: &mut Faulty,
        _: &Committed<'_>,
        _: Option<&ConfState>,
    ) -> Result<(), StorageError> {
        Ok(())
    }

    fn answer_read(&mut self, _: ReadState) {}

    fn create_snapshot(&mut self, _: &mut Faulty, _: Snapshot) {}
}

#[test]
fn a_state_behind_the_log_is_restored_only_from_a_snapshot_of_that_log() {
    let members = || ConfState::of_voters(voters());
    for (term, index, fits) in [(1, 10, true), (1, 9, false), (2, 10, false), (1, 11, false)] {
        let mut log = Faulty::over(MemStorage::with_snapshot(snapshot(1, 10, members())));
        log.snapshot = Some(Ok(snapshot(term, index, members())));
        let config = Config::builder(id(1)).applied(Applied::empty(members()));
        let mut node = RawNode::new(config.build().unwrap(), log).unwrap();
        let mut restores = Restores(false);
        let is_running = node.drive(&mut restores).is_ok();
        assert_eq!((is_running, restores.0), (fits, fits), "{term}/{index}");
    }
}
