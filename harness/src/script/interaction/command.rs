//! The commands of etcd/raft's interaction scripts.
//!
//! Owns their names, arguments and defaults. Must not depend on their effects, or on the existing
//! nodes.

use almadia::{ConfState, LogIndex, MemberChange, NodeId, Transition};

use crate::script::confchange::read_changes;
use crate::script::parse::{Argument, BadDirective, Directive, number};

/// A parsed directive of an interaction script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// `add-nodes`: creates nodes and starts them.
    AddNodes(Box<AddNodes>),
    /// `campaign`: makes a node start an election.
    Campaign(NodeId),
    /// `compact`: removes the log of a node up to an index, and shows the remaining entries.
    Compact {
        /// The node whose log is compacted.
        node: NodeId,
        /// The last index to remove.
        index: LogIndex,
    },
    /// `deliver-msgs`: delivers or drops waiting messages.
    Deliver {
        /// The receivers of the messages, in the order in which they receive them.
        recipients: Vec<Recipient>,
        /// If set, the command affects only messages of this type.
        only: Option<String>,
    },
    /// `process-ready`: processes the output of each given node.
    ProcessReady(Vec<NodeId>),
    /// `process-append-thread`: completes the oldest write of each given node.
    ProcessAppend(Vec<NodeId>),
    /// `process-apply-thread`: applies the oldest batch of committed entries on each given node.
    ProcessApply(Vec<NodeId>),
    /// `log-level`: sets the log level.
    LogLevel(LogLevel),
    /// `raft-log`: shows the log on the disk of a node.
    RaftLog(NodeId),
    /// `raft-state`: shows the role of every node.
    RaftState,
    /// `set-randomized-election-timeout`: sets the election timeout of a node. This timeout
    /// is valid until the role or the term of the node changes.
    SetElectionTimeout {
        /// The node whose timeout is set.
        node: NodeId,
        /// The timeout in ticks.
        ticks: u32,
    },
    /// `stabilize`: lets nodes work and exchange messages until there is no more work.
    Stabilize {
        /// The nodes that work. An empty list stands for all nodes.
        nodes: Vec<NodeId>,
        /// The log level during this command. `None` keeps the current level.
        level: Option<LogLevel>,
    },
    /// `status`: shows the progress of all peers, as the leader knows it.
    Status(NodeId),
    /// `tick-election` and `tick-heartbeat`: advance the clock of a node.
    Tick {
        /// The node whose clock advances.
        node: NodeId,
        /// The time by which the clock advances.
        span: Span,
    },
    /// `transfer-leadership`: requests a leadership transfer.
    TransferLeadership {
        /// The node that receives the request.
        from: NodeId,
        /// The node that is to become the leader.
        to: NodeId,
    },
    /// `forget-leader`: makes a node forget its leader.
    ForgetLeader(NodeId),
    /// `report-unreachable`: reports a peer as unreachable.
    ReportUnreachable {
        /// The node that receives the report.
        node: NodeId,
        /// The unreachable peer.
        peer: NodeId,
    },
    /// `propose`: proposes a command.
    Propose {
        /// The node that receives the proposal.
        node: NodeId,
        /// The data of the proposed command.
        data: String,
    },
    /// `send-snapshot`: sends a snapshot of one node's state to another node.
    SendSnapshot {
        /// The sender.
        from: NodeId,
        /// The receiver.
        to: NodeId,
    },
    /// `propose-conf-change`: proposes a membership change.
    ProposeChange {
        /// The node that receives the proposal.
        node: NodeId,
        /// The proposed change.
        change: Change,
    },
    /// `_breakpoint`: has no effect. In etcd/raft, developers use it as a place to stop the
    /// debugger.
    Breakpoint,
}

/// The arguments of `add-nodes`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddNodes {
    /// The number of nodes.
    pub count: u64,
    /// The state from which the nodes start, or `None` for nodes with an empty disk.
    pub bootstrap: Option<Bootstrap>,
    /// The settings of all these nodes.
    pub settings: Settings,
}

