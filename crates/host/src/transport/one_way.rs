//! The peers that connect to this host, but accept no connection from it. A firewall or a wrong
//! address has this effect.
//!
//! Such a peer stores no entry, although its keepalives arrive. So this host drops its frames, and
//! all other parts see a silent host.
//!
//! **Invariant:** while this host drops the frames of a peer, it keeps trying to connect.
//! Afterwards, the peer learns of the loss.

use std::time::Duration;

use super::Transport;
use super::channel::Channel;
use crate::status::problem::Problem;
use crate::tuning::{ONE_WAY_TIME, SILENCE_TIMEOUT};

#[derive(Default)]
pub(super) struct OneWay {
    /// The time since which the peer is heard, but its channels fail.
    pub(super) since: Option<Duration>,
    /// `None` until its frames are dropped.
    pub(super) problem: Option<Problem>,
    pub(super) is_heard: bool,
}

impl Transport {
    /// Marks each peer that has been heard for `ONE_WAY_TIME` while no connection to it opens, so
    /// that its frames are dropped. When this ends, closes the links from that peer, so that it
    /// notices the loss. Runs in each tick.
    pub(super) fn review_one_way_peers(&mut self) {
        let now = self.connections.now;
        let limit = self.connections.extended(ONE_WAY_TIME);
        let mut ended = Vec::new();
        for (&id, peer) in &mut self.peers {
            let cannot_connect = peer.channels.iter().any(|channel| channel.is_lost)
                && !peer.channels.iter().any(Channel::is_open);
            peer.one_way.is_heard = now - peer.heard <= self.connections.extended(SILENCE_TIMEOUT);
            // A known problem outlasts silence, because a pause or a restart of the peer does not
            // open its port.
            let is_one_way =
                cannot_connect && (peer.one_way.is_heard || peer.one_way.problem.is_some());
            planted!(HeardIsWorking => let is_one_way = false);
            if !is_one_way {
                if std::mem::take(&mut peer.one_way).problem.is_some() {
                    ended.push(id);
                }
            } else if peer.heard > *peer.one_way.since.get_or_insert(now) + limit {
                let address = peer.address.clone().unwrap_or_default();
                peer.one_way.problem = Some(Problem::CannotConnect {
                    last_attempt: self.connections.last_attempt(&address),
                    address,
                    member: None,
                });
            }
        }
        ended.into_iter().for_each(|it| self.close_links_from(it));
    }
}
