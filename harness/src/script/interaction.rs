//! Runs the interaction scripts of etcd/raft, which test several communicating nodes.
//!
//! Owns the nodes of a script, the undelivered messages, and the execution of commands. [`command`]
//! defines the commands, `node.rs` runs a node, `describe.rs` formats the output, and [`compare`]
//! compares it. Must not contain special cases for individual scripts.
//!
//! # Adaptations
//!
//! Almadia and etcd/raft do not send the same messages at the same times. The following adaptations
//! make the outputs comparable. Some adaptations only change the output. All others use only the
//! public API of a node.
//!
//! * **When a node sends.** An almadia node creates messages when the caller requests a
//!   [`Ready`](almadia::Ready). A node of etcd/raft creates its messages immediately, and the
//!   caller requests them later. So this module calls `ready()` after every call to a node, and
//!   merges the `Ready`s until the script processes them. There is one exception: this module does
//!   not call `ready()` after it reports a peer as unreachable, because etcd/raft sends nothing at
//!   that moment.
//! * **Acknowledgements.** This module acknowledges each `Ready` separately and in order, because a
//!   leader of etcd/raft also acknowledges each of its appends separately. Each acknowledgement can
//!   increase the commit index, and then the leader sends new messages.
//! * **The order of messages.** In etcd/raft, some responses wait for the disk, and come last in a
//!   `Ready`. They also come last here, even if almadia could send them immediately.
//! * **Internal messages.** In etcd/raft, separate storage threads can write and apply entries. A
//!   node sends its writes and its committed entries to these threads in messages. When a thread
//!   has done this work, it answers with a message. A node also sends some responses to itself.
//!   Almadia has no such messages, so this module simulates them. When one of them arrives at the
//!   node, this module calls `persisted` or `applied`.
//! * **Nodes without storage threads.** In etcd/raft, such a node applies committed entries even
//!   before they are written. Almadia nodes do the same here, because a setting allows it
//!   ([`Config::max_apply_unpersisted_entries`](almadia::Config)).
//! * **Entries that wait for a write.** Almadia returns a membership change only after an fsync of
//!   its commit index, and an entry of an earlier term only after that of the term (Deviations D12
//!   and D13). For a node without storage threads, this module reports the write first, and shows
//!   these entries in the `Ready` that has committed them. `MustSync` omits an fsync of only the
//!   commit index if it releases a change. With storage threads, the output shows the fsync, its
//!   report and the later `Ready`.
//! * **Vote requests** wait for the candidate's disk in almadia (Deviation D1), but not in
//!   etcd/raft. This module sends them immediately. That is safe only because no node of a script
//!   crashes, so an embedder must not do it. The output still marks a request that the node itself
//!   releases too early.
//! * **Proposals.** In etcd/raft, followers forward proposals to the leader, and a leader replaces
//!   a rejected membership change by an empty entry. Almadia leaves both to the embedder, so this
//!   module does both.
//! * **Time.** Scripts determine when elections start. So the nodes have election timeouts that are
//!   too long to end during a script. Instead, this module counts the ticks since the node last
//!   reset its own election timer. When the script's timeout has passed, this module calls
//!   `campaign()`.
//! * **Leases.** An almadia node with leases neither votes nor campaigns until one election timeout
//!   has passed since its start. Before that, a leader could still have an earlier lease. A node of
//!   etcd/raft does not wait. So this module lets the time pass before the script uses the node.
//! * **Terms** are shown one lower than they are in almadia. In the scripts, a node starts with a
//!   log that contains term 1. A node of etcd/raft nevertheless starts in term 0. Almadia rejects
//!   this combination: if the log contains term 1, but the stored term is 0, the hard state seems
//!   to be lost. So almadia nodes start in term 1.
//! * **Output.** Messages show the same fields as in etcd/raft. For example, vote requests and all
//!   kinds of responses show no commit index. `MustSync` has the value that it would have in
//!   etcd/raft. The progress list of a leader also contains the leader itself, as in etcd/raft. If
//!   etcd/raft has an equivalent error, the output contains the text of that error.
//! * **Log lines** begin with a log level, for example `INFO`. Only nodes of etcd/raft write them,
//!   so this module removes them from the expected output. If nothing else remains, `ok` is
//!   expected.
mod clock;
pub mod command;
pub mod compare;
mod describe;
mod mail;
mod node;
mod output;

use almadia::NodeId;

use self::command::{AddNodes, Command, LogLevel, Recipient};
use self::mail::Mail;
use self::node::Node;
use super::Commands;
use super::parse::{BadDirective, Directive};

/// The nodes of one interaction script, and the messages between them. At first, there are no
/// nodes. The script adds them.
#[derive(Debug, Default)]
pub struct InteractionCommands {
    nodes: Vec<Node>,
    mail: Vec<Mail>,
    is_quiet: bool,
}

