//! The hosts that lead the groups. A call to such a host saves one way through the network.
//!
//! A reply names the leader by its id, because no host knows the URLs under which a client reaches
//! the others. The client asks each of its URLs for the id in the background. So no call waits for
//! a host that has not answered since its last failure.

use std::collections::HashMap;
use std::time::{Duration, Instant};

const MAX_GROUPS: usize = 100_000;
/// The shortest time between two searches. A leader can be missing among the URLs forever.
const SEARCH_PAUSE: Duration = Duration::from_secs(10);

pub(super) struct Leaders {
    /// The id of the host behind each URL.
    hosts: Vec<Option<u64>>,
    groups: HashMap<String, u64>,
    next_search: Option<Instant>,
}

impl Leaders {
    pub(super) fn new(urls: usize) -> Self {
        Self {
            hosts: vec![None; urls],
            groups: HashMap::new(),
            next_search: None,
        }
    }

    /// Returns the position of the URL of the leader.
    pub(super) fn of(&self, group: &str) -> Option<usize> {
        let leader = *self.groups.get(group)?;
        self.hosts.iter().position(|&it| it == Some(leader))
    }

    /// Records the id behind a URL, or `None` after its failure.
    pub(super) fn set_host(&mut self, at: usize, id: Option<u64>) {
        self.hosts[at] = id;
    }

    /// Records that the host at a URL has passed a call to a leader. Returns whether to ask all
    /// URLs for their ids now.
    pub(super) fn passed_on(
        &mut self,
        at: usize,
        (group, leader): (&str, u64),
        now: Instant,
    ) -> bool {
        if self.hosts.len() == 1 {
            return false;
        }
        if self.groups.len() >= MAX_GROUPS {
            self.groups.clear();
        }
        self.groups.insert(group.to_owned(), leader);
        // The URL leads to another host now, or to a load balancer.
        self.hosts[at].take_if(|it| *it == leader);
        let searches = !self.hosts.contains(&Some(leader)) && self.next_search <= Some(now);
        if searches {
            self.next_search = Some(now + SEARCH_PAUSE);
        }
        searches
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_that_has_answered_gets_calls() {
        let (mut leaders, now) = (Leaders::new(3), Instant::now());
        assert!(leaders.passed_on(0, ("a", 7), now));
        assert_eq!(leaders.of("a"), None);
        leaders.set_host(2, Some(7));
        assert_eq!((leaders.of("a"), leaders.of("b")), (Some(2), None));
        assert!(!leaders.passed_on(0, ("b", 7), now + SEARCH_PAUSE));
        leaders.set_host(2, None);
        assert_eq!((leaders.of("a"), leaders.of("b")), (None, None));
    }

    #[test]
    fn a_load_balancer_causes_few_searches() {
        let (mut leaders, now) = (Leaders::new(2), Instant::now());
        assert!(leaders.passed_on(0, ("a", 7), now));
        leaders.set_host(1, Some(7));
        assert!(!leaders.passed_on(1, ("a", 7), now));
        assert_eq!(leaders.of("a"), None);
        assert!(leaders.passed_on(0, ("a", 7), now + SEARCH_PAUSE));
        assert!(!Leaders::new(1).passed_on(0, ("a", 7), now));
    }
}
