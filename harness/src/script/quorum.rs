//! The commands in etcd/raft's scripts about majorities: commit indexes and votes.
//!
//! Owns the commands `committed` and `vote`, and their output. Also owns the cross-checks, which
//! compute each result in other ways. The results themselves come from the core, through
//! [`Arithmetic`].
//!
//! The argument `cfg` lists the voters. In a joint configuration, it lists the voters of the first
//! half, and `cfgj` lists those of the second half. With `cfgj=zero`, the second half is empty. The
//! arguments `idx` and `votes` contain one value for each voter. The values for the voters in `cfg`
//! come first, in the order of that list. Then come the values for voters that are only in `cfgj`.
//! The value `_` stands for an unknown index or a missing vote.

use std::collections::{BTreeMap, BTreeSet};

use almadia::quorum::{VoteResult, joint_index, joint_vote, majority_index, majority_vote};
use almadia::{LogIndex, NodeId};

use super::Commands;
use super::parse::{Argument, BadDirective, Directive, number};

/// The last index that each voter has acknowledged. Voters without a known index are missing.
pub type Acknowledged = BTreeMap<NodeId, LogIndex>;

/// The votes in an election. `true` means that the voter votes for the candidate. Voters that have
/// not answered are missing.
pub type Votes = BTreeMap<NodeId, bool>;

/// The commit index that stands for an empty set of voters. Without voters, nothing limits the
/// commit index, so it has the highest possible value.
const INFINITY: LogIndex = LogIndex(u64::MAX);

/// The functions that compute majorities. By default, these are the functions of the core. Use
/// other functions to test that the cross-checks find errors.
///
/// The voters are in ascending order, without duplicates. An empty set of voters agrees to
/// everything.
#[derive(Clone, Copy, Debug)]
pub struct Arithmetic {
    /// Returns the highest index that a majority of the voters has acknowledged, or `None` if there
    /// are no voters.
    pub majority_index: fn(&[NodeId], &Acknowledged) -> Option<LogIndex>,
    /// Returns the highest index that a majority in each half of a joint configuration has
    /// acknowledged. Returns `None` if both halves are empty.
    pub joint_index: fn(&[NodeId], &[NodeId], &Acknowledged) -> Option<LogIndex>,
    /// Returns the result of an election: won, lost or still open.
    pub majority_vote: fn(&[NodeId], &Votes) -> VoteResult,
    /// Returns the result of an election in a joint configuration. The candidate needs a majority
    /// in each half.
    pub joint_vote: fn(&[NodeId], &[NodeId], &Votes) -> VoteResult,
}

impl Default for Arithmetic {
    fn default() -> Self {
        Self {
            majority_index: |voters, acknowledged| {
                majority_index(voters, |voter| index_of(acknowledged, voter))
            },
            joint_index: |incoming, outgoing, acknowledged| {
                joint_index(incoming, outgoing, |voter| index_of(acknowledged, voter))
            },
            majority_vote: |voters, votes| {
                majority_vote(voters, |voter| votes.get(&voter).copied())
            },
            joint_vote: |incoming, outgoing, votes| {
                joint_vote(incoming, outgoing, |voter| votes.get(&voter).copied())
            },
        }
    }
}

/// The commands `committed` and `vote` of etcd/raft's scripts.
///
/// Each directive is independent of the others. The output contains the result of the core. If a
/// cross-check computes a different value, the output has an additional line with an arrow. This
/// line shows the other value, and how it was computed.
#[derive(Clone, Copy, Debug, Default)]
pub struct QuorumCommands {
    arithmetic: Arithmetic,
}

impl QuorumCommands {
    /// Creates the commands with functions that replace those of the core.
    #[must_use]
    pub const fn with_arithmetic(arithmetic: Arithmetic) -> Self {
        Self { arithmetic }
    }

    fn committed(&self, question: &Question) -> String {
        let indexes = &question.indexes;
        let Some(acknowledged) = question.by_voter(indexes) else {
            return question.mismatch(indexes, |index| shown(index.unwrap_or_default()));
        };
        let incoming = ascending(&question.incoming);
        let described = describe(&question.voters(), &acknowledged);
        let (index, doubts) = match &question.outgoing {
            None => {
                let index = self.majority_index(&incoming, &acknowledged);
                (index, self.majority_doubts(&incoming, &acknowledged, index))
            }
            Some(outgoing) => {
                let outgoing = ascending(outgoing);
                let index = self.joint_index(&incoming, &outgoing, &acknowledged);
                let mirrored = self.joint_index(&outgoing, &incoming, &acknowledged);
                (index, doubt(index, mirrored, "via symmetry\n"))
            }
        };
        format!("{described}{doubts}{}\n", shown(index))
    }

