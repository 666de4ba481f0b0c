//! How hosts that start with empty directories agree on a new cluster.
//!
//! Decides which replicas belong to the new cluster, and when their Raft nodes may start. This code
//! uses neither sockets nor files.
//!
//! Each host is configured with a list of addresses. Every few ticks, and after each change, it
//! exchanges a [`Greeting`] with each of them. If its [`Identity`] changes as a result, the host
//! stores the new identity before it sends anything else.
//!
//! Hosts can plan several clusters at the same time, but only one of these clusters can start. Each
//! plan contains all listed hosts, and a cluster starts only with a majority of them. Any two
//! majorities have at least one host in common. The directory of this common host never belongs to
//! two clusters, so a second cluster cannot start.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::clock::Tick;
use crate::membership::{ClusterId, Greeting, HostId, Identity, Member, Plan};
use crate::small::SortedMap;
use crate::tuning::GREETING_TICKS;

/// The next step of a host: see [`Formation::decide`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Next {
    /// Continue to exchange greetings. The value tells the user why the host has to wait.
    Wait(Waiting),
    /// Store the changed [`Formation::identity`] before the host sends anything else. Then call
    /// [`Formation::decide`] again.
    Store,
    /// Start the Raft nodes with the members of the plan. If this host is not one of these members,
    /// it then asks the cluster to add it.
    Start,
}

/// The reason why a host does not belong to a cluster yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Waiting {
    /// No host answers at these configured addresses.
    Unreachable(Vec<String>),
    /// The hosts at these addresses are configured with a different list of addresses than this
    /// host.
    ListsDiffer(Vec<String>),
    /// Several hosts have this name. Names must be unique in a cluster.
    SameName(String),
    /// Another host still has to plan the cluster or to store the plan.
    ForOthers,
    /// The hosts at these addresses belong to different clusters, so this host does not know which
    /// cluster to join.
    Clusters(Vec<String>),
    /// This host may only join an existing cluster, and has not found one yet.
    ForCluster,
}

impl fmt::Display for Waiting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable(addresses) => write!(
                f,
                "no host answers at {}. Start it, or correct the list of the cluster. If the cluster exists already, list one of its running hosts",
                addresses.join(", ")
            ),
            Self::ListsDiffer(addresses) => write!(
                f,
                "the hosts at {} have a different list of the cluster. Use the same list on all hosts",
                addresses.join(", ")
            ),
            Self::SameName(name) => write!(
                f,
                "several hosts are named {name}. Give each host a different name"
            ),
            Self::ForOthers => f.write_str("the hosts are forming a cluster"),
            Self::ForCluster => f.write_str(
                "no host of a cluster answers. Start the cluster, correct the list of its hosts, or add this host to the cluster",
            ),
            Self::Clusters(addresses) => write!(
                f,
                "the hosts at {} belong to different clusters. Stop the hosts of the wrong cluster, or correct the list",
                addresses.join(", ")
            ),
        }
    }
}

/// The state of a host that does not belong to a cluster yet.
#[derive(Clone, Debug)]
pub struct Formation {
    greeting: Greeting,
    /// The id that the new cluster gets if this host plans it.
    random: ClusterId,
    /// The last greeting from each address, and the tick at which it arrived.
    greetings: SortedMap<String, (Greeting, Tick)>,
    /// The addresses at which the same replica has answered as at another one, until it answers
    /// there again. Either a host has two addresses, or it has moved. In the second case, a plan
    /// would lack the host that has the old address now.
    ambiguous: BTreeSet<String>,
    now: Tick,
    /// Whether the host may only join an existing cluster, and not form a new one.
    only_joins: bool,
    /// Whether hosts of an existing cluster call this one. The listed hosts may be members that
    /// have all lost their directories.
    pub(super) is_expected: bool,
}

