//! The values of all public getters of a node after one call, in a form that both crates share.

macro_rules! shown {
    ($($name:ident)*) => {
        /// Each field has the name of its getter. A set of ids is a set of bits, a value of each
        /// member is one byte, and a list is a checksum, which is 0 if the list is empty.
        #[derive(Clone, Copy, Debug, Default)]
        pub(crate) struct Shown {
            $(pub(crate) $name: u64,)*
        }

        impl Shown {
            /// Returns the name and both values of each getter that differs.
            pub(super) fn differences(&self, other: &Self) -> Vec<(&'static str, u64, u64)> {
                let mut found = Vec::new();
                $(if self.$name != other.$name {
                    found.push((stringify!($name), self.$name, other.$name));
                })*
                found
            }
        }
    };
}

shown! {
    // `RawNode`
    has_ready snap status
    // The fields of `Raft`
    id term vote state leader_id lead_transferee pending_conf_index election_elapsed check_quorum
    pre_vote priority max_inflight max_msg_size read_states pending_request_snapshot msgs
    // The methods of `Raft`
    soft_state hard_state election_timeout heartbeat_timeout heartbeat_elapsed
    randomized_election_timeout pass_election_timeout has_pending_conf should_bcast_commit
    commit_to_current_term apply_to_current_term promotable pending_read_count ready_read_count
    in_lease inflight_buffers_size uncommitted_size group_commit check_group_commit_consistent
    // `RaftLog`
    committed persisted applied first_index last_index last_term log_term term_before_log match_term is_up_to_date
    commit_info entries slice all_entries has_next_entries has_next_entries_since next_entries
    next_entries_since snapshot
    // The number of membership changes after `applied`
    unapplied_changes
    // `ProgressTracker` and its `Configuration`
    voters learners learners_next auto_leave to_conf_state is_singleton has_quorum votes
    tally_votes maximal_committed_index members
    // The `Progress` of each member
    matched next_idx progress_state paused is_paused pending_snapshot recent_active committed_index
    // What the call has returned. This includes the getters of `Ready` and `LightReady`.
    result number ss hs must_sync ready_entries ready_snapshot ready_read_states committed_entries
    messages persisted_messages commit_index
}

/// The calls that a program has made for one request of the world.
#[derive(Default)]
pub(crate) struct Trace {
    pub(crate) is_on: bool,
    pub(crate) calls: Vec<(&'static str, Shown)>,
    /// The number of calls while the trace was off.
    pub(crate) unrecorded: usize,
    /// The number of `Ready`s that the run loop must take, whatever `has_ready` returns.
    pub(crate) passes: Option<usize>,
}
