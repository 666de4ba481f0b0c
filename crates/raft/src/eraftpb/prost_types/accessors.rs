//! The methods that read and change the fields of the messages.

use std::sync::LazyLock;

use super::{
    ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, ConfState,
    Entry, EntryType, HardState, Message, MessageType, Snapshot, SnapshotMetadata,
};
use crate::basics::Data;

macro_rules! accessor {
    (number $field:ident: $type:ty, $get:ident $set:ident) => {
        /// Returns the field of this name.
        #[must_use]
        pub const fn $get(&self) -> $type {
            self.$field
        }

        /// Sets the field of this name.
        pub const fn $set(&mut self, value: $type) {
            self.$field = value;
        }
    };
    (kind $field:ident: $type:ty, $get:ident) => {
        /// Returns the field of this name.
        #[must_use]
        pub fn $get(&self) -> $type {
            self.$field()
        }
    };
    (list $field:ident: [$item:ty] $type:ty, $get:ident $set:ident $mut:ident $take:ident) => {
        /// Returns the field of this name.
        #[must_use]
        pub fn $get(&self) -> &[$item] {
            &self.$field
        }

        /// Sets the field of this name.
        pub fn $set(&mut self, value: $type) {
            self.$field = value;
        }

        /// Returns the field of this name, to change it.
        pub const fn $mut(&mut self) -> &mut $type {
            &mut self.$field
        }

        /// Removes and returns the content of the field of this name.
        pub fn $take(&mut self) -> $type {
            std::mem::take(&mut self.$field)
        }
    };
    (message $field:ident: $type:ty, $get:ident $set:ident $mut:ident $take:ident $has:ident) => {
        /// Returns the field of this name, or an empty value if the field is not set.
        #[must_use]
        pub fn $get(&self) -> &$type {
            self.$field
                .as_ref()
                .unwrap_or_else(|| <$type>::default_ref())
        }

        /// Sets the field of this name.
        pub fn $set(&mut self, value: $type) {
            self.$field = Some(value);
        }

        /// Returns a mutable reference to the field of this name. If the field is not set, sets it
        /// to an empty value first.
        pub fn $mut(&mut self) -> &mut $type {
            self.$field.get_or_insert_default()
        }

        /// Removes and returns the content of the field of this name. Returns an empty value if the
        /// field is not set.
        pub fn $take(&mut self) -> $type {
            self.$field.take().unwrap_or_default()
        }

        /// Returns whether the field of this name is set.
        #[must_use]
        pub const fn $has(&self) -> bool {
            self.$field.is_some()
        }
    };
}

macro_rules! accessors {
    ($($name:ident { $($clear:ident ($kind:ident $field:ident $($rest:tt)+))+ })+) => {$(
        impl $name {
            $(
                accessor!($kind $field $($rest)+);

                /// Sets the field of this name to its default value.
                pub fn $clear(&mut self) {
                    self.$field = Default::default();
                }
            )+

            /// Creates an empty message.
            #[must_use]
            pub fn new_() -> Self {
                Self::default()
            }

            /// Returns an empty message.
            #[must_use]
            pub fn default_ref() -> &'static Self {
                static EMPTY: LazyLock<$name> = LazyLock::new(Default::default);
                &EMPTY
            }
        }
    )+};
}

