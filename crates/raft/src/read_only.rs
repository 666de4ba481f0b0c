//! Linearizable reads.

/// How a leader confirms that it still leads, before a read is answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadOnlyOption {
    /// The leader asks a majority of the voters.
    #[default]
    Safe,
    /// Has the same effect as [`Safe`](Self::Safe), because this crate does not use leases.
    ///
    /// For reads without a message to the other nodes, use the crate [`almadia`] directly, and
    /// enable its [`lease_reads`](almadia::ConfigBuilder::lease_reads) on all nodes.
    LeaseBased,
}

/// A read that can be answered when the state machine has applied the entry at `index`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadState {
    /// The index of the entry that the state machine must have applied before the read is answered.
    pub index: u64,
    /// The context that was passed to [`RawNode::read_index`](crate::RawNode::read_index).
    pub request_ctx: Vec<u8>,
}
