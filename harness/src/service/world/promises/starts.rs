//! The promises about the start of a host, and about wrong settings and directories.

use std::collections::BTreeMap;
use std::convert::identity;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use almadia_host::host_engine::formation::{ClusterId, Member, Plan, ReplicaId};
use almadia_host::{OpenError, Problem, State, host_engine};

use super::FOREVER;
use crate::service::network::SECOND;
use crate::service::world::disasters::reader;
use crate::service::world::process::Tool;
use crate::service::world::{FIRST, World, name};

impl<const DISK: bool> World<'_, DISK> {
    pub(super) fn error_of_start(&mut self, at: usize) -> Option<OpenError> {
        let (settings, machine) = (self.settings(at), self.state_machine(at, FIRST));
        host_engine::open(settings, self.files(at), machine, self.clock(at)).err()
    }

    fn wait_for_reason(&mut self, words: &str) {
        let failure = format!("no host says \"{words}\"");
        self.wait_until(&failure, 5 * SECOND, |world| {
            let mut states = (0..3).filter_map(|at| Some(world.handle(at, FIRST)?.status().state));
            states.any(|it| matches!(it, State::Waiting(reason) if reason.contains(words)))
        });
    }

    pub(super) fn wrong_settings_form_no_cluster(&mut self) {
        self.climate.has_names = true;
        self.machines[0].expired_until = FOREVER;
        self.machines[2].adjust = |it| it.name("a");
        self.wait_for_reason("the certificate has expired");
        self.machines[0].expired_until = 0;
        self.wait_for_reason("several hosts are named a");
        (0..3).for_each(|at| self.end_process(at, false));
        self.machines[1].adjust = |it| it.cluster(["a.invalid:7000", "b.invalid:7000"]);
        self.wait_for_reason("a different list");
        for at in 0..3 {
            self.end_process(at, false);
            self.machines[at].adjust = identity;
        }
    }

    /// A host without a list forms a cluster alone. It can change its name, and gets a second member without any list.
    pub(super) fn a_single_host_grows(&mut self) {
        self.machines[0].adjust = |it| it.cluster::<String>([]).name("z");
        self.wait_until("a single host has no leader", 5 * SECOND, |it| {
            it.leader().is_some()
        });
        self.write(0, FIRST, 0);
        self.pass(SECOND);
        self.end_process(0, false);
        self.machines[0].adjust = |it| it.cluster(["a.invalid:7000", "b.invalid:7000"]).name("z");
        let error = self.error_of_start(0);
        assert!(
            matches!(error, Some(OpenError::Alone(_))),
            "a single host ignores a new list"
        );
        self.machines[0].adjust = |it| it.cluster::<String>([]);
        self.calm();

        self.machines[1].adjust = |it| it.cluster::<String>([]);
        self.begin_change(Some(1), None);
        self.pass(SECOND);
        let host = self.handle(0, FIRST).cloned().expect("the host runs");
        host.call_host(self.address(1));
        self.calm();
        self.end_process(0, false);
        (self.machines[0].adjust, self.machines[0].may_form) = (identity, false);
        assert!(
            self.error_of_start(0).is_none(),
            "a host that has grown refuses a list"
        );
    }

    pub(super) fn hosts_with_a_state_found_a_cluster(&mut self) {
        let member = |at| Member {
            name: name(at),
            address: self.address(at),
        };
        let members = (0..3).map(|at| (ReplicaId(at as u64 + 1), member(at)));
        let plan = Plan {
            cluster: ClusterId(7),
            members: members.collect(),
        };
        for (at, replica) in [(0, 4), (0, 1), (1, 2), (2, 3), (2, 3)] {
            self.end_process(at, false);
            let started = loop {
                let first = (
                    plan.clone(),
                    ReplicaId(replica),
                    self.state_machine(at, FIRST),
                );
                match host_engine::found(self.settings(at), self.files(at), first, self.clock(at)) {
                    // The disk of the state machine is sometimes full.
                    Err(OpenError::State(_)) if DISK => {}
                    started => break started.ok(),
                }
            };
            assert_eq!(
                started.is_some(),
                replica != 4,
                "only a member can found a cluster"
            );
            started.into_iter().for_each(|it| self.launch(at, it));
        }
        self.write(0, FIRST, 0);
        self.calm();
        for (replica, cluster) in [(1, Some(7)), (2, None)] {
            let (listed, known) = (
                [self.address(1)],
                BTreeMap::from([(replica, self.address(0))]),
            );
            let found = host_engine::find_cluster(&listed, &known, &mut Tool(self, 3));
            assert_eq!(found.ok(), Some(cluster));
        }
    }

    /// A cluster of one host takes the address of a member.
    pub(super) fn another_cluster_is_reported(&mut self) {
        self.calm();
        self.stop_for_long(2);
        // This host asks to be admitted.
        self.start(3);
        self.pass(SECOND);
        let (disk, directory) = (
            std::mem::take(&mut self.machines[2].disk),
            self.next_number(),
        );
        let directory = std::mem::replace(&mut self.machines[2].directory, directory);
        self.machines[2].adjust = |it| it.cluster::<String>([]);
        // The operator would complain about the second cluster.
        self.next_look = FOREVER;
        self.start(2);
        self.wait_until("another cluster is not reported", 10 * SECOND, |world| {
            (0..2).any(|at| world.has_problem(at, |it| matches!(it, Problem::Refused { .. })))
        });
        self.wait_until("a new host misses another cluster", 10 * SECOND, |world| {
            world.has_problem(3, |it| matches!(it, Problem::OtherCluster { .. }))
        });
        self.retire(3);
        self.end_process(2, false);
        let machine = &mut self.machines[2];
        (machine.disk, machine.directory, machine.adjust) = (disk, directory, identity);
        self.next_look = self.now;
    }

    fn error_of_recovery(&mut self, lost: &[&str]) -> Option<OpenError> {
        let lost = lost.iter().map(|&it| it.to_owned()).collect();
        let (settings, first) = (self.settings(0), (lost, self.state_machine(0, FIRST)));
        host_engine::recover(settings, self.files(0), first, &mut Tool(self, 0)).err()
    }

    pub(super) fn a_living_cluster_is_not_recovered(&mut self) {
        self.calm();
        self.stop_for_long(0);
        let (settings, first) = (
            self.settings(0),
            (reader(Vec::new()), self.state_machine(0, FIRST)),
        );
        let error = host_engine::restore(settings, self.files(0), first, &mut Tool(self, 0)).err();
        assert!(
            matches!(error, Some(OpenError::NotEmpty(_))),
            "a backup replaces a directory"
        );
        let error = self.error_of_recovery(&["b", "z"]);
        assert!(
            matches!(error, Some(OpenError::UnknownMember(_))),
            "{error:?}"
        );
        let error = self.error_of_recovery(&["b", "c"]);
        assert!(
            matches!(error, Some(OpenError::StillRuns(_))),
            "running hosts count as lost"
        );
        self.stop_for_long(2);
        self.pass(5 * SECOND);
        let error = self.error_of_recovery(&[]);
        assert!(
            matches!(error, Some(OpenError::DoesNotAnswer(_))),
            "a silent host counts as lost"
        );
        let error = self.error_of_recovery(&["c"]);
        assert!(
            matches!(error, Some(OpenError::StillRuns(_))),
            "a majority is recovered"
        );
    }

    /// One of the two remaining hosts has later entries, but cannot read them.
    pub(super) fn a_recovery_needs_the_logs_of_all_remaining_hosts(&mut self) {
        self.calm();
        self.stop_for_long(0);
        self.write(1, FIRST, 0);
        self.wait_until("a write does not end", 10 * SECOND, |it| {
            !it.is_calling("write")
        });
        (2..4).for_each(|at| self.stop_for_long(at));
        self.pass(5 * SECOND);
        self.machines[1].broken_until = FOREVER;
        self.machines[1].breakdown.reads.store(true, Relaxed);
        let error = self.error_of_recovery(&["c", "d"]);
        assert!(
            matches!(error, Some(OpenError::DoesNotAnswer(_))),
            "a recovery loses entries: {error:?}"
        );
    }

    /// The connections need more ticks than Raft has.
    pub(super) fn long_timeouts_work(&mut self) {
        for machine in &mut self.machines {
            machine.adjust = |it| {
                let timeout = Duration::from_secs(8);
                it.election_timeout(timeout).replace_after(timeout)
            };
        }
        let leader = self.calm();
        let term = self.status(leader, FIRST).term;
        for direction in self.network.directions_to(leader) {
            self.network.stall(direction, u64::MAX);
        }
        self.write(leader, FIRST, 0);
        self.wait_until("dead connections stay", 6 * SECOND, |it| {
            !it.is_calling("write")
        });
        assert_eq!(self.status(leader, FIRST).term, term);
    }
}