impl Formation {
    /// Creates the state of a host.
    ///
    /// `greeting` contains the stored identity and the settings of this host. `random` becomes the
    /// id of the cluster if this host plans one, so each host needs a different random number.
    #[must_use]
    pub const fn new(greeting: Greeting, random: ClusterId) -> Self {
        Self {
            greeting,
            random,
            greetings: SortedMap::new(),
            ambiguous: BTreeSet::new(),
            now: Tick::START,
            only_joins: false,
            is_expected: false,
        }
    }

    /// Makes the host join an existing cluster, and never form a new one.
    ///
    /// The host then also accepts greetings from addresses that are not in its list. So a member of
    /// a cluster can contact this host, and this host joins that cluster.
    #[must_use]
    pub const fn only_joining(mut self) -> Self {
        self.only_joins = true;
        self
    }

    /// Returns the current identity of this host. If it has changed, the host has to store it: see
    /// [`Next::Store`].
    #[must_use]
    pub const fn identity(&self) -> &Identity {
        &self.greeting.identity
    }

    /// Returns the greeting that this host sends to all listed addresses.
    #[must_use]
    pub const fn greeting(&self) -> &Greeting {
        &self.greeting
    }

    /// Advances the clock by one tick.
    pub const fn tick(&mut self) {
        self.now = self.now.next();
    }

    /// Records a greeting from the host at this address.
    ///
    /// The list of addresses contains this host too, so the greeting can come from this host
    /// itself. Greetings from addresses outside the list are ignored, unless this host [only
    /// joins](Self::only_joining) a cluster.
    pub fn greeted(&mut self, address: &str, greeting: Greeting) {
        if !self.only_joins && !self.greeting.listed.contains(address) {
            return;
        }
        let replica = greeting.identity.replica;
        let greetings = &mut self.greetings;
        let earlier = greetings.insert(address.to_owned(), (greeting, self.now));
        self.ambiguous.remove(address);
        let all = greetings.iter();
        let same = all.filter(|(_, (other, _))| other.identity.replica == replica);
        if earlier.is_none_or(|(old, _)| old.identity.replica != replica)
            && same.clone().count() > 1
        {
            self.ambiguous
                .extend(same.map(|(address, _)| address.clone()));
        }
    }

    /// Returns the addresses that have to answer again before this host plans a cluster.
    pub(super) const fn ambiguous(&self) -> &BTreeSet<String> {
        &self.ambiguous
    }

    /// Returns the next step of this host, based on the latest greetings.
    pub fn decide(&mut self) -> Next {
        if self.greeting.identity.has_started {
            return Next::Start;
        }
        let me = self.greeting.identity.replica;
        let identities = self.hosts().map(|(at, host)| (at, &host.identity));
        let others = Vec::from_iter(identities.filter(|(_, host)| host.replica != me));
        let plans = |has_started| {
            let hosts = others.iter().map(|&(_, host)| host);
            let hosts = hosts.filter(move |it| it.has_started == has_started);
            hosts.filter_map(|it| it.plan.as_ref())
        };

        // If a cluster has started already, this host adopts its plan, even if it is not one of the
        // planned members.
        if let Some(plan) = plans(true).min() {
            let is_other = plans(true).any(|other| other.cluster != plan.cluster);
            if is_other {
                let started = others.iter().filter(|(_, host)| host.has_started);
                let addresses = started.map(|&(address, _)| address.to_owned());
                return Next::Wait(Waiting::Clusters(addresses.collect()));
            }
            let plan = plan.clone();
            return self.store(Some(plan), true);
        }
        if self.only_joins || self.is_expected {
            return Next::Wait(Waiting::ForCluster);
        }
        // As long as the hosts have not started, all of them change to the same plan.
        let own = self.greeting.identity.plan.as_ref();
        let offered = plans(false).filter(|plan| plan.members.contains_key(&me));
        let best = offered.chain(own).min().cloned();
        if best.is_some() && best.as_ref() != own {
            return self.store(best, false);
        }
        let Some(plan) = best else {
            return self.plan();
        };
        let (stored, gone) = Self::support(&plan, me, &others);
        let have_all_stored = stored + gone == plan.members.len();
        planted!(TwoClusters => let have_all_stored = true);
        if !plan.is_majority(plan.members.len() - gone) {
            // The planned cluster can never start.
            self.store(None, false)
        } else if have_all_stored {
            self.store(Some(plan), true)
        } else {
            Next::Wait(self.waiting())
        }
    }