    /// Cross-checks `index`, the commit index that the core has computed for a majority. Computes
    /// this index in several other ways. For example, one way uses a joint configuration whose old
    /// and new voters are the same. Returns one line for each result that differs from `index`.
    fn majority_doubts(
        &self,
        voters: &[NodeId],
        acknowledged: &Acknowledged,
        index: LogIndex,
    ) -> String {
        let others = [
            (
                counted_index(voters, acknowledged),
                "via alternative computation\n",
            ),
            (
                self.joint_index(voters, &[], acknowledged),
                "via zero-joint quorum\n",
            ),
            (
                self.joint_index(voters, voters, acknowledged),
                "via self-joint quorum\n",
            ),
        ];
        let mut doubts = String::new();
        for (other, way) in others {
            doubts += &doubt(index, other, way);
        }
        // A voter with a lower index than the result does not contribute to the result. So the
        // result must stay the same if this voter's index is even lower.
        for &voter in voters {
            let own = index_of(acknowledged, voter);
            if own == LogIndex::ZERO || own >= index {
                continue;
            }
            for (lowered, to) in [(own.previous(), own), (LogIndex::ZERO, LogIndex::ZERO)] {
                let mut overlaid = acknowledged.clone();
                overlaid.insert(voter, lowered);
                let other = self.majority_index(voters, &overlaid);
                doubts += &doubt(index, other, &format!("overlaying {voter}->{to}"));
            }
        }
        doubts
    }

    fn majority_index(&self, voters: &[NodeId], acknowledged: &Acknowledged) -> LogIndex {
        (self.arithmetic.majority_index)(voters, acknowledged).unwrap_or(INFINITY)
    }

    fn joint_index(
        &self,
        incoming: &[NodeId],
        outgoing: &[NodeId],
        acknowledged: &Acknowledged,
    ) -> LogIndex {
        (self.arithmetic.joint_index)(incoming, outgoing, acknowledged).unwrap_or(INFINITY)
    }

    fn vote(&self, question: &Question) -> String {
        let Some(votes) = question.by_voter(&question.votes) else {
            return question.mismatch(&question.votes, |vote| vote_number(vote).to_string());
        };
        let incoming = ascending(&question.incoming);
        let Some(outgoing) = &question.outgoing else {
            let result = (self.arithmetic.majority_vote)(&incoming, &votes);
            return format!("{}\n", result_name(result));
        };
        let outgoing = ascending(outgoing);
        let result = (self.arithmetic.joint_vote)(&incoming, &outgoing, &votes);
        let mirrored = (self.arithmetic.joint_vote)(&outgoing, &incoming, &votes);
        let mut text = String::new();
        if mirrored != result {
            text += &format!("{} <-- via symmetry\n", result_name(mirrored));
        }
        text + result_name(result) + "\n"
    }
}

impl Commands for QuorumCommands {
    fn execute(&mut self, directive: &Directive) -> Result<String, BadDirective> {
        let question = Question::read(directive)?;
        match directive.command.as_str() {
            "committed" => Ok(self.committed(&question)),
            "vote" => Ok(self.vote(&question)),
            other => Err(BadDirective::UnknownCommand(other.to_owned())),
        }
    }
}

/// The arguments of a directive.
#[derive(Debug, Default)]
struct Question {
    /// The voters in the argument `cfg`, in the order of the script.
    incoming: Vec<NodeId>,
    /// The voters in the argument `cfgj`, or `None` if the configuration is not joint.
    outgoing: Option<Vec<NodeId>>,
    indexes: Vec<Option<LogIndex>>,
    votes: Vec<Option<bool>>,
}

impl Question {
    fn read(directive: &Directive) -> Result<Self, BadDirective> {
        let mut question = Self::default();
        for argument in &directive.arguments {
            for value in &argument.values {
                question.read_value(argument, value)?;
            }
        }
        Ok(question)
    }

    fn read_value(&mut self, argument: &Argument, value: &str) -> Result<(), BadDirective> {
        match argument.key.as_str() {
            "cfg" => self.incoming.push(read_voter(argument, value)?),
            "cfgj" => {
                let outgoing = self.outgoing.get_or_insert_default();
                if value != "zero" {
                    outgoing.push(read_voter(argument, value)?);
                } else if argument.values.len() != 1 {
                    return Err(argument.bad_value(value, "a node; `zero` must be the only value"));
                }
            }
            "idx" => self.indexes.push(read_index(argument, value)?),
            "votes" => self.votes.push(match value {
                "y" => Some(true),
                "n" => Some(false),
                "_" => None,
                _ => return Err(argument.bad_value(value, "y, n or _")),
            }),
            other => return Err(BadDirective::UnknownArgument(other.to_owned())),
        }
        Ok(())
    }

    /// Returns the voters of both halves in ascending order.
    fn voters(&self) -> Vec<NodeId> {
        ascending(self.incoming.iter().chain(self.outgoing.iter().flatten()))
    }

