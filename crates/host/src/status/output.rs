//! The status as text and as data, with names in place of the ids of replicas.

use std::fmt;

use serde::ser::{Serialize, SerializeStruct, Serializer};

use super::Status;
use crate::escape::Escaped;
use crate::small::sort_by_key;
use crate::status::problem::{Label, Problem};

impl Status {
    /// Returns the name of the member to which a replica belongs, for example that of the
    /// [`leader`](Self::leader).
    #[must_use]
    pub fn name_of(&self, replica: u64) -> Option<&str> {
        let voter = self.members.iter().find(|(_, id)| **id == replica);
        let other = || Some(&self.replicas.get(&replica)?.name);
        voter
            .map(|(name, _)| name)
            .or_else(other)
            .map(String::as_str)
    }

    /// Writes a line for each member, in the order of their names.
    fn write_members(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut replicas = Vec::from_iter(self.replicas.values().filter(|it| !it.name.is_empty()));
        sort_by_key(&mut replicas, |it| &it.name);
        for replica in replicas {
            // `learners` names the members that are meant to have no vote. Any other non-voter is
            // shown as catching up.
            let role = if replica.is_voter {
                ""
            } else if self.learners.contains(&replica.name) {
                ", learner"
            } else {
                ", catches up"
            };
            write!(
                f,
                "\nmember: {} at {}{role}",
                Escaped(&replica.name),
                Escaped(&replica.address)
            )?;
            if !replica.is_reachable {
                f.write_str(", does not answer")?;
            }
        }
        Ok(())
    }
}

#[derive(serde::Serialize)]
struct Explained<'a> {
    #[serde(flatten)]
    problem: &'a Problem,
    text: String,
    remedy: &'static str,
}

#[derive(serde::Serialize)]
struct ShownTransfer<'a> {
    group: u64,
    member: Option<&'a str>,
    is_sending: bool,
    done_bytes: u64,
    size_bytes: u64,
}

impl Serialize for Status {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let explain = |problem| Explained {
            problem,
            text: Problem::to_string(problem),
            remedy: problem.remedy(),
        };
        let transfers = self.transfers.iter().map(|it| ShownTransfer {
            group: it.group,
            member: self.name_of(it.replica),
            is_sending: it.is_sending,
            done_bytes: it.done_bytes,
            size_bytes: it.size_bytes,
        });
        let mut out = serializer.serialize_struct("Status", 30)?;
        out.serialize_field("name", &self.name_of(self.replica))?;
        out.serialize_field("leader", &self.leader.and_then(|it| self.name_of(it)))?;
        out.serialize_field("members", &Vec::from_iter(self.members.keys()))?;
        out.serialize_field("replicas", &Vec::from_iter(self.replicas.values()))?;
        let problems = self.problems.iter().map(explain);
        out.serialize_field("problems", &Vec::from_iter(problems))?;
        out.serialize_field("transfers", &Vec::from_iter(transfers))?;
        // Writes each listed field under its own name.
        macro_rules! fields {
            ($($field:ident)*) => { $(out.serialize_field(stringify!($field), &self.$field)?;)* };
        }
        fields!(state version no_leader is_leader replica cluster term last_applied committed last_entry log_entries);
        fields!(is_idle is_disk_hanging wanted_members learners pending_changes log_bytes max_log_bytes notices);
        fields!(held_version kind_versions compatible_with has_ended_upgrade busiest_groups);
        out.end()
    }
}

impl fmt::Display for Status {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = |replica| self.name_of(replica).filter(|it| !it.is_empty());
        let own = Escaped(name(self.replica).unwrap_or("this host"));
        writeln!(f, "{own}: {}", self.state)?;
        match (self.leader, &self.no_leader) {
            (Some(leader), _) => {
                let leader = Escaped(name(leader).unwrap_or("a host without a name"));
                writeln!(f, "leader: {leader}, in term {}", self.term)
            }
            (None, reason) => writeln!(
                f,
                "no leader: {}",
                Escaped(reason.as_deref().unwrap_or_default())
            ),
        }?;
        let applied = self.last_applied;
        let committed = self.committed;
        write!(f, "entries: {applied} applied, {committed} committed")?;
        if let Some(version) = self.version {
            write!(f, "\nversion: {version}")?;
        }
        for (kind, version) in &self.kind_versions {
            write!(f, "\nversion of the kind {kind:?}: {version}")?;
        }
        if let Some(release) = &self.compatible_with {
            if !self.has_ended_upgrade {
                write!(f, "\ncompatible with: {release}")?;
            }
        }
        if let Some(version) = self.held_version {
            write!(f, "\nheld version: {version}")?;
        }
        self.write_members(f)?;
        for it in &self.busiest_groups {
            write!(
                f,
                "\nbusy: {}, {} calls/s",
                Label(it.group, &it.name),
                it.calls_per_second
            )?;
        }
        for change in &self.pending_changes {
            let kind = if change.is_addition {
                "addition"
            } else {
                "removal"
            };
            let name = Escaped(&change.name);
            let obstacle = &change.obstacle;
            write!(f, "\nthe {kind} of {name} waits: {obstacle}")?;
        }
        self.notices
            .iter()
            .try_for_each(|it| write!(f, "\nnotice: {it}"))?;
        let mut problems = self.problems.iter();
        problems.try_for_each(|it| write!(f, "\nproblem: {it}. {}", it.remedy()))
    }
}