/// The state from which a node starts. It is the content of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Bootstrap {
    /// The index of the initial snapshot.
    pub index: LogIndex,
    /// The membership in the snapshot.
    pub conf_state: ConfState,
    /// The content of the state machine.
    pub content: String,
}

/// The settings of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// The maximum number of unacknowledged append messages to one peer. `None` means no limit.
    pub inflight: Option<usize>,
    /// Whether nodes have separate storage threads, which write and apply entries when the script
    /// says so.
    pub async_storage_writes: bool,
    /// Whether pre-vote is enabled.
    pub pre_vote: bool,
    /// Whether check-quorum is enabled.
    pub check_quorum: bool,
    /// The maximum size of the entries that are applied at once, in bytes. `None` means no limit.
    pub max_committed_size_per_ready: Option<u64>,
    /// Whether leaders accept proposed membership changes without a check. If `false`, a leader
    /// rejects impossible changes. It also rejects every change while another one is in progress.
    pub disable_conf_change_validation: bool,
    /// Whether leaders use leases to answer reads.
    pub lease_based: bool,
}

/// A receiver in `deliver-msgs`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recipient {
    /// The node that receives the messages.
    pub node: NodeId,
    /// Whether the messages are dropped instead of delivered.
    pub is_drop: bool,
}

/// The log level of a script. Almadia nodes write no log lines, so only the level `NONE` has an
/// effect: it hides the output of commands, except errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLevel {
    /// All levels except `NONE`: the output of commands is shown.
    Shown,
    /// The level `NONE`: only errors are shown.
    Quiet,
}

/// The time by which a command advances the clock of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span {
    /// The minimum election timeout.
    ElectionTimeout,
    /// The heartbeat interval.
    HeartbeatInterval,
}

/// A membership change that a script proposes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Change {
    /// The changes of individual members, in order. `None` stands for a step that does not affect
    /// Raft, for example `u1`, a change of application data. If the list is empty, the cluster
    /// leaves its joint configuration.
    pub steps: Vec<Option<MemberChange>>,
    /// The text of `steps` in the script.
    pub words: String,
    /// Whether the change uses a joint configuration, and how the cluster leaves it.
    pub transition: Transition,
    /// Whether the change uses the older encoding, `ConfChange` instead of `ConfChangeV2`.
    pub is_v1: bool,
}

impl Command {
    /// Parses a directive.
    ///
    /// # Errors
    ///
    /// Returns an error if the command does not exist, or if its arguments are invalid.
    pub fn read(directive: &Directive) -> Result<Self, BadDirective> {
        let words = Words { directive };
        Ok(match directive.command.as_str() {
            "_breakpoint" => Self::Breakpoint,
            "add-nodes" => Self::AddNodes(Box::new(words.add_nodes()?)),
            "campaign" => Self::Campaign(words.only_node()?),
            "compact" => Self::Compact {
                node: words.node(0, "id")?,
                index: LogIndex(words.number(1, "index")?),
            },
            "deliver-msgs" => words.deliver()?,
            "forget-leader" => Self::ForgetLeader(words.only_node()?),
            "log-level" => Self::LogLevel(words.level_at(0)?),
            "process-append-thread" => Self::ProcessAppend(words.nodes()?),
            "process-apply-thread" => Self::ProcessApply(words.nodes()?),
            "process-ready" => Self::ProcessReady(words.nodes()?),
            "propose" => Self::Propose {
                node: words.node(0, "id")?,
                data: words.at(1, "data")?.key.clone(),
            },
            "propose-conf-change" => words.propose_change()?,
            "raft-log" => Self::RaftLog(words.only_node()?),
            "raft-state" => Self::RaftState,
            "report-unreachable" => Self::ReportUnreachable {
                node: words.node(0, "id")?,
                peer: words.node(1, "peer")?,
            },
            "send-snapshot" => Self::SendSnapshot {
                from: words.node(0, "from")?,
                to: words.node(1, "to")?,
            },
            "set-randomized-election-timeout" => words.set_election_timeout()?,
            "stabilize" => words.stabilize()?,
            "status" => Self::Status(words.only_node()?),
            "tick-election" => words.tick(Span::ElectionTimeout)?,
            "tick-heartbeat" => words.tick(Span::HeartbeatInterval)?,
            "transfer-leadership" => Self::TransferLeadership {
                from: words.node_named("from")?,
                to: words.node_named("to")?,
            },
            other => return Err(BadDirective::UnknownCommand(other.to_owned())),
        })
    }
}

