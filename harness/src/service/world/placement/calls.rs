//! The calls of clients and of the operator to placed groups, and the checks of their results.

use almadia_host::host_engine::encode_call;
use almadia_host::{Placed, PlacementError, Policy, WriteError};

use super::workshop::{COPY, PLAIN, TYPED};
use crate::service::ledger::{Declared, Ledger};
use crate::service::observed::{Observed, encode};
use crate::service::world::clients::Outcome;
use crate::service::world::disasters::reader;
use crate::service::world::{World, name};

pub(super) type Group<const DISK: bool> = Placed<Observed<DISK>>;

/// Further groups are not created.
const MAX_GROUPS: usize = 5;

#[derive(Clone)]
pub(super) struct Known {
    pub(super) name: String,
    pub(super) kind: &'static str,
}

/// A split that was requested, with the numbers of its two commands.
pub(super) struct SplitCall {
    pub(super) parent: u64,
    pub(super) name: String,
    pub(super) numbers: [u64; 2],
}

impl<const DISK: bool> World<'_, DISK> {
    fn any_placed(&mut self) -> Option<u64> {
        self.placing
            .known
            .keys()
            .nth(self.dice.position(self.placing.known.len()))
            .copied()
    }

    fn any_policy(&mut self) -> Policy {
        let (least, most) = self.placing.replicas;
        let (policy, at) = (
            Policy::replicas(least + self.dice.position(1 + most - least)),
            self.dice.position(3),
        );
        if self.dice.chance(200) {
            policy.leader_zone(self.placing.zone(at))
        } else {
            policy
        }
    }

    /// Returns a command for a group, and its number.
    fn placed_command(&mut self, kind: &str, padding: u64) -> (u64, Vec<u8>) {
        let command = match kind {
            TYPED => {
                let command = Ledger::<Declared>::command(&Ledger::default(), &mut self.dice);
                encode_call::<Ledger<Declared>>(&command, None)
                    .expect("the command is valid")
                    .into()
            }
            _ => (self.service.command)(&mut self.dice),
        };
        let number = self.next_number();
        let command = encode(number, &command, padding as usize);
        self.largest_command = self.largest_command.max(command.len() as u64);
        (number, command)
    }

    /// Returns the value of a call. Accepts only the errors that faults and other calls can cause.
    fn accept<T>(
        &mut self,
        what: &str,
        group: &str,
        result: Result<T, PlacementError>,
    ) -> Option<T> {
        let error = match result {
            Ok(value) => return Some(value),
            Err(error) => error,
        };
        self.note(format_args!("`{what}` of {group} returns {error:?}"));
        // The disk of a simulated state machine also fails by itself from time to time.
        let has_broken = self.machines.iter().any(|it| it.works_from() > 0);
        let is_possible = match (&error, what) {
            (PlacementError::NoSuchGroup(_), _) => self.placing.doomed.contains(group),
            (PlacementError::Machine(_), "backup") => {
                has_broken || DISK || self.placing.doomed.contains(group)
            }
            (PlacementError::Backup(_), "restore") => has_broken || DISK,
            (PlacementError::Stopped, _)
            | (PlacementError::SplitAborted, "split")
            | (PlacementError::Superseded, "move")
            | (PlacementError::Member(..), "move" | "restore")
            | (PlacementError::Group(..), "delete" | "adopt")
            | (PlacementError::Exists(_), "adopt")
            | (
                PlacementError::Replicas { .. } | PlacementError::UnknownZone(_),
                "create" | "restore" | "adopt" | "policy",
            ) => true,
            _ => false,
        };
        assert!(
            is_possible,
            "`{what}` of {group} has failed without a cause: {error}"
        );
        None
    }

    /// Calls `then` with the handle of a group on a machine, as soon as there is one.
    fn with_group(
        &mut self,
        at: usize,
        id: u64,
        what: &'static str,
        then: impl FnOnce(&mut World<'_, DISK>, Group<DISK>) + 'static,
    ) {
        if let Some(group) = self.machines[at]
            .running
            .as_ref()
            .and_then(|it| it.placed.get(&id))
            .cloned()
        {
            return then(self, group);
        }
        let name = self.placing.known[&id].name.clone();
        self.ask(
            at,
            what,
            |it| async move { (it.group(&name).await, name) },
            move |world, (result, name)| {
                if let Some((group, running)) = world
                    .accept("find", &name, result)
                    .zip(world.machines[at].running.as_mut())
                {
                    assert_eq!(Group::id(&group), id, "a name leads to another group");
                    running.placed.insert(id, group.clone());
                    then(world, group);
                }
            },
        );
    }

    pub(super) fn call_placed(&mut self) {
        let at = self
            .members
            .iter()
            .nth(self.dice.position(self.members.len()))
            .copied();
        let Some((at, id)) = at.zip(self.any_placed()) else {
            return;
        };
        let usual = self.climate.max_log_bytes.unwrap_or(256 << 10) / 16;
        match self.dice.below(40) {
            0 => self.write_placed(at, id, 12 * usual),
            1 => (0..12).for_each(|_| self.write_placed(at, id, usual)),
            2 => self.give_up(at),
            3..16 => self.query_placed(at, id),
            kind => {
                let padding = self.dice.below(usual);
                self.write_placed(at, id, padding);
                if kind < 20 {
                    self.query_placed(at, id);
                }
            }
        }
    }

    pub(super) fn write_placed(&mut self, at: usize, id: u64, padding: u64) {
        let (number, command) = self.placed_command(self.placing.known[&id].kind, padding);
        self.with_group(at, id, "write", move |world, group| {
            let (seen, name) = (world.history.lock().group(id).seen, group.name().to_owned());
            world.ask(
                at,
                "write",
                |_| async move { group.write(command).await },
                move |world, result| match result {
                    Err(WriteError::GroupDeleted) if world.placing.doomed.contains(&name) => {}
                    Err(WriteError::DiskHasFilled)
                        if world
                            .machines
                            .iter()
                            .any(|it| it.full_until + it.fails_until > 0) => {}
                    result => world.returned(
                        at,
                        Outcome::Write {
                            group: id,
                            number,
                            seen,
                            result,
                        },
                    ),
                },
            );
        });
    }

    pub(super) fn query_placed(&mut self, at: usize, id: u64) {
        self.with_group(at, id, "read", move |world, group| {
            let (seen, name) = (world.history.lock().group(id).seen, group.name().to_owned());
            world.ask(
                at,
                "read",
                |_| async move {
                    if at == 1 {
                        group.query_confirmed(()).await
                    } else {
                        group.query(()).await
                    }
                },
                move |world, result| {
                    if let Some(count) = world.accept("query", &name, result) {
                        world.returned(
                            at,
                            Outcome::Read {
                                group: id,
                                seen,
                                result: Ok(count),
                            },
                        );
                    }
                },
            );
        });
    }

    fn remember(&mut self, group: &Group<DISK>, kind: &'static str) {
        self.note(format_args!("{group:?} exists, and is {kind}"));
        self.placing.known.insert(
            group.id(),
            Known {
                name: group.name().to_owned(),
                kind,
            },
        );
    }

    pub(super) fn create_something(&mut self, at: usize) {
        let (kind, policy) = (
            if !DISK && self.dice.chance(150) {
                TYPED
            } else {
                PLAIN
            },
            self.any_policy(),
        );
        self.create_placed(at, kind, policy);
    }

    pub(super) fn create_placed(&mut self, at: usize, kind: &'static str, policy: Policy) {
        let name = format!("group {}", self.next_number());
        self.ask(
            at,
            "create",
            |it| async move { (it.create(kind, &name, policy).await, name) },
            move |world, (result, name)| {
                if let Some(group) = world.accept("create", &name, result) {
                    world.remember(&group, kind);
                    world.totals.groups_created += 1;
                }
            },
        );
    }

    pub(super) fn manage_placed(&mut self) {
        let Some(at) = self.any_member() else {
            return;
        };
        let Some(id) = self.any_placed() else {
            return self.create_something(at);
        };
        let may_add = self.placing.known.len() < MAX_GROUPS;
        match self.dice.below(20) {
            0 | 1 if may_add => self.create_something(at),
            2..5 if may_add => self.split_placed(at, id),
            5 if may_add => self.copy_placed(at, id),
            6 => self.delete_placed(at, id),
            7..10 => {
                let policy = self.any_policy();
                self.change_policy(at, id, policy);
            }
            10 if self.dice.chance(300) => self.ask(
                at,
                "pause",
                |it| async move { it.pause().await },
                |world, it| world.note(format_args!("`pause` returns {it:?}")),
            ),
            11..15 if !self.groups.is_empty() => self.adopt(at),
            _ => {
                let hosts: Vec<usize> = self.replicas(Some(id)).iter().map(|it| it.0).collect();
                let others: Vec<usize> = self
                    .members
                    .iter()
                    .copied()
                    .filter(|it| !hosts.contains(it))
                    .collect();
                if let [Some(from), Some(to)] =
                    [hosts, others].map(|it| it.get(self.dice.position(it.len())).copied())
                {
                    self.move_placed(at, id, from, to);
                }
            }
        }
    }

    /// Writes a call of the operator into the events, and returns the name of its group.
    fn announce(&mut self, at: usize, id: u64, what: impl std::fmt::Display) -> String {
        let group = self.placing.known[&id].name.clone();
        self.note(format_args!("{} asks for {group}: {what}", name(at)));
        group
    }

    pub(super) fn move_placed(&mut self, at: usize, id: u64, from: usize, to: usize) {
        let group = self.announce(
            at,
            id,
            format_args!("a move from {} to {}", name(from), name(to)),
        );
        self.ask(
            at,
            "move",
            |it| async move { (it.move_replica(&group, &name(from), &name(to)).await, group) },
            |world, (result, group)| {
                world.totals.manual_moves +=
                    u64::from(world.accept("move", &group, result).is_some());
            },
        );
    }

    pub(super) fn change_policy(&mut self, at: usize, id: u64, policy: Policy) {
        let group = self.announce(at, id, format_args!("{policy:?}"));
        self.ask(
            at,
            "policy",
            |it| async move { (it.set_policy(&group, policy).await, group) },
            |world, (result, group)| {
                world.totals.policies_changed +=
                    u64::from(world.accept("policy", &group, result).is_some());
            },
        );
    }

    pub(super) fn delete_placed(&mut self, at: usize, id: u64) {
        let group = self.announce(at, id, "its deletion");
        self.placing.doomed.insert(group.clone());
        self.ask(
            at,
            "delete placed",
            |it| async move { (it.delete(&group).await, group) },
            move |world, (result, group)| {
                if world.accept("delete", &group, result).is_some() {
                    world.placing.known.remove(&id);
                    world.placing.deleted.insert(group);
                    world.totals.groups_deleted += 1;
                }
            },
        );
    }

    pub(super) fn split_placed(&mut self, at: usize, id: u64) {
        let (kind, child) = (
            self.placing.known[&id].kind,
            format!("{COPY} {}", self.next_number()),
        );
        let (parent, [own, new]) = (
            self.announce(at, id, format_args!("a split into {child}")),
            [(); 2].map(|()| self.placed_command(kind, 0)),
        );
        self.placing.splits.push(SplitCall {
            parent: id,
            name: child.clone(),
            numbers: [own.0, new.0],
        });
        self.with_group(at, id, "split", move |world, group| {
            world.ask(
                at,
                "split",
                |_| async move { group.split(&child, own.1, new.1).await },
                move |world, result| {
                    world.totals.splits_aborted +=
                        u64::from(matches!(result, Err(PlacementError::SplitAborted)));
                    if let Some(child) = world.accept("split", &parent, result) {
                        let mut facts = world.history.lock();
                        let seen = 1 + facts
                            .group(id)
                            .position(own.0)
                            .expect("a split has returned before its command");
                        [id, child.id()]
                            .into_iter()
                            .for_each(|it| facts.group(it).check_read(seen, 0));
                        drop(facts);
                        world.remember(&child, kind);
                        world.totals.splits += 1;
                    }
                },
            );
        });
    }

    /// Takes a backup, and restores it under another name.
    pub(super) fn copy_placed(&mut self, at: usize, id: u64) {
        let (kind, copy, policy) = (
            self.placing.known[&id].kind,
            format!("{COPY} {}", self.next_number()),
            self.any_policy(),
        );
        let (original, seen) = (
            self.announce(at, id, format_args!("a backup for {copy}")),
            self.history.lock().group(id).seen,
        );
        let restore = move |world: &mut World<'_, DISK>, result| {
            let Some(content): Option<Vec<u8>> = world.accept("backup", &original, result) else {
                return;
            };
            world.totals.backups += 1;
            world.ask(
                at,
                "restore",
                |it| async move {
                    (
                        it.restore_from(kind, &copy, policy, || reader(content.clone()))
                            .await,
                        copy,
                    )
                },
                move |world, (result, copy)| {
                    if let Some(group) = world.accept("restore", &copy, result) {
                        world.remember(&group, kind);
                        assert!(
                            world.history.lock().group(group.id()).inherited >= Some(seen),
                            "a backup lacks writes"
                        );
                        world.totals.groups_restored += 1;
                    }
                },
            );
        };
        self.with_group(at, id, "restore", move |world, group| {
            world.ask(
                at,
                "restore",
                |_| async move { group.backup_content().await },
                restore,
            )
        });
    }

    /// Adopts the further group on all hosts.
    pub(super) fn adopt(&mut self, at: usize) {
        let Some((id, group)) = self
            .groups
            .keys()
            .find_map(|&id| Some((id, self.handle(at, id)?.clone())))
        else {
            return;
        };
        let policy = self.any_policy();
        self.note(format_args!(
            "{} adopts group {id} with {policy:?}",
            name(at)
        ));
        self.placing.adopting = Some(id);
        self.ask(
            at,
            "adopt",
            |it| async move { it.adopt(PLAIN, "adopted", policy, &group).await },
            |world, result| {
                if let Some(group) = world.accept("adopt", "adopted", result) {
                    world.remember(&group, PLAIN);
                    world.totals.adoptions += 1;
                }
            },
        );
    }
}
