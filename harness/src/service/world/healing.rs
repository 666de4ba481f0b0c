//! The checks that limits hold, and that everything heals when the faults end.

use std::collections::BTreeMap;

use almadia_host::host_engine::Evidence;
use almadia_host::log::Files;
use almadia_host::{Problem, Status};

use super::{FIRST, Handle, World, name};
use crate::service::history::ADVICE;
use crate::service::network::{SECOND, Time};
use crate::service::observed::Observed;

/// The time within which everything has to heal.
const HEALING_TIME: Time = 120 * SECOND;

impl<const DISK: bool> World<'_, DISK> {
    /// Lets time pass until the condition holds.
    pub(super) fn wait_until(
        &mut self,
        failure: &str,
        limit: Time,
        condition: impl Fn(&Self) -> bool,
    ) {
        let limit = self.now + limit;
        while !condition(self) {
            assert!(self.now < limit, "{failure}\n{}", self.describe());
            self.pass(SECOND / 10);
        }
    }

    /// Ends the faults, and waits until everything has healed. Sends no further writes, and restarts no running host.
    pub(super) fn heal(&mut self) {
        self.end_faults();
        let limit = self.now + HEALING_TIME;
        while let Some(illness) = self.illness() {
            assert!(
                self.now < limit,
                "the cluster does not heal: {illness}{}\n{}",
                self.machine_problem()
                    .map(|it| format!(", and {it}"))
                    .unwrap_or_default(),
                self.describe()
            );
            self.pass(SECOND / 4);
        }
        self.check_history();
        for group in self.group_ids() {
            self.check_states(group);
        }
        for (group, number) in std::mem::take(&mut self.refused) {
            assert!(
                !self.history.lock().group(group).contains(number),
                "a write that was refused was applied"
            );
        }
    }

    /// Checks that all members of a healed cluster have equal states.
    fn check_states(&mut self, group: u64) {
        let handles: BTreeMap<_, _> = self
            .members
            .iter()
            .filter_map(|&at| Some((at, self.handle(at, group)?.clone())))
            .collect();
        let Some((&first, own)) = handles.first_key_value() else {
            return;
        };
        let can_save = own.read_stale(|it| it.content().map(drop).map_err(|it| it.to_string()));
        assert_eq!(
            can_save,
            Ok(Ok(())),
            "the state machine must be able to create a snapshot"
        );
        for other in handles.values().skip(1) {
            let compare = |own: &Observed<DISK>, other: &Observed<DISK>| {
                let typed = self
                    .program(first)
                    .and_then(|it| it.are_equal(own.state(), other.state()));
                typed.unwrap_or_else(|| {
                    let [own, other] = [own, other].map(|it| it.content().unwrap_or_default());
                    self.history.lock().is_same(Evidence::States, &own, &other)
                })
            };
            assert!(
                own.read_stale(|own| other.read_stale(|other| compare(own, other))) == Ok(Ok(true)),
                "two hosts have applied the same commands, but their snapshots differ. {ADVICE}{}",
                self.history.lock().last_commands(group, u64::MAX)
            );
        }
    }

    /// Returns a fault of the state machine that a host reports. It is the likely cause of everything else.
    fn machine_problem(&self) -> Option<Problem> {
        let mut problems = (0..self.machines.len())
            .filter_map(|at| self.handle(at, FIRST))
            .flat_map(|it| it.status().problems);
        problems.find(|it| matches!(it, Problem::Machine { .. } | Problem::Timer { .. }))
    }

    /// Returns something that has not healed yet.
    pub(super) fn illness(&self) -> Option<String> {
        let waiting = (0..self.machines.len())
            .filter_map(|at| Some((at, self.machines[at].running.as_ref()?.calls.first()?.what)));
        if let Some((at, (call, group))) = waiting.min() {
            return Some(format!(
                "a call never returns: {call} in group {group} on {}",
                name(at)
            ));
        }
        let Some(statuses) = self.statuses().filter(|it| self.are_members_complete(it)) else {
            return Some("the members are not complete".to_owned());
        };
        statuses.iter().find_map(|(at, group, status)| {
            let illness = self.illness_of_group(*at, *group, status);
            let illness = illness.or_else(|| self.illness_of_service(*at, *group, status));
            let illness =
                illness.or_else(|| (*group == FIRST).then(|| self.illness_of_host(*at, status))?);
            illness.map(|it| format!("{it}: group {group} on {}", name(*at)))
        })
    }

    fn illness_of_group(&self, at: usize, group: u64, status: &Status) -> Option<String> {
        let count = self
            .handle(at, group)
            .and_then(|it| it.read_stale(|it| it.count).ok());
        let has_all = count == Some(self.history.lock().group(group).len())
            && status.last_applied == status.last_entry;
        (!has_all).then(|| "a replica does not catch up".to_owned())
    }

    fn illness_of_host(&self, at: usize, status: &Status) -> Option<String> {
        let names = Files::names(&self.machines[at].disk).expect("reads do not fail");
        let is_left = |file: &&String| {
            file.ends_with(".kept")
                || self
                    .deleted
                    .iter()
                    .any(|id| file.starts_with(&format!("{id:016x}-")))
        };
        // Hosts forget the problems of connections only after some time.
        let is_current = |it: &&Problem| {
            !matches!(
                it,
                Problem::Transfer { .. }
                    | Problem::Tls { .. }
                    | Problem::Dns { .. }
                    | Problem::Refused { .. }
            )
        };
        let groups = self
            .handle(at, FIRST)
            .map(Handle::groups)
            .unwrap_or_default();
        if self.log_bytes(at) > status.max_log_bytes {
            Some("a log stays above its limit".to_owned())
        } else if let Some(file) = names.iter().find(is_left) {
            Some(format!("the file {file} stays"))
        } else if let Some(problem) = status.problems.iter().find(is_current) {
            Some(format!("a problem stays: {problem}"))
        } else if !groups.iter().eq(self.groups.keys()) {
            Some(format!("the host lists the groups {groups:?}"))
        } else {
            status
                .pending_changes
                .first()
                .map(|it| format!("a change stays: {it:?}"))
        }
    }

    /// Returns the size of the files of the shared log.
    pub(super) fn log_bytes(&self, at: usize) -> u64 {
        let disk = &self.machines[at].disk;
        let names = Files::names(disk)
            .expect("reads do not fail")
            .into_iter()
            .filter(|it| it.ends_with(".log"));
        names
            .map(|it| {
                disk.open(it)
                    .and_then(|it| it.size_bytes())
                    .expect("reads do not fail")
            })
            .sum()
    }

    /// Checks that a log is below twice its limit plus one command.
    pub(super) fn check_log_size(&mut self, at: usize) {
        let (bytes, machine) = (self.log_bytes(at), &mut self.machines[at]);
        // A disk that refuses new files also keeps the host from removing old ones.
        let has_worked = machine.full_until == 0 && machine.fails_until == 0;
        let Some(running) = &mut machine.running else {
            return;
        };
        let limit = running.first.status().max_log_bytes;
        if self.climate.is_upgraded && has_worked && limit > 0 {
            let allowed =
                (2 * limit + self.largest_command).max(running.first_log_bytes + limit / 2);
            assert!(
                bytes <= allowed,
                "the log of {} has {bytes} bytes, with a limit of {limit}",
                name(at)
            );
        }
        assert!(
            self.climate.is_upgraded
                || self.totals.upgrades > 0
                || machine.disk.open("groups").is_err(),
            "a position has a format that the others do not know"
        );
        if !running.has_kept_files
            && Files::names(&machine.disk).is_ok_and(|it| it.iter().any(|it| it.ends_with(".kept")))
        {
            assert!(
                self.climate.is_upgraded || self.totals.upgrades > 0,
                "a host uses a format that the others do not know"
            );
            running.has_kept_files = true;
            self.totals.kept_files += 1;
        }
    }

    /// Describes all hosts for the report of a failed run.
    pub(super) fn describe(&self) -> String {
        let mut lines = Vec::new();
        for (at, group) in (0..self.machines.len()).flat_map(|at| {
            self.group_ids()
                .into_iter()
                .chain(self.deleted.clone())
                .map(move |it| (at, it))
        }) {
            let Some(it) = self.handle(at, group).map(Handle::status) else {
                continue;
            };
            let replicas = it.replicas.iter().map(|(id, it)| {
                format!(
                    "{} {id} voter {} at {:?}",
                    it.name, it.is_voter, it.last_entry
                )
            });
            lines.push(format!(
                "{} group {group}: {}, term {}, leader {:?} {:?}, {} entries to {}, committed {}, applied {}, replicas {:?}",
                name(at),
                it.state,
                it.term,
                it.leader,
                it.no_leader,
                it.log_entries,
                it.last_entry,
                it.committed,
                it.last_applied,
                replicas.collect::<Vec<_>>(),
            ));
            if group == FIRST {
                let disk = &self.machines[at].disk;
                lines.push(format!(
                    "  wanted {:?}, {:?}, {:?}, {:?}, {disk:?}",
                    it.wanted_members, it.pending_changes, it.problems, it.transfers
                ));
            }
        }
        lines.extend(self.describe_placement());
        lines.join("\n")
    }
}