/// The arguments of a directive.
struct Words<'a> {
    directive: &'a Directive,
}

impl Words<'_> {
    fn arguments(&self) -> &[Argument] {
        &self.directive.arguments
    }

    fn at(&self, position: usize, name: &'static str) -> Result<&Argument, BadDirective> {
        self.directive.argument_at(position, name)
    }

    fn number(&self, position: usize, name: &'static str) -> Result<u64, BadDirective> {
        let argument = self.at(position, name)?;
        argument.number_in(&argument.key)
    }

    fn node(&self, position: usize, name: &'static str) -> Result<NodeId, BadDirective> {
        let argument = self.at(position, name)?;
        node(argument, &argument.key)
    }

    fn only_node(&self) -> Result<NodeId, BadDirective> {
        self.node(0, "id")
    }

    fn nodes(&self) -> Result<Vec<NodeId>, BadDirective> {
        let without_value = self.arguments().iter().filter(|it| it.values.is_empty());
        without_value
            .map(|argument| node(argument, &argument.key))
            .collect()
    }

    fn node_named(&self, key: &'static str) -> Result<NodeId, BadDirective> {
        let argument = self.directive.argument(key);
        let argument = argument.ok_or(BadDirective::MissingArgument(key))?;
        node(argument, argument.value()?)
    }

    fn tick(&self, span: Span) -> Result<Command, BadDirective> {
        let node = self.only_node()?;
        Ok(Command::Tick { node, span })
    }

    fn level_at(&self, position: usize) -> Result<LogLevel, BadDirective> {
        let argument = self.at(position, "level")?;
        level(argument, &argument.key)
    }

    fn deliver(&self) -> Result<Command, BadDirective> {
        let mut recipients: Vec<Recipient> = Vec::new();
        let mut only = None;
        for argument in self.arguments() {
            match argument.key.as_str() {
                "drop" => {
                    for value in &argument.values {
                        let node = node(argument, value)?;
                        if recipients.iter().any(|it| it.node == node) {
                            return Err(argument
                                .bad_value(value, "a node that the directive names only once"));
                        }
                        let is_drop = true;
                        recipients.push(Recipient { node, is_drop });
                    }
                }
                "type" => only = Some(argument.value()?.to_owned()),
                key => {
                    let node = node(argument, key)?;
                    let is_drop = false;
                    recipients.push(Recipient { node, is_drop });
                }
            }
        }
        Ok(Command::Deliver { recipients, only })
    }

    fn stabilize(&self) -> Result<Command, BadDirective> {
        let nodes = self.nodes()?;
        let level = match self.directive.argument("log-level") {
            Some(argument) => Some(level(argument, argument.value()?)?),
            None => None,
        };
        Ok(Command::Stabilize { nodes, level })
    }

    fn set_election_timeout(&self) -> Result<Command, BadDirective> {
        let argument = self.directive.argument("timeout");
        let argument = argument.ok_or(BadDirective::MissingArgument("timeout"))?;
        let ticks = u32::try_from(argument.number()?);
        let ticks = ticks.map_err(|_| argument.bad_value("timeout", "a number of ticks"))?;
        let node = self.only_node()?;
        Ok(Command::SetElectionTimeout { node, ticks })
    }

    fn add_nodes(&self) -> Result<AddNodes, BadDirective> {
        let mut added = AddNodes {
            count: self.number(0, "count")?,
            ..AddNodes::default()
        };
        for argument in &self.arguments()[1..] {
            let settings = &mut added.settings;
            match argument.key.as_str() {
                "voters" => begin(&mut added.bootstrap).conf_state.voters = nodes(argument)?,
                "learners" => begin(&mut added.bootstrap).conf_state.learners = nodes(argument)?,
                "index" => begin(&mut added.bootstrap).index = LogIndex(argument.number()?),
                "content" => argument
                    .value()?
                    .clone_into(&mut begin(&mut added.bootstrap).content),
                "inflight" => settings.inflight = usize::try_from(argument.number()?).ok(),
                "async-storage-writes" => settings.async_storage_writes = argument.boolean()?,
                "prevote" => settings.pre_vote = argument.boolean()?,
                "checkquorum" => settings.check_quorum = argument.boolean()?,
                "max-committed-size-per-ready" => {
                    settings.max_committed_size_per_ready = Some(argument.number()?);
                }
                "disable-conf-change-validation" => {
                    settings.disable_conf_change_validation = argument.boolean()?;
                }
                "read-only" => settings.lease_based = is_lease_based(argument)?,
                // An almadia leader always steps down when it is removed, so this argument has no
                // effect.
                "step-down-on-removal" => drop(argument.boolean()?),
                key => return Err(BadDirective::UnknownArgument(key.to_owned())),
            }
        }
        Ok(added)
    }

    fn propose_change(&self) -> Result<Command, BadDirective> {
        let node = self.only_node()?;
        let mut change = Change::default();
        for argument in &self.arguments()[1..] {
            match argument.key.as_str() {
                "v1" => change.is_v1 = argument.boolean()?,
                "transition" => change.transition = transition(argument)?,
                key => return Err(BadDirective::UnknownArgument(key.to_owned())),
            }
        }
        let words = &self.directive.input;
        change.steps = read_changes(words).map_err(|_| BadDirective::BadValue {
            key: "input".to_owned(),
            value: words.clone(),
            wanted: "steps of a membership change",
        })?;
        change.words.clone_from(words);
        Ok(Command::ProposeChange { node, change })
    }
}

