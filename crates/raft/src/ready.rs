//! The work that the application has to do for a node.

use std::sync::LazyLock;

use crate::basics::SoftState;
use crate::eraftpb::{Entry, HardState, Message, Snapshot};
use crate::held::Number;
use crate::read_only::ReadState;

/// All work that the application has to do now. Do all of it, and then pass the `Ready` to
/// [`RawNode::advance`](crate::RawNode::advance) or to one of the similar methods.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use = "a `Ready` contains work that you must do; if you drop it, the node can lose data"]
pub struct Ready {
    pub(crate) number: Number,
    pub(crate) ss: Option<SoftState>,
    pub(crate) hs: Option<HardState>,
    pub(crate) read_states: Vec<ReadState>,
    pub(crate) entries: Vec<Entry>,
    pub(crate) snapshot: RareSnapshot,
    pub(crate) persisted_messages: Vec<Message>,
    pub(crate) light: LightReady,
    pub(crate) must_sync: bool,
}

/// The snapshot of a [`Ready`]. It is nearly always empty, and then costs no time to create, move
/// and drop.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum RareSnapshot {
    Empty(&'static Snapshot),
    Received(Box<Snapshot>),
}

impl Default for RareSnapshot {
    #[inline]
    fn default() -> Self {
        static EMPTY: LazyLock<Snapshot> = LazyLock::new(Snapshot::default);
        Self::Empty(&EMPTY)
    }
}

impl Ready {
    /// Returns the number of this `Ready`. Pass it to
    /// [`RawNode::on_persist_ready`](crate::RawNode::on_persist_ready) when the writes are durable.
    #[must_use]
    pub const fn number(&self) -> u64 {
        self.number.own
    }

    /// Returns the leader and the role of this node, if one of them has changed. These values need
    /// not be stored.
    #[must_use]
    pub const fn ss(&self) -> Option<&SoftState> {
        self.ss.as_ref()
    }

    /// Returns the hard state to store, if it has changed: the term, the vote and the commit index.
    ///
    /// A `Ready` with [`must_sync`](Self::must_sync) can also repeat the hard state.
    #[must_use]
    pub const fn hs(&self) -> Option<&HardState> {
        self.hs.as_ref()
    }

    /// Returns the reads of this node for which an index is known. Answer a read when the state
    /// machine has applied the entry at its index.
    #[must_use]
    pub const fn read_states(&self) -> &Vec<ReadState> {
        &self.read_states
    }

    /// Removes and returns the [`read_states`](Self::read_states).
    pub fn take_read_states(&mut self) -> Vec<ReadState> {
        std::mem::take(&mut self.read_states)
    }

    /// Returns the entries to store. They replace all entries in the log from the index of the
    /// first new entry on.
    ///
    /// Store them before you send the [`persisted_messages`](Self::persisted_messages).
    #[must_use]
    pub const fn entries(&self) -> &Vec<Entry> {
        &self.entries
    }

    /// Removes and returns the [`entries`](Self::entries).
    pub fn take_entries(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.entries)
    }

    /// Returns the snapshot to store. It replaces the log and the state of the state machine. If
    /// there is no snapshot to store, returns an empty one.
    #[must_use]
    pub const fn snapshot(&self) -> &Snapshot {
        match &self.snapshot {
            RareSnapshot::Empty(empty) => empty,
            RareSnapshot::Received(snapshot) => snapshot,
        }
    }

    /// Returns the committed entries, which the application has to apply.
    #[must_use]
    pub const fn committed_entries(&self) -> &Vec<Entry> {
        self.light.committed_entries()
    }

    /// Removes and returns the [`committed_entries`](Self::committed_entries).
    pub fn take_committed_entries(&mut self) -> Vec<Entry> {
        self.light.take_committed_entries()
    }

    /// Returns the messages to send immediately.
    ///
    /// If a message contains a snapshot, report later whether the snapshot has arrived: see
    /// [`RawNode::report_snapshot`](crate::RawNode::report_snapshot).
    #[must_use]
    pub fn messages(&self) -> &[Message] {
        self.light.messages()
    }

    /// Removes and returns the [`messages`](Self::messages).
    pub fn take_messages(&mut self) -> Vec<Message> {
        self.light.take_messages()
    }

    /// Returns the messages that may be sent only after the snapshot, the entries and the hard
    /// state are durable.
    #[must_use]
    pub fn persisted_messages(&self) -> &[Message] {
        &self.persisted_messages
    }

    /// Removes and returns the [`persisted_messages`](Self::persisted_messages).
    pub fn take_persisted_messages(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.persisted_messages)
    }

    /// Returns true if the application must call fsync after the writes. Returns false if there is
    /// nothing to write, or only a new commit index that need not survive a loss of power. The
    /// commit index of a membership change must survive it.
    #[must_use]
    pub const fn must_sync(&self) -> bool {
        self.must_sync
    }
}

/// Further work for the application. It becomes available when the application has stored the
/// writes of a [`Ready`].
#[derive(Clone, Debug, Default, PartialEq)]
pub struct LightReady {
    pub(crate) commit_index: Option<u64>,
    pub(crate) committed_entries: Vec<Entry>,
    pub(crate) messages: Vec<Message>,
}

impl LightReady {
    /// Returns the commit index to store, if it has changed. This write needs no fsync.
    #[must_use]
    pub const fn commit_index(&self) -> Option<u64> {
        self.commit_index
    }

    /// Returns the committed entries, which the application has to apply.
    #[must_use]
    pub const fn committed_entries(&self) -> &Vec<Entry> {
        &self.committed_entries
    }

    /// Removes and returns the [`committed_entries`](Self::committed_entries).
    pub fn take_committed_entries(&mut self) -> Vec<Entry> {
        std::mem::take(&mut self.committed_entries)
    }

    /// Returns the messages to send.
    #[must_use]
    pub fn messages(&self) -> &[Message] {
        &self.messages
    }

    /// Removes and returns the [`messages`](Self::messages).
    pub fn take_messages(&mut self) -> Vec<Message> {
        std::mem::take(&mut self.messages)
    }
}
