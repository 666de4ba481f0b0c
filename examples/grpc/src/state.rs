//! The replicated state. It lives in memory: a node rebuilds it from its snapshot and its log.

use std::collections::BTreeMap;

use almadia::{Bytes, MemberChange, MembershipChange};
use anyhow::{Result, bail};
use prost::Message;

use crate::rpc::{Operation, Put, Request};

/// The data of a snapshot is the encoding of this struct.
#[derive(Clone, PartialEq, Message)]
pub struct State {
    #[prost(btree_map = "string, string", tag = 1)]
    pub values: BTreeMap<String, String>,
    /// The addresses of the members, by id.
    #[prost(btree_map = "uint64, string", tag = 2)]
    pub addresses: BTreeMap<u64, String>,
    /// The ids of former members. No node may use them again.
    #[prost(uint64, repeated, tag = 3)]
    pub removed: Vec<u64>,
}

/// Returns a bound for the size of a key and its value in a snapshot.
pub fn pair_bytes(key: &str, value: &str) -> u64 {
    (key.len() + value.len() + 12) as u64
}

impl State {
    /// Returns the sum of `pair_bytes`.
    pub fn bytes(&self) -> u64 {
        self.values.iter().map(|it| pair_bytes(it.0, it.1)).sum()
    }

    /// Applies a committed command, and updates the result of `bytes`. An error stops the node: if
    /// it skipped a command that its peers understand, its state would differ from theirs.
    pub fn apply(&mut self, command: &Bytes, bytes: &mut u64) -> Result<()> {
        let Some(Operation::Put(Put { key, value })) = Request::decode(&**command)?.operation
        else {
            bail!("the log contains an unknown command");
        };
        if let Some(old) = self.values.remove(&key) {
            *bytes -= pair_bytes(&key, &old);
        }
        if let Some(value) = value {
            *bytes += pair_bytes(&key, &value);
            self.values.insert(key, value);
        }
        Ok(())
    }

    /// Applies a membership change that the node has accepted.
    pub fn change_members(&mut self, change: &MembershipChange) -> Result<()> {
        for member in &change.changes {
            match member {
                MemberChange::AddLearner(id) => {
                    let address = String::from_utf8(change.context.to_vec())?;
                    self.addresses.insert(id.get(), address);
                }
                MemberChange::Remove(id) => {
                    if self.addresses.remove(&id.get()).is_some() {
                        self.removed.push(id.get());
                    }
                }
                MemberChange::AddVoter(_) | MemberChange::Nothing => {}
            }
        }
        Ok(())
    }
}
