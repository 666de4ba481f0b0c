//! The commands in etcd/raft's scripts about membership changes.
//!
//! Owns the commands `simple`, `enter-joint` and `leave-joint`, their output, and the error texts.
//! The core decides which changes are allowed.
//!
//! The input of a command lists changes, separated by one space. `v1` makes node 1 a voter, `l1`
//! makes it a learner, and `r1` removes it. `u1` stands for a change of application data, which has
//! no effect on Raft.

use std::collections::BTreeMap;
use std::fmt;

use almadia::{LogIndex, MemberChange, Membership, MembershipError, NodeId};

use super::Commands;
use super::parse::{BadDirective, Directive, number};

/// The commands `simple`, `enter-joint` and `leave-joint`, with the membership that they change.
/// The membership is empty at first.
///
/// The output shows the next index of each member. A new member begins with the last log index, but
/// at least with 1. There is no real log. Instead, each command counts as one log entry, even if it
/// is rejected. So the last log index is the number of earlier commands.
#[derive(Clone, Debug, Default)]
pub struct ConfChangeCommands {
    membership: Membership,
    /// The index of the next log entry that a leader would send to each member.
    next_indexes: BTreeMap<NodeId, LogIndex>,
    last_index: LogIndex,
}

impl ConfChangeCommands {
    /// Returns the current membership.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Executes a command and returns its output. A rejected command changes neither the membership
    /// nor the next indexes. The caller increases `last_index` after every command.
    fn change(&mut self, directive: &Directive) -> Result<String, BadDirective> {
        let words = match read_changes(&directive.input) {
            Ok(words) => words,
            Err(complaint) => return Ok(complaint),
        };
        let changes: Vec<MemberChange> = words.iter().copied().flatten().collect();
        let before = &self.membership;
        let changed = match directive.command.as_str() {
            "simple" => before.changed_in_one_step(&changes),
            "enter-joint" => before.entered_joint(&changes, read_auto_leave(directive)?),
            "leave-joint" if !words.is_empty() => {
                return Ok("this command takes no input".to_owned());
            }
            "leave-joint" => before.left_joint(),
            _ => return Ok("unknown command".to_owned()),
        };
        match changed {
            Ok(membership) => {
                self.adopt(membership, &changes);
                Ok(self.to_string())
            }
            Err(error) => Ok(self.refusal(error, &directive.command)),
        }
    }

    /// Converts an error of the core to the error message of etcd/raft.
    fn refusal(&self, error: MembershipError, command: &str) -> String {
        match error {
            MembershipError::AlreadyJoint if command == "simple" => {
                "can't apply simple config change in joint config".to_owned()
            }
            MembershipError::AlreadyJoint => "config is already joint".to_owned(),
            MembershipError::NoVoters if command == "enter-joint" && self.membership.is_empty() => {
                "can't make a zero-voter config joint".to_owned()
            }
            MembershipError::NoVoters => "removed all voters".to_owned(),
            MembershipError::NotJoint => "can't leave a non-joint config".to_owned(),
            MembershipError::NeedsJoint => {
                "more than one voter changed without entering joint config".to_owned()
            }
            // No command can cause these errors, so etcd/raft has no text for them.
            MembershipError::Conflict(_)
            | MembershipError::NotOutgoing(_)
            | MembershipError::NothingToLeave
            | _ => error.to_string(),
        }
    }

    /// Replaces the membership, and updates the next indexes. `changes` contains the changes that
    /// led to the new membership, in order.
    fn adopt(&mut self, membership: Membership, changes: &[MemberChange]) {
        let next_index = self.last_index.max(LogIndex(1));
        for &change in changes {
            match change {
                MemberChange::AddVoter(id) | MemberChange::AddLearner(id) => {
                    self.next_indexes.entry(id).or_insert(next_index);
                }
                MemberChange::Nothing => {}
                // An outgoing voter stays a member until the joint configuration is left.
                MemberChange::Remove(id) if membership.outgoing().contains(&id) => {}
                // A later change in the list can add the node again. It is then a new member with a
                // new next index.
                MemberChange::Remove(id) => {
                    self.next_indexes.remove(&id);
                }
            }
        }
        self.next_indexes.retain(|&id, _| membership.contains(id));
        self.membership = membership;
    }
}

impl Commands for ConfChangeCommands {
    fn execute(&mut self, directive: &Directive) -> Result<String, BadDirective> {
        let output = self.change(directive);
        self.last_index = self.last_index.next();
        output
    }
}

/// Shows the membership, and one line with the progress of each member. The match index is always
/// 0, because the scripts send no messages.
impl fmt::Display for ConfChangeCommands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", describe(&self.membership))?;
        for (&id, next_index) in &self.next_indexes {
            let is_learner = self.membership.learners().contains(&id);
            let learner = if is_learner { " learner" } else { "" };
            writeln!(f, "{id}: StateProbe match=0 next={next_index}{learner}")?;
        }
        Ok(())
    }
}

fn describe(membership: &Membership) -> String {
    let mut text = format!("voters={}", listed(membership.incoming()));
    if membership.is_joint() {
        text += &format!("&&{}", listed(membership.outgoing()));
    }
    if !membership.learners().is_empty() {
        text += &format!(" learners={}", listed(membership.learners()));
    }
    if !membership.learners_next().is_empty() {
        text += &format!(" learners_next={}", listed(membership.learners_next()));
    }
    if membership.auto_leave() {
        text += " autoleave";
    }
    text
}

fn listed(ids: &[NodeId]) -> String {
    let ids: Vec<String> = ids.iter().map(|id| format!("{:x}", id.get())).collect();
    format!("({})", ids.join(" "))
}

fn read_auto_leave(directive: &Directive) -> Result<bool, BadDirective> {
    match directive.argument("autoleave") {
        Some(argument) => argument.boolean(),
        None if directive.arguments.is_empty() => Ok(false),
        None => Err(BadDirective::MissingArgument("autoleave")),
    }
}

/// Parses the input of a command. Changes without an effect become `None`: changes of application
/// data, and changes of node 0. If the input is invalid, returns the error message that the command
/// must show.
pub(super) fn read_changes(input: &str) -> Result<Vec<Option<MemberChange>>, String> {
    if input.is_empty() {
        return Ok(Vec::new());
    }
    input.split(' ').map(read_change).collect()
}

fn read_change(word: &str) -> Result<Option<MemberChange>, String> {
    if word.len() < 2 {
        return Err(format!("unknown token {word}"));
    }
    let make = match word.as_bytes()[0] {
        b'v' => Some(MemberChange::AddVoter as fn(NodeId) -> MemberChange),
        b'l' => Some(MemberChange::AddLearner as fn(NodeId) -> MemberChange),
        b'r' => Some(MemberChange::Remove as fn(NodeId) -> MemberChange),
        b'u' => None,
        _ => return Err(format!("unknown input: {word}")),
    };
    let digits = &word[1..];
    let id = number(digits)
        .map_err(|error| format!("strconv.ParseUint: parsing {digits:?}: {error}"))?;
    Ok(make.zip(NodeId::new(id)).map(|(make, id)| make(id)))
}