    /// Returns two numbers: how many planned members have stored the plan, and how many are gone. A
    /// member is gone if another replica answers at its address, because the host has lost its
    /// directory.
    fn support(plan: &Plan, me: HostId, others: &[(&str, &Identity)]) -> (usize, usize) {
        let (mut stored, mut gone) = (0, 0);
        for (&member, Member { address, .. }) in &plan.members {
            let host = others.iter().find(|(_, host)| host.replica == member);
            if member == me || host.is_some_and(|(_, host)| host.plan.as_ref() == Some(plan)) {
                stored += 1;
            } else if host.is_none() && others.iter().any(|(at, _)| at == address) {
                gone += 1;
            }
        }
        (stored, gone)
    }

    /// Plans a new cluster of all listed hosts, or returns the reason why this is not possible yet.
    ///
    /// All hosts must answer with the same list, and none may have a plan already. Only the host
    /// with the lowest replica id plans the cluster, so that there is usually one plan.
    fn plan(&mut self) -> Next {
        let waiting = self.waiting();
        let me = self.greeting.identity.replica;
        let is_first = self.hosts().all(|(_, host)| host.identity.replica >= me);
        let are_empty = self.hosts().all(|(_, host)| host.identity.plan.is_none());
        if waiting != Waiting::ForOthers || !is_first || !are_empty || !self.ambiguous.is_empty() {
            return Next::Wait(waiting);
        }
        let members = self.hosts().map(|(address, host)| {
            let name = host.name.as_deref().unwrap_or(address).to_owned();
            let address = address.to_owned();
            (host.identity.replica, Member { name, address })
        });
        let members: BTreeMap<HostId, Member> = members.collect();
        let mut names = BTreeSet::new();
        if let Some(member) = members.values().find(|it| !names.insert(&it.name)) {
            return Next::Wait(Waiting::SameName(member.name.clone()));
        }
        let cluster = self.random;
        self.store(Some(Plan { cluster, members }), false)
    }

    /// Adopts a plan, or drops it, and returns the step that persists this decision. `has_started`
    /// makes the decision final.
    fn store(&mut self, plan: Option<Plan>, has_started: bool) -> Next {
        self.greeting.identity.plan = plan;
        self.greeting.identity.has_started = has_started;
        planted!(PlanLost => if has_started { return Next::Start });
        planted!(PlanLost => return Next::Wait(Waiting::ForOthers));
        Next::Store
    }

    /// Returns the addresses and the greetings of the hosts that have answered recently.
    fn hosts(&self) -> impl Iterator<Item = (&str, &Greeting)> {
        let is_fresh =
            |&(_, (_, at)): &(&String, &(Greeting, Tick))| self.now - at <= GREETING_TICKS;
        let fresh = self.greetings.iter().filter(is_fresh);
        fresh.map(|(address, (greeting, _))| (&**address, greeting))
    }

    /// Returns the first obstacle to forming the cluster: silent addresses, then differing lists.
    /// `ForOthers` means that there is neither.
    fn waiting(&self) -> Waiting {
        let reachable: BTreeSet<&str> = self.hosts().map(|(address, _)| address).collect();
        let listed = &self.greeting.listed;
        let missing = listed.iter().filter(|it| !reachable.contains(it.as_str()));
        let missing: Vec<String> = missing.cloned().collect();
        if !missing.is_empty() {
            return Waiting::Unreachable(missing);
        }
        let differing = self.hosts().filter(|(_, host)| host.listed != *listed);
        let differing: Vec<String> = differing.map(|(address, _)| address.to_owned()).collect();
        if !differing.is_empty() {
            return Waiting::ListsDiffer(differing);
        }
        Waiting::ForOthers
    }
}