fn node(argument: &Argument, value: &str) -> Result<NodeId, BadDirective> {
    let id = number(value).ok().and_then(NodeId::new);
    id.ok_or_else(|| argument.bad_value(value, "the id of a node"))
}

fn nodes(argument: &Argument) -> Result<Vec<NodeId>, BadDirective> {
    let values = argument.values.iter();
    values.map(|value| node(argument, value)).collect()
}

fn begin(bootstrap: &mut Option<Bootstrap>) -> &mut Bootstrap {
    bootstrap.get_or_insert_with(Bootstrap::default)
}

fn level(argument: &Argument, value: &str) -> Result<LogLevel, BadDirective> {
    match value.to_ascii_uppercase().as_str() {
        "DEBUG" | "INFO" | "WARN" | "ERROR" | "FATAL" => Ok(LogLevel::Shown),
        "NONE" => Ok(LogLevel::Quiet),
        _ => Err(argument.bad_value(value, "a log level")),
    }
}

fn is_lease_based(argument: &Argument) -> Result<bool, BadDirective> {
    match argument.value()? {
        "safe" => Ok(false),
        "lease-based" => Ok(true),
        other => Err(argument.bad_value(other, "safe or lease-based")),
    }
}

fn transition(argument: &Argument) -> Result<Transition, BadDirective> {
    match argument.value()? {
        "auto" => Ok(Transition::Auto),
        "implicit" => Ok(Transition::Implicit),
        "explicit" => Ok(Transition::Explicit),
        other => Err(argument.bad_value(other, "auto, implicit or explicit")),
    }
}
