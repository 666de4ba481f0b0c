//! What a run reports: the situations that it has reached, or a violation with its events.
//!
//! Owns these types and their texts.

use std::fmt;
use std::ops::{AddAssign, Index};

use almadia::multi::{Admission, Change, Content, Failure, GroupId, Parcel};
use almadia::{Body, Bytes, LogId};
use almadia_proto::Decode;

macro_rules! situations {
    ($($name:ident: $text:literal,)*) => {
        /// Something that random runs must reach, or their checks would prove little.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Situation {
            $(#[doc = $text] $name,)*
        }

        impl Situation {
            /// All situations.
            pub const ALL: &[Self] = &[$(Self::$name),*];
            const TEXTS: &[&str] = &[$($text),*];
        }
    };
}

situations! {
    Write: "A write is committed.",
    Read: "A read returns a value.",
    Dropped: "A call ends as dropped.",
    Split: "A group splits.",
    Removal: "A replica leaves a tombstone.",
    Halt: "A replica stops.",
    Crash: "A machine crashes.",
    StreamedSnapshot: "An engine is still fetching a snapshot.",
    MessageBeforeSplit: "A child gets a message before its parent has split.",
    SnapshotBeforeSplit: "A snapshot overlaps a range that has yet to split or to leave.",
    VoteBeforeSplit: "A split reaches an empty replica that has voted.",
    SplitWithoutChild: "A split finds that its child has left, or has a later state.",
    SplitSkipped: "A parent skips a split through a snapshot.",
    MissedRemoval: "A replica is deleted that has not applied its removal.",
    LateMessage: "A message arrives for a removed replica.",
    InterruptedFirstState: "A start finds a first state that the log lacks.",
    InterruptedRestore: "A start finds a snapshot that the engine lacks.",
    InterruptedRemoval: "A start finds a tombstone whose state the engine still has.",
}

/// How often each [`Situation`] has occurred.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts(pub(super) [u64; Situation::ALL.len()]);

impl Index<Situation> for Counts {
    type Output = u64;

    fn index(&self, situation: Situation) -> &u64 {
        &self.0[situation as usize]
    }
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(a, b)| *a += b);
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut rows = self.0.iter().zip(Situation::TEXTS);
        rows.try_for_each(|(count, text)| writeln!(f, "{count:>10}  {text}"))
    }
}

/// A broken rule. Its text ends with the last events, and with `{:#}` it has all of them.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Violation {
    /// The seed of the run.
    pub seed: u64,
    /// What is wrong.
    pub what: String,
    /// All events, each with its time in ticks and its machine, and then the state of each replica.
    pub events: Vec<String>,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "seed {}: {}", self.seed, self.what)?;
        let shown = if f.alternate() { usize::MAX } else { 80 };
        let last = &self.events[self.events.len().saturating_sub(shown)..];
        last.iter().try_for_each(|it| writeln!(f, "  {it}"))
    }
}

/// Like `Display`, so that a failed test is readable.
impl fmt::Debug for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl std::error::Error for Violation {}

/// Something that has happened on a machine. It becomes a text only after a violation.
pub(super) enum Event {
    Text(String),
    Call(usize, GroupId, Call),
    End(usize, Result<(), Failure>),
    Parcel(Bytes),
    Stored(GroupId, Change),
    Apply(GroupId, LogId, Option<GroupId>),
    Admit(GroupId, LogId, Admission),
    Restore(GroupId, LogId),
    Remove(GroupId),
}

impl Event {
    pub(super) fn lines(&self) -> Vec<String> {
        vec![match self {
            Self::Text(text) => text.clone(),
            Self::Call(number, group, call) => format!("{group}: call {number} is {call:?}"),
            Self::End(number, result) => format!("call {number} ends with {result:?}"),
            Self::Parcel(bytes) => {
                let parcel = Parcel::decode(bytes.clone()).into_iter();
                return parcel.flat_map(|it| it.contents).map(describe).collect();
            }
            Self::Stored(group, Change::Append(entries)) => {
                let last = entries.last_id().unwrap_or_default();
                format!("{group}: stores {} entries to {last}", entries.len())
            }
            Self::Stored(group, change) => format!("{group}: stores {change:?}"),
            Self::Apply(group, id, None) => format!("{group}: applies {id}"),
            Self::Apply(group, id, Some(child)) => format!("{group}: splits off {child} at {id}"),
            Self::Admit(group, id, admission) => format!("{group}: snapshot {id}: {admission:?}"),
            Self::Restore(group, id) => format!("{group}: restores {id}"),
            Self::Remove(group) => format!("{group}: deletes its state"),
        }]
    }
}

fn describe((group, content): (GroupId, Content)) -> String {
    let (from, to, term, what) = match content {
        Content::Signal(it) => (it.from, it.to, it.term, format!("{:?}", it.kind)),
        Content::Message(it) => {
            let what = if let Body::AppendEntries(append) = &it.body {
                let (count, commit) = (append.entries.len(), append.leader_commit);
                format!("{count} entries after {}, commit {commit}", append.prev_log)
            } else if let Body::InstallSnapshot(snapshot) = &it.body {
                format!("snapshot {}", snapshot.last_included)
            } else {
                format!("{:?}", it.body)
            };
            (it.from, it.to, it.term, what)
        }
    };
    format!("{group}: {to} gets from {from} in term {term}: {what}")
}

/// A call of a client, for [`World::call`](super::World::call). Machines are numbered from 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Call {
    /// Writes a key, with a command that has this number of further bytes.
    Write(usize, usize),
    /// Reads a key.
    Read(usize),
    /// Splits the range before a key.
    Split(usize),
    /// Moves a replica from one machine to another.
    Move(u32, u32),
    /// Adds a replica on a machine.
    Add(u32),
    /// Removes the replica of a machine.
    Remove(u32),
    /// Hands the leadership to a machine.
    Transfer(u32),
}
