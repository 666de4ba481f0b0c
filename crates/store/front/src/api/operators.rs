//! The parameters of some methods for operators. These methods are the same in the current server
//! and in the server of the first release.

use serde::Deserialize;

use super::{Encoding, RpcError};
use crate::keys::check_key;

/// The parameters of `cluster.split`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Split {
    key: String,
    #[serde(default)]
    encoding: Encoding,
}

impl Split {
    /// Returns the key at which the region is split. It becomes the first key of the new region.
    ///
    /// # Errors
    ///
    /// If the key is empty or too long. Also if the encoding is base64, but the key is not valid
    /// base64.
    pub fn into_key(self) -> Result<Vec<u8>, RpcError> {
        let key = self.encoding.read(self.key)?;
        check_key(&key)?;
        Ok(key)
    }
}

/// The parameters of `cluster.remove_node`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RemoveNode {
    /// The id of the node.
    pub node: u64,
}

/// The parameters of `cluster.transfer_leader`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// The id of the node that has to become the leader.
    pub to: u64,
    /// The id of the region whose leader changes. `None` stands for all regions.
    pub region: Option<u64>,
}
