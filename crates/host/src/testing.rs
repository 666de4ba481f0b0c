//! What the tests of single parts share: the lower parts of a host that forms a cluster with only
//! itself.

mod engine;
mod examples;
pub(crate) mod samples;

use std::cell::RefCell;
use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use tempfile::TempDir;
use tokio::sync::oneshot::{self, Receiver};

use crate::cluster::start;
use crate::files::AnyFiles;
use crate::group::{Groups, HostHealth, LifeCycle, LifeEvent, OpenRequest, Opened};
use crate::jobs::{TypedJob, Worker};
use crate::log::{Directory, GroupId};
use crate::machine::{SharedReplica, StateSource};
use crate::membership::Liveness;
use crate::settings::Settings;
use crate::status::published::Published;
use crate::storage::{HostDirectory, Random, Storage, StorageEvent, Written};
use crate::transport::Transport;
use crate::{Command, OpenError, Placeable, StateMachine};

/// A state machine without a state. While the flag is set, it cannot be saved. The count of the
/// flag shows whether it was dropped.
#[derive(Default)]
pub(crate) struct Probe(pub(crate) Arc<AtomicBool>);

impl StateMachine for Probe {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        command.index.0
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        if self.0.load(Ordering::Relaxed) {
            Err(io::Error::other("no snapshot"))
        } else {
            Ok(Box::new(io::empty()))
        }
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

impl Placeable for Probe {
    type Question = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

/// Runs jobs on this thread, and returns their results.
pub(crate) fn run<R>(jobs: impl IntoIterator<Item = TypedJob<R>>) -> Vec<R> {
    let results = RefCell::new(Vec::new());
    for job in jobs {
        (job.work)(Worker {
            now: &Instant::now,
            pause: &drop,
            report: &|it| results.borrow_mut().push(it),
        });
    }
    results.into_inner()
}

/// Opens the directory of a host that forms a cluster with only itself.
pub(crate) fn directory(folder: &TempDir, seed: u64) -> (Settings, HostDirectory) {
    let mut settings = Settings::new(folder.path().into());
    settings.seed = seed;
    settings.max_log_bytes = 1 << 20;
    settings.limits.kept_bytes = 1 << 20;
    let files = AnyFiles::new(Directory::open(folder.path()).unwrap());
    let directory = start::open(&settings, files).unwrap();
    (settings, directory)
}

pub(crate) struct Parts {
    pub(crate) storage: Storage,
    pub(crate) transport: Transport,
    pub(crate) groups: Groups,
    pub(crate) life_cycle: LifeCycle,
    pub(crate) published: Arc<Published>,
    random: Random,
    /// What the parts have left for higher ones.
    pub(crate) events: Vec<LifeEvent>,
    pub(crate) written: Vec<Written>,
}

impl Parts {
    pub(crate) fn new(folder: &TempDir) -> Self {
        let (settings, directory) = directory(folder, 1);
        let now = Instant::now();
        let transport = Transport::new(&settings, &directory);
        let storage = Storage::new(
            directory.log,
            directory.snapshots,
            directory.metadata,
            &settings,
        );
        let published = Arc::new(Published::new(
            storage.me(),
            settings.key_limits,
            settings.event_log.clone(),
            settings.clock.clone(),
            now,
        ));
        let settings = Arc::new(settings);
        let first = Arc::new(SharedReplica::new(Probe::default()));
        let mut life_cycle = LifeCycle::new(settings.clone(), published.clone(), first, &storage);
        life_cycle.begin();
        Self {
            groups: Groups::new(settings, &storage, now),
            storage,
            transport,
            life_cycle,
            published,
            random: directory.random,
            events: Vec::new(),
            written: Vec::new(),
        }
    }

    pub(crate) fn open(
        &mut self,
        group: GroupId,
        machine: Probe,
    ) -> Receiver<Result<Opened, OpenError>> {
        let (caller, result) = oneshot::channel();
        let replica = Arc::new(SharedReplica::new(machine));
        let request = OpenRequest {
            group,
            replica,
            beginning: StateSource::Empty,
            caller,
        };
        self.life_cycle
            .open(request, &self.groups, &mut self.storage);
        result
    }

    /// Advances the clocks of the groups and of their life cycle.
    pub(crate) fn tick(&mut self) {
        let hosts = &Liveness::default();
        let Self {
            groups,
            storage,
            transport,
            ..
        } = &mut *self;
        for id in groups.begin_tick(HostHealth::Good, false) {
            if let Some(ticked) = groups.tick(id, (1, true), hosts, storage, transport) {
                groups.end_tick(id, &ticked, hosts);
                groups.touch(id);
            }
        }
        self.life_cycle
            .tick(self.groups.now(), &self.storage, &self.transport);
    }

    /// Lets the parts work, and runs their jobs, until nothing is left. Each new group has only
    /// this host as its voter.
    pub(crate) fn work(&mut self) {
        while self.step() {
            self.groups.check_invariants();
            self.storage.check_invariants();
        }
        self.life_cycle.check_invariants(&self.groups);
    }

    fn step(&mut self) -> bool {
        let Self {
            groups,
            storage,
            transport,
            life_cycle,
            ..
        } = self;
        life_cycle.settle(groups, storage);
        while let Some(event) = life_cycle.events.pop_front() {
            let LifeEvent::NeedsVoters(id) = event else {
                self.events.push(event);
                continue;
            };
            life_cycle.created(
                id,
                Some(storage.me().0.to_le_bytes().to_vec().into()),
                groups,
            );
        }
        life_cycle.start_openings(groups.instant, storage, &mut self.random);
        groups.wake_queued();
        while let Some(id) = groups.next_touched() {
            groups.run_ready_loop(id, u64::MAX, &Liveness::default(), storage, transport);
        }
        let applied = run(groups.jobs.drain(..));
        let lived = run(life_cycle.jobs.drain(..));
        let reports = run(storage.jobs(Default::default));
        let has_worked = applied.len() + lived.len() + reports.len() > 0;
        for done in applied {
            if let Some(finished) = groups.done(done, storage, transport) {
                groups.touch(finished.id);
            }
        }
        groups.answer_callers();
        lived
            .into_iter()
            .for_each(|it| life_cycle.done(it, groups, storage));
        for (report, took) in reports {
            if let StorageEvent::Written(all) = self.storage.finished(report, took) {
                all.into_iter().for_each(|it| self.note(it));
            }
        }
        has_worked
    }

    fn note(&mut self, written: Written) {
        match written {
            Written::Ready(key, number) => {
                let hosts = Liveness::default();
                if self
                    .groups
                    .written(key, number, &hosts, &mut self.transport)
                {
                    self.groups.touch(key.group);
                }
            }
            Written::Start(id, start) => {
                self.life_cycle
                    .find_voters(id, start, &self.groups, &self.storage)
            }
            Written::Removal(id) => self.life_cycle.remove_files(id, None),
            Written::Compaction(..) | Written::Incarnation(_) | Written::Recovery(_) => {
                self.written.push(written)
            }
            Written::Identity | Written::HostMetadata | Written::Nothing => {}
        }
    }
}
