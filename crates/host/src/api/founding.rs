//! How to start a cluster whose hosts already have the same data, because another program has
//! replicated it. This migrates a service to this crate.

use std::collections::BTreeMap;

use super::builder::HostBuilder;
use super::replicated::Replicated;
use crate::cluster::{find_cluster, start};
use crate::error::OpenError;
use crate::machine::Machine;
use crate::membership::{ClusterId, HostId, Member, Plan};

/// A member of the new cluster that [`HostBuilder::found`] starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstMember {
    /// The id of the replica, which is not 0. No other replica may ever have the same id.
    /// [Placement](crate::Placement::enable) needs ids below 2^54, and many JSON clients round
    /// those above 2^53.
    pub replica: u64,
    /// The name of the member, which is the [name](HostBuilder::name) of its host.
    pub name: String,
    /// The address at which the other hosts reach this host.
    pub address: String,
}

impl HostBuilder {
    /// Starts a new cluster whose hosts already have the same state, because another program has
    /// replicated it. Call this on all of these hosts, with a new directory and these arguments:
    ///
    /// * `cluster` is a new random number, the same on all hosts. Many JSON clients round a number
    ///   above 2^53.
    /// * `replica` is the id of this host in `members`.
    /// * `members` is the same on all hosts. Set [`name`](Self::name) to the name that this host
    ///   has in `members`.
    /// * `machine` already contains the state.
    ///
    /// When the host is started again, its directory already belongs to the cluster. This function
    /// then does the same as [`open`](Self::open).
    ///
    /// If a host loses its directory later, do not call this function on it again. The replica has
    /// forgotten its votes, and could vote twice in the same term. Instead, start the host with the
    /// [list of the cluster](Self::cluster) or with [`join`](Self::join), and call
    /// [`open`](Self::open). The host then gets a new replica id.
    ///
    /// # Errors
    ///
    /// The same errors as [`open`](Self::open), and [`OpenError::Identity`] if `members` does not
    /// contain `replica`.
    #[doc(alias = "bootstrap", alias = "migrate")]
    pub fn found<M: Machine>(
        self,
        cluster: u64,
        replica: u64,
        members: &[FirstMember],
        machine: M,
    ) -> Result<Replicated<M>, OpenError> {
        let members = members.iter().map(|it| {
            let name = it.name.clone();
            let address = it.address.clone();
            (HostId(it.replica), Member { name, address })
        });
        let plan = Plan {
            cluster: ClusterId(cluster),
            members: members.collect(),
        };
        let first = (plan, HostId(replica), machine);
        self.start(|settings, files, _| start::found(settings, files, first))
    }

    /// Asks the hosts at the [configured addresses](Self::cluster) to which cluster they belong.
    /// Returns the id of a cluster that was [founded](Self::found) with at least one of the members
    /// in `known`, or `None` if no host belongs to such a cluster. `known` contains the addresses
    /// of members, by their replica ids. Does not use the directory of this host. Blocks the thread
    /// for up to two seconds, and while DNS resolves the addresses.
    ///
    /// # Errors
    ///
    /// If a certificate or a key cannot be used, or the system has no more sockets.
    pub fn find_cluster(&self, known: &BTreeMap<u64, String>) -> Result<Option<u64>, OpenError> {
        find_cluster(self.listed(), known, &mut self.environment()?)
    }
}