accessors! {
    Entry {
        clear_entry_type (kind entry_type: EntryType, get_entry_type)
        clear_term (number term: u64, get_term set_term)
        clear_index (number index: u64, get_index set_index)
        clear_data (list data: [u8] Data, get_data set_data mut_data take_data)
        clear_sync_log (number sync_log: bool, get_sync_log set_sync_log)
        clear_context (list context: [u8] Data, get_context set_context mut_context take_context)
    }
    SnapshotMetadata {
        clear_conf_state (message conf_state: ConfState, get_conf_state set_conf_state mut_conf_state take_conf_state has_conf_state)
        clear_index (number index: u64, get_index set_index)
        clear_term (number term: u64, get_term set_term)
    }
    Snapshot {
        clear_data (list data: [u8] Data, get_data set_data mut_data take_data)
        clear_metadata (message metadata: SnapshotMetadata, get_metadata set_metadata mut_metadata take_metadata has_metadata)
    }
    Message {
        clear_msg_type (kind msg_type: MessageType, get_msg_type)
        clear_to (number to: u64, get_to set_to)
        clear_from (number from: u64, get_from set_from)
        clear_term (number term: u64, get_term set_term)
        clear_log_term (number log_term: u64, get_log_term set_log_term)
        clear_index (number index: u64, get_index set_index)
        clear_entries (list entries: [Entry] Vec<Entry>, get_entries set_entries mut_entries take_entries)
        clear_commit (number commit: u64, get_commit set_commit)
        clear_snapshot (message snapshot: Snapshot, get_snapshot set_snapshot mut_snapshot take_snapshot has_snapshot)
        clear_reject (number reject: bool, get_reject set_reject)
        clear_reject_hint (number reject_hint: u64, get_reject_hint set_reject_hint)
        clear_context (list context: [u8] Data, get_context set_context mut_context take_context)
        clear_request_snapshot (number request_snapshot: u64, get_request_snapshot set_request_snapshot)
        clear_deprecated_priority (number deprecated_priority: u64, get_deprecated_priority set_deprecated_priority)
        clear_commit_term (number commit_term: u64, get_commit_term set_commit_term)
        clear_priority (number priority: i64, get_priority set_priority)
    }
    HardState {
        clear_term (number term: u64, get_term set_term)
        clear_vote (number vote: u64, get_vote set_vote)
        clear_commit (number commit: u64, get_commit set_commit)
    }
    ConfState {
        clear_voters (list voters: [u64] Vec<u64>, get_voters set_voters mut_voters take_voters)
        clear_learners (list learners: [u64] Vec<u64>, get_learners set_learners mut_learners take_learners)
        clear_voters_outgoing (list voters_outgoing: [u64] Vec<u64>, get_voters_outgoing set_voters_outgoing mut_voters_outgoing take_voters_outgoing)
        clear_learners_next (list learners_next: [u64] Vec<u64>, get_learners_next set_learners_next mut_learners_next take_learners_next)
        clear_auto_leave (number auto_leave: bool, get_auto_leave set_auto_leave)
    }
    ConfChange {
        clear_id (number id: u64, get_id set_id)
        clear_change_type (kind change_type: ConfChangeType, get_change_type)
        clear_node_id (number node_id: u64, get_node_id set_node_id)
        clear_context (list context: [u8] Data, get_context set_context mut_context take_context)
    }
    ConfChangeSingle {
        clear_change_type (kind change_type: ConfChangeType, get_change_type)
        clear_node_id (number node_id: u64, get_node_id set_node_id)
    }
    ConfChangeV2 {
        clear_transition (kind transition: ConfChangeTransition, get_transition)
        clear_changes (list changes: [ConfChangeSingle] Vec<ConfChangeSingle>, get_changes set_changes mut_changes take_changes)
        clear_context (list context: [u8] Data, get_context set_context mut_context take_context)
    }
}

macro_rules! variants {
    ($($name:ident { $($variant:ident)+ })+) => {$(
        impl $name {
            /// Returns all variants.
            #[must_use]
            pub const fn values() -> &'static [Self] {
                &[$(Self::$variant),+]
            }

            /// Returns the name of this variant.
            #[must_use]
            pub const fn as_str_name(&self) -> &'static str {
                match self {
                    $(Self::$variant => stringify!($variant),)+
                }
            }

            /// Returns the variant with this name.
            #[must_use]
            pub fn from_str_name(value: &str) -> Option<Self> {
                Self::values().iter().copied().find(|it| it.as_str_name() == value)
            }
        }
    )+};
}

variants! {
    EntryType {
        EntryNormal EntryConfChange EntryConfChangeV2
    }
    MessageType {
        MsgHup MsgBeat MsgPropose MsgAppend MsgAppendResponse MsgRequestVote
        MsgRequestVoteResponse MsgSnapshot MsgHeartbeat MsgHeartbeatResponse MsgUnreachable MsgSnapStatus
        MsgCheckQuorum MsgTransferLeader MsgTimeoutNow MsgReadIndex MsgReadIndexResp MsgRequestPreVote
        MsgRequestPreVoteResponse
    }
    ConfChangeTransition {
        Auto Implicit Explicit
    }
    ConfChangeType {
        AddNode RemoveNode AddLearnerNode
    }
}