    /// Assigns the values in `said` to the voters, in the order in which the script first mentions
    /// the voters. Returns `None` if the number of values differs from the number of voters.
    fn by_voter<T: Copy>(&self, said: &[Option<T>]) -> Option<BTreeMap<NodeId, T>> {
        let mut named = BTreeSet::new();
        let mut words = said.iter();
        let mut by_voter = BTreeMap::new();
        for &voter in self.incoming.iter().chain(self.outgoing.iter().flatten()) {
            if named.insert(voter) {
                let word = words.next()?;
                by_voter.extend(word.map(|word| (voter, word)));
            }
        }
        words.next().is_none().then_some(by_voter)
    }

    /// Returns the error message for a directive in which the number of values differs from the
    /// number of voters.
    fn mismatch<T: Copy>(&self, said: &[Option<T>], show: impl Fn(Option<T>) -> String) -> String {
        let voters = self
            .voters()
            .into_iter()
            .map(|voter| format!("{voter}:{{}}"));
        let voters: Vec<String> = voters.collect();
        let said: Vec<String> = said.iter().map(|&word| show(word)).collect();
        format!(
            "error: mismatched input (explicit or _) for voters map[{}]: [{}]",
            voters.join(" "),
            said.join(" ")
        )
    }
}

fn read_voter(argument: &Argument, value: &str) -> Result<NodeId, BadDirective> {
    let id = number(value).ok().and_then(NodeId::new);
    id.ok_or_else(|| argument.bad_value(value, "a node"))
}

fn read_index(argument: &Argument, value: &str) -> Result<Option<LogIndex>, BadDirective> {
    if value == "_" {
        return Ok(None);
    }
    match number(value) {
        Ok(index @ 1..) => Ok(Some(LogIndex(index))),
        Ok(0) | Err(_) => Err(argument.bad_value(value, "an index above zero, or _")),
    }
}

fn ascending<'a>(voters: impl IntoIterator<Item = &'a NodeId>) -> Vec<NodeId> {
    let distinct: BTreeSet<NodeId> = voters.into_iter().copied().collect();
    distinct.into_iter().collect()
}

fn index_of(acknowledged: &Acknowledged, voter: NodeId) -> LogIndex {
    acknowledged.get(&voter).copied().unwrap_or_default()
}

/// Computes the highest index that a majority has acknowledged. For each acknowledged index, counts
/// the voters that have reached it. This is a cross-check, so it uses no code of the core.
fn counted_index(voters: &[NodeId], acknowledged: &Acknowledged) -> LogIndex {
    if voters.is_empty() {
        return INFINITY;
    }
    let indexes = || voters.iter().filter_map(|voter| acknowledged.get(voter));
    let reached = |index: LogIndex| indexes().filter(|&&other| other >= index).count();
    let agreed = indexes().filter(|&&index| 2 * reached(index) > voters.len());
    agreed.max().copied().unwrap_or_default()
}

/// Compares `index`, the result of the core, with `other`, the result of a cross-check. If they
/// differ, returns an output line, for example `5 <-- via symmetry`. `way` says how `other` was
/// computed. If they are equal, returns an empty text.
fn doubt(index: LogIndex, other: LogIndex, way: &str) -> String {
    if other == index {
        String::new()
    } else {
        format!("{} <-- {way}", shown(other))
    }
}

/// Draws a bar for the index of each voter. The length of the bar is the number of voters with a
/// lower index.
fn describe(voters: &[NodeId], acknowledged: &Acknowledged) -> String {
    if voters.is_empty() {
        return "<empty majority quorum>".to_owned();
    }
    let width = voters.len();
    let mut text = format!("{:width$}    idx\n", "");
    for &voter in voters {
        let own = index_of(acknowledged, voter);
        let behind = voters
            .iter()
            .filter(|&&other| index_of(acknowledged, other) < own);
        let bar = match acknowledged.get(&voter) {
            Some(_) => "x".repeat(behind.count()) + ">",
            None => "?".to_owned(),
        };
        let width = width + 1;
        text += &format!("{bar:width$} {:>5}    (id={:x})\n", own.0, voter.get());
    }
    text
}

fn shown(index: LogIndex) -> String {
    if index == INFINITY {
        "∞".to_owned()
    } else {
        index.to_string()
    }
}

/// Returns the number that stands for a vote in etcd/raft's error messages.
fn vote_number(vote: Option<bool>) -> u8 {
    match vote {
        None => 0,
        Some(false) => 1,
        Some(true) => 2,
    }
}

fn result_name(result: VoteResult) -> &'static str {
    match result {
        VoteResult::Won => "VoteWon",
        VoteResult::Lost => "VoteLost",
        VoteResult::Pending => "VotePending",
    }
}