/// The maximum number of rounds in `stabilize`.
const MOST_ROUNDS: usize = 10_000;

/// The reason why a command ended early.
enum Stop {
    /// The command is invalid.
    Bad(BadDirective),
    /// The command failed with an error that a script can expect.
    Failed(String),
}

impl From<BadDirective> for Stop {
    fn from(error: BadDirective) -> Self {
        Self::Bad(error)
    }
}

impl From<String> for Stop {
    fn from(words: String) -> Self {
        Self::Failed(words)
    }
}

/// A kind of pending work that a script can let a node do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Work {
    Ready,
    Append,
    Apply,
}

impl Work {
    const fn heading(self) -> &'static str {
        match self {
            Self::Ready => "handling Ready",
            Self::Append => "processing append thread",
            Self::Apply => "processing apply thread",
        }
    }

    fn is_due(self, node: &Node) -> bool {
        match self {
            Self::Ready => node.has_ready(),
            Self::Append => node.has_append_work(),
            Self::Apply => node.has_apply_work(),
        }
    }
}

impl Commands for InteractionCommands {
    fn execute(&mut self, directive: &Directive) -> Result<String, BadDirective> {
        let command = Command::read(directive)?;
        let mut text = String::new();
        let result = self.carry_out(command, &mut text);
        if self.is_quiet {
            text.clear();
        }
        match result {
            Err(Stop::Bad(error)) => return Err(error),
            Err(Stop::Failed(words)) => text.push_str(&words),
            Ok(()) => {}
        }
        if text.is_empty() {
            text.push_str("ok");
        }
        Ok(text)
    }
}

impl InteractionCommands {
    fn node(&mut self, id: NodeId) -> Result<&mut Node, BadDirective> {
        let node = self.nodes.iter_mut().find(|node| node.id() == id);
        node.ok_or_else(|| BadDirective::BadValue {
            key: "id".to_owned(),
            value: id.to_string(),
            wanted: "a node that was added",
        })
    }

    fn carry_out(&mut self, command: Command, text: &mut String) -> Result<(), Stop> {
        match command {
            Command::AddNodes(added) => self.add_nodes(&added)?,
            Command::Breakpoint => {}
            Command::Campaign(id) => self.node(id)?.campaign(),
            Command::Compact { node, index } => {
                let node = self.node(node)?;
                node.compact(index)?;
                text.push_str(&node.log()?);
            }
            Command::Deliver { recipients, only } => {
                let handled = self.deliver(&recipients, only.as_deref(), text)?;
                if handled == 0 {
                    text.push_str("no messages\n");
                }
            }
            Command::ForgetLeader(id) => self.node(id)?.forget_leader(),
            Command::LogLevel(level) => self.is_quiet = level == LogLevel::Quiet,
            Command::ProcessReady(ids) => self.work_on_each(&ids, Work::Ready, text)?,
            Command::ProcessAppend(ids) => self.work_on_each(&ids, Work::Append, text)?,
            Command::ProcessApply(ids) => self.work_on_each(&ids, Work::Apply, text)?,
            Command::Propose { node, data } => self.node(node)?.propose_data(data)?,
            Command::ProposeChange { node, change } => self.node(node)?.propose_change(&change)?,
            Command::RaftLog(id) => text.push_str(&self.node(id)?.log()?),
            Command::RaftState => text.extend(self.nodes.iter().map(Node::describe)),
            Command::ReportUnreachable { node, peer } => {
                self.node(node)?.report_unreachable(peer);
            }
            Command::SendSnapshot { from, to } => self.send_snapshot(from, to, text)?,
            Command::SetElectionTimeout { node, ticks } => {
                self.node(node)?.set_election_timeout(ticks);
            }
            Command::Stabilize { nodes, level } => {
                let was_quiet = self.is_quiet;
                self.is_quiet = level.map_or(was_quiet, |level| level == LogLevel::Quiet);
                let result = self.stabilize(&nodes, text);
                if self.is_quiet {
                    text.clear();
                }
                self.is_quiet = was_quiet;
                result?;
            }
            Command::Status(id) => text.push_str(&self.node(id)?.describe_progress()),
            Command::Tick { node, span } => self.node(node)?.tick(span)?,
            Command::TransferLeadership { from, to } => self.node(from)?.transfer_leadership(to),
        }
        Ok(())
    }

    fn add_nodes(&mut self, added: &AddNodes) -> Result<(), String> {
        for _ in 0..added.count {
            let id = NodeId::new(self.nodes.len() as u64 + 1).ok_or("there are no ids left")?;
            let node = Node::new(id, &added.settings, added.bootstrap.as_ref())?;
            self.nodes.push(node);
        }
        Ok(())
    }

