use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32};

use tempfile::TempDir;

use super::{Reconciler, ReconcilerContext};
use crate::clock::Tick;
use crate::group::LifeEvent;
use crate::log::GroupId;
use crate::membership::{Directed, HostId, Split, SplitStage, next_recovery_term};
use crate::placement::catalog::{CatalogChange, GroupChange, MemberList, MemberListVersion};
use crate::placement::copy::{CatalogCopy, Proposer};
use crate::placement::record::{Continuation, Description};
use crate::placement::{Amendment, Orphan};
use crate::storage::{PLACED, Written};
use crate::testing::{Parts, Probe};
use crate::{Policy, Problem};

struct Subject {
    parts: Parts,
    catalog: CatalogCopy,
    reconciler: Reconciler,
    /// The number of calls that have removed the data of a state machine, and whether they fail.
    removals: Arc<(AtomicU32, AtomicBool)>,
}

impl Subject {
    fn new(folder: &TempDir) -> Self {
        let (mut parts, mut reconciler) = (Parts::new(folder), Reconciler::default());
        let (removals, alive) = (Arc::<(AtomicU32, AtomicBool)>::default(), Arc::default());
        let (counted, own) = (Arc::clone(&removals), Arc::downgrade(&alive));
        let remove = move |_: &_| {
            assert_eq!(own.strong_count(), 1, "the state machine is still open");
            counted.0.fetch_add(1, Relaxed);
            match counted.1.load(Relaxed) {
                true => Err(io::Error::other("it is busy")),
                false => Ok(()),
            }
        };
        reconciler.kinds.add(
            "kind".to_owned(),
            move |_| Ok(Probe(Arc::clone(&alive))),
            Arc::new(remove),
            None,
        );
        let mut catalog = CatalogCopy::new(&parts.storage, Arc::clone(&parts.published));
        catalog.enable(&mut parts.storage);
        reconciler.resume(&mut parts.life_cycle, &parts.storage);
        let request = catalog.next_opening(Tick::START).unwrap();
        parts
            .life_cycle
            .open(request, &parts.groups, &mut parts.storage);
        parts.work();
        catalog.observe(&parts.groups, &parts.life_cycle);
        Self {
            parts,
            catalog,
            reconciler,
            removals,
        }
    }

    fn apply(&mut self, change: CatalogChange) -> GroupId {
        let catalog = &mut self.catalog.view.catalog;
        catalog.head.index += 1;
        let id = GroupId(catalog.apply(change).unwrap());
        self.reconciler.due.insert(id);
        id
    }

    fn join(&mut self) {
        let names = [(self.parts.storage.me(), "a".to_owned())].into();
        self.apply(CatalogChange::MemberList(MemberList {
            version: MemberListVersion {
                cluster: 1,
                index: 1,
            },
            names,
            ..MemberList::default()
        }));
    }

    fn create(&mut self) -> GroupId {
        let description = Description {
            name: "group".to_owned(),
            kind: "kind".to_owned(),
            policy: Policy::replicas(1),
            origin: None,
        };
        self.apply(CatalogChange::Create(
            description,
            vec![self.parts.storage.me()],
            None,
        ))
    }

    fn review(&mut self) {
        let Parts {
            groups,
            life_cycle,
            storage,
            ..
        } = &mut self.parts;
        self.reconciler.review(&mut ReconcilerContext {
            catalog: &mut self.catalog,
            groups,
            life_cycle,
            storage,
        });
    }

    fn run(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.parts.tick();
            self.reconciler
                .tick(&mut self.parts.groups, &self.parts.storage, &[]);
            self.review();
            self.parts.work();
            let Parts {
                groups,
                life_cycle,
                storage,
                events,
                written,
                ..
            } = &mut self.parts;
            for event in events.drain(..) {
                if let LifeEvent::FilesRemoved(id, result) = event {
                    self.reconciler.cleared(id, result, groups.now(), storage);
                }
            }
            for written in written.drain(..) {
                if let Written::Incarnation(id) = written {
                    self.reconciler.written(id, life_cycle, storage);
                }
            }
            self.reconciler.check_invariants(groups);
        }
    }

    fn has_metadata(&self, id: GroupId) -> bool {
        self.parts.storage.log(id).value(PLACED).is_some()
    }

    fn removals(&self) -> u32 {
        self.removals.0.load(Relaxed)
    }
}

