//! The programs that prepare a directory while its host is stopped. The rest of the world continues
//! meanwhile.

use std::collections::BTreeSet;
use std::time::Instant;

use almadia_host::host_engine::{self, Action, Archive, Environment, Event, Process};
use almadia_host::{BackupError, OpenError, RecoveredGroup};

use super::World;
use crate::service::cluster::{OfflineTask, ProcessId, backup_reader, either, wrapped};
use crate::service::operator::{Operator, has_outside_cause};
use crate::service::record::Record;
use crate::service::units::{SECOND, name};

/// The surroundings of such a program on a machine.
pub(crate) struct Tool<'w, 'a>(pub(crate) &'w mut World<'a>, pub(crate) usize);

impl Environment for Tool<'_, '_> {
    fn now(&self) -> Instant {
        self.0.cluster.clock(self.1)
    }

    fn run(&mut self, process: &mut dyn Process) -> Result<(), OpenError> {
        let Self(world, machine) = self;
        if world.cluster.crashes_in_jobs && world.dice.chance(30) {
            world
                .cluster
                .note(format_args!("the program on {} crashes", name(*machine)));
            return Err(OpenError::Threads(std::io::Error::other(
                "a simulated crash",
            )));
        }
        let id = ProcessId {
            machine: *machine,
            run: world.cluster.next_number(),
        };
        let (limit, mut events) = (world.now() + 100 * SECOND, Vec::new());
        loop {
            let cluster = &mut world.cluster;
            assert!(
                cluster.now < limit,
                "the preparation of a directory never ends"
            );
            let now = cluster.clock(id.machine);
            events
                .into_iter()
                .for_each(|event| process.handle(now, Event::Net(event)));
            while let Some(Action::Net(action)) = process.poll(now) {
                cluster.carry_out(id, action);
            }
            if process.is_finished() {
                cluster.network.close_all(cluster.now, id, false);
                return Ok(());
            }
            cluster.tool = Some((id, Vec::new()));
            cluster.settle_network();
            let deadline = cluster.time_of(id.machine, process.next_deadline());
            while world
                .cluster
                .tool
                .as_ref()
                .is_some_and(|it| it.1.is_empty())
                && world.step(deadline)
            {}
            events = world.cluster.tool.take().map(|it| it.1).unwrap_or_default();
        }
    }
}

/// Calls `HostBuilder::recover` on a machine.
pub(crate) fn recover(
    world: &mut World<'_>,
    at: usize,
    lost: BTreeSet<String>,
) -> Result<Vec<RecoveredGroup>, OpenError> {
    world.cluster.machines[at].has_recovered = true;
    let (settings, files, machine) = world.cluster.start_arguments(at);
    let groups = wrapped!(machine, it => host_engine::recover(settings, files, (lost, it), &mut Tool(world, at)))?;
    Ok(either!(groups, it => it))
}

/// Calls `HostBuilder::restore` on a machine, and lets the host run.
pub(crate) fn restore(world: &mut World<'_>, at: usize, backup: Vec<u8>) -> Result<(), OpenError> {
    let ((settings, files, machine), backup) =
        (world.cluster.start_arguments(at), backup_reader(backup));
    let started = wrapped!(machine, it => host_engine::restore(settings, files, (backup, it), &mut Tool(world, at)))?;
    world.cluster.launch(at, started);
    Ok(())
}

/// Calls the first part of `HostBuilder::cluster_restore` on a machine, and lets the host run.
fn restore_cluster(world: &mut World<'_>, at: usize, archive: &Archive) -> Result<(), BackupError> {
    let (settings, files, machine) = world.cluster.start_arguments(at);
    let started = wrapped!(machine, it => host_engine::restore_cluster(settings, files, (archive, it), &mut Tool(world, at)))?;
    world.cluster.launch(at, started);
    Ok(())
}

pub(super) fn run(world: &mut World<'_>, at: usize, task: OfflineTask) {
    match task {
        OfflineTask::Recover(lost) => {
            let names = lost.iter().copied().map(name).collect();
            world.clients.forget_keys();
            world.check(|checks, view| checks.process(view, Record::Recovering(lost, None)));
            let result = recover(world, at, names);
            world.operate(|operator, console| operator.recovery_returned(console, result));
        }
        OfflineTask::RestoreCluster(file) => {
            while let Err(error) = restore_cluster(world, at, file.archive()) {
                assert!(
                    has_outside_cause(&error.to_string()),
                    "a backup cannot be restored: {error}"
                );
            }
        }
        OfflineTask::RepeatRestore(file) => match restore_cluster(world, at, file.archive()) {
            Ok(()) => {}
            Err(BackupError::Open(error)) => {
                world.operate(|_, console| Operator::cannot_open(console, at, error))
            }
            Err(error) => panic!("a restore cannot be repeated: {error}"),
        },
        // The disk of a simulated state machine is sometimes full.
        OfflineTask::Restore(backup) => {
            while let Err(error) = restore(world, at, backup.clone()) {
                // An earlier attempt has failed after it had stored the backup.
                if matches!(error, OpenError::NotEmpty(_)) {
                    return world.operate(|_, console| console.put_into_service(at));
                }
                assert!(
                    has_outside_cause(&error.to_string()),
                    "a backup cannot be restored: {error}"
                );
            }
        }
    }
}