    fn send_snapshot(
        &mut self,
        from: NodeId,
        to: NodeId,
        text: &mut String,
    ) -> Result<(), BadDirective> {
        let mail = self.node(from)?.snapshot_for(to);
        text.push_str(&mail.describe());
        self.mail.push(mail);
        Ok(())
    }

    /// Lets each of the given nodes do one piece of work. If there are several nodes, the output
    /// contains a heading for each node.
    fn work_on_each(&mut self, ids: &[NodeId], work: Work, text: &mut String) -> Result<(), Stop> {
        for &id in ids {
            if ids.len() == 1 {
                self.work(id, work, text)?;
                continue;
            }
            let mut shown = String::new();
            let result = self.work(id, work, &mut shown);
            *text += &format!("> {id} {}\n{}", work.heading(), indented(&shown));
            result?;
        }
        Ok(())
    }

    fn work(&mut self, id: NodeId, work: Work, text: &mut String) -> Result<(), Stop> {
        let mut sent = Vec::new();
        let node = self.node(id)?;
        let (shown, result) = match work {
            Work::Ready => node.process_ready(&mut sent),
            Work::Append => node.process_append(&mut sent),
            Work::Apply => node.process_apply(&mut sent),
        };
        text.push_str(&shown);
        self.mail.extend(sent);
        Ok(result?)
    }

    // --- Mail ---

    /// Delivers the messages to the given recipients. If `is_drop` is set for a recipient, drops
    /// its messages instead. If `only` is set, handles only messages of this type. Returns the
    /// number of delivered and dropped messages.
    fn deliver(
        &mut self,
        recipients: &[Recipient],
        only: Option<&str>,
        text: &mut String,
    ) -> Result<usize, BadDirective> {
        let mut count = 0;
        for &Recipient { node, is_drop } in recipients {
            let mail = std::mem::take(&mut self.mail);
            let is_wanted = |mail: &Mail| {
                mail.to() == node
                    && !(is_drop && mail.is_local())
                    && only.is_none_or(|kind| mail.kind() == kind)
            };
            let (wanted, rest) = mail.into_iter().partition(is_wanted);
            self.mail = rest;
            let wanted: Vec<Mail> = wanted;
            count += wanted.len();
            for mail in wanted {
                let dropped = if is_drop { "dropped: " } else { "" };
                *text += &format!("{dropped}{}\n", mail.describe());
                if is_drop {
                    continue;
                }
                if let Err(words) = self.node(node)?.receive(mail) {
                    *text += &format!("{words}\n");
                }
            }
        }
        Ok(count)
    }

    // --- Work until there is nothing left to do ---

    fn stabilize(&mut self, ids: &[NodeId], text: &mut String) -> Result<(), Stop> {
        let all: Vec<NodeId> = self.nodes.iter().map(Node::id).collect();
        let ids = if ids.is_empty() { &all } else { ids };
        for _ in 0..MOST_ROUNDS {
            let mut is_busy = false;
            for &id in ids {
                is_busy |= self.work_under_heading(id, Work::Ready, text)?;
            }
            for &id in ids {
                is_busy |= self.receive_all(id, text)?;
            }
            for work in [Work::Append, Work::Apply] {
                for &id in ids {
                    is_busy |= self.work_under_heading(id, work, text)?;
                }
            }
            if !is_busy {
                return Ok(());
            }
        }
        Err(Stop::Failed("the nodes always have more work".to_owned()))
    }

    /// Lets a node do its pending work of the given kind: one `Ready`, or all work of a storage
    /// thread. Returns whether there was any work.
    fn work_under_heading(
        &mut self,
        id: NodeId,
        work: Work,
        text: &mut String,
    ) -> Result<bool, Stop> {
        if !work.is_due(self.node(id)?) {
            return Ok(false);
        }
        *text += &format!("> {id} {}\n", work.heading());
        loop {
            let mut shown = String::new();
            let result = self.work(id, work, &mut shown);
            text.push_str(&indented(&shown));
            result?;
            if work == Work::Ready || !work.is_due(self.node(id)?) {
                return Ok(true);
            }
        }
    }

    /// Delivers all waiting messages to the node. Returns whether there were any messages.
    fn receive_all(&mut self, id: NodeId, text: &mut String) -> Result<bool, BadDirective> {
        let recipient = Recipient {
            node: id,
            is_drop: false,
        };
        let mut shown = String::new();
        let is_any = self.deliver(&[recipient], None, &mut shown)? > 0;
        if is_any {
            *text += &format!("> {id} receiving messages\n{}", indented(&shown));
        }
        Ok(is_any)
    }
}

fn indented(text: &str) -> String {
    text.lines().map(|line| format!("  {line}\n")).collect()
}