#[test]
fn a_replica_is_opened_only_when_its_mark_is_durable() {
    let folder = TempDir::new().unwrap();
    let mut subject = Subject::new(&folder);
    subject.join();
    let id = subject.create();
    for _ in 0..3 {
        subject.reconciler.due.insert(id);
        subject.review();
        assert!(
            !subject.has_metadata(id)
                && !subject.parts.life_cycle.is_using(id, &subject.parts.groups)
        );
    }
    subject.run(3);
    assert!(subject.has_metadata(id) && subject.parts.groups.contains(id));
}

#[test]
fn the_mark_of_a_deleted_replica_stays_until_its_data_is_removed() {
    let folder = TempDir::new().unwrap();
    let mut subject = Subject::new(&folder);
    subject.join();
    let id = subject.create();
    subject.run(3);
    subject.removals.1.store(true, Relaxed);
    subject.apply(CatalogChange::Group(id, None, GroupChange::Delete));
    subject.run(20);
    assert!(subject.removals() > 1 && subject.has_metadata(id));
    let error = "its data cannot be removed: it is busy".to_owned();
    let problem = Problem::ReplicaFailed {
        group: id.0,
        error,
        group_name: None,
    };
    assert!(
        subject
            .reconciler
            .problems(&subject.parts.life_cycle)
            .eq([problem])
    );

    subject.removals.1.store(false, Relaxed);
    subject.run(30);
    assert!(!subject.parts.storage.logged_groups().contains(&id));
    assert!(subject.reconciler.incarnations.len() == 0 && subject.reconciler.failures.is_empty());
}

#[test]
fn a_catalog_that_applies_its_old_commands_again_destroys_nothing() {
    let folder = TempDir::new().unwrap();
    let mut subject = Subject::new(&folder);
    subject.join();
    let id = subject.create();
    subject.run(3);
    drop(subject);

    let mut subject = Subject::new(&folder);
    subject.join();
    subject.run(10);
    assert!(
        subject.removals() == 0 && subject.has_metadata(id) && !subject.parts.groups.contains(id)
    );
    assert_eq!(subject.create(), id);
    subject.run(3);
    assert!(subject.parts.groups.contains(id));
}

#[test]
fn a_replica_that_a_recovery_has_given_up_stays_while_the_group_lacks_voters() {
    let folder = TempDir::new().unwrap();
    let mut subject = Subject::new(&folder);
    subject.join();
    let id = subject.create();
    subject.run(3);
    let groups = vec![Continuation {
        id,
        term: next_recovery_term(0),
        description: None,
        target: vec![HostId(7).replica(1)],
        unreadable: Vec::new(),
        barred: Vec::new(),
        has_lost_parent: false,
        kept: None,
    }];
    let amendment = Amendment {
        groups,
        ..Amendment::default()
    };
    let catalog = &mut subject.catalog.view.catalog;
    catalog.apply(CatalogChange::Amend(amendment));
    subject.reconciler.due.insert(id);
    subject.run(30);
    assert!(
        subject.removals() == 0 && subject.has_metadata(id) && !subject.parts.groups.contains(id)
    );

    subject.apply(CatalogChange::Group(id, None, GroupChange::Delete));
    subject.run(30);
    assert_eq!(subject.removals(), 1);
}

#[test]
fn a_lost_split_is_deleted_only_if_its_parent_has_dropped_the_data() {
    let folder = TempDir::new().unwrap();
    let mut subject = Subject::new(&folder);
    subject.join();
    let parent = subject.create();
    subject.run(3);
    let child = GroupId(parent.0 + 1);
    let orphans = vec![Orphan {
        id: child,
        description: subject.catalog.record(parent).unwrap().description.clone(),
        host: subject.parts.storage.me(),
    }];
    subject.apply(CatalogChange::Amend(Amendment {
        orphans,
        ..Amendment::default()
    }));
    subject.reconciler.due.insert(child);
    subject.run(30);
    let has_command = |it: &Subject| it.catalog.proposers.contains(&Proposer::Replica(child));
    assert!(!has_command(&subject) && !subject.parts.groups.contains(child));

    let split = Some(Split {
        child,
        index: 1,
        stage: SplitStage::Done,
    });
    let group = subject.parts.groups.get_mut(parent).unwrap();
    group.set_directed(Arc::new(Directed {
        target: None,
        split,
    }));
    subject.run(3);
    assert!(has_command(&subject) && !subject.parts.groups.contains(child));
}
