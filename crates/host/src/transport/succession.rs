//! The callers whose start is not the recorded one. Such a caller has been restarted, or it runs on
//! a copy of the directory of a running host. Its numbers are the same in both cases.
//!
//! So the caller waits, while this host asks for a greeting at the known addresses of its earlier
//! start. An open link would prove nothing, because a dead connection can look alive.
//!
//! **Invariant:** nothing in the `Hello` of such a caller has an effect before the end of this
//! probe. A start that answers the probe is never displaced.

use std::collections::VecDeque;
use std::time::Duration;

use super::connections::Connections;
use super::net::Link;
use super::wire::{Hello, HelloAnswer};
use super::{Role, Transport};
use crate::membership::{Features, Greeting, Start};
use crate::tuning::{PING_INTERVAL, SUCCESSION_TIMEOUT};

/// A request for the greeting of the earlier start of a caller.
pub(super) struct StartProbe {
    caller: Link,
    hello: Box<Hello>,
    began: Duration,
}

/// What a probe has shown about its caller.
enum ProbeResult {
    /// No other process of this host answers.
    Alone,
    /// The earlier start still runs.
    Copy,
    /// Another process of this host may run. The caller tries again.
    Unclear,
}

impl StartProbe {
    /// Gives up in time for the handshake of the caller.
    pub(super) fn tick(&self, link: Link, connections: &mut Connections) {
        if connections.now - self.began >= connections.extended(SUCCESSION_TIMEOUT) {
            connections.close(link);
        }
    }
}

impl Transport {
    /// Answers a caller, after a probe if another start of its host is recorded.
    pub(super) fn called(&mut self, caller: Link, hello: Box<Hello>) {
        if let Some(refusal) = self.certificate_refusal(caller, &hello) {
            return self.turn_away(caller, &hello, &refusal);
        }
        let has_other_start = hello.cluster.is_some()
            && hello.cluster == self.cluster
            && self.starts.has_other(hello.from, hello.start);
        planted!(CopyDisplaces => let has_other_start = false);
        let Some(peer) = self.peers.get(&hello.from).filter(|_| has_other_start) else {
            return self.admit(caller, &hello);
        };
        let announced = peer.announced.iter();
        let announced = announced.filter(|&it| Some(it) != peer.address.as_ref());
        let addresses = VecDeque::from_iter(peer.address.iter().chain(announced).cloned());
        // An anonymous request has no effect on its receiver, and causes no probe there.
        let link = self.connections.dial(&Hello::anonymous(), addresses);
        let began = self.connections.now;
        let probe = StartProbe {
            caller,
            hello,
            began,
        };
        self.roles.insert(link, Role::Probing(probe));
    }

    /// Handles the answer to a probe. If another host has answered, tries the next address.
    pub(super) fn probe_answered(&mut self, link: Link, answer: &HelloAnswer) {
        let Some(Role::Probing(StartProbe { hello, .. })) = self.roles.get(&link) else {
            return;
        };
        let finding = match answer {
            HelloAnswer::Greeting(it) if it.identity.replica == hello.from => self.judge(hello, it),
            HelloAnswer::Greeting(_)
            | HelloAnswer::Welcome
            | HelloAnswer::WelcomeWith(_)
            | HelloAnswer::Other
            | HelloAnswer::Refused(_)
            | HelloAnswer::Outdated => return self.connections.try_next(link),
        };
        self.connections.close(link);
        if let Some(Role::Probing(probe)) = self.roles.remove(&link) {
            self.conclude(&probe, finding);
        }
    }

    /// Compares a caller with the process of the same host that has sent this greeting.
    fn judge(&self, hello: &Hello, greeting: &Greeting) -> ProbeResult {
        match greeting.start {
            Some(start) if start == hello.start => self.judge_by_links(hello),
            Some(start) if self.starts.is_last(hello.from, start) => ProbeResult::Copy,
            Some(start) if self.starts.is_outdated(hello.from, start) => ProbeResult::Alone,
            // Neither is recorded. The one at the known address passes its own probe.
            Some(_) => ProbeResult::Unclear,
            // 0.1.4 names no start, so it can be the caller only if that has this release too.
            None if hello.features.has(Features::SAFE_DEFAULTS) => ProbeResult::Copy,
            None => ProbeResult::Alone,
        }
    }

    /// Decides about a caller whose earlier start has not answered. If that start still sends bytes,
    /// it may only be unable to accept connections, or its name may lead to the caller.
    fn judge_by_links(&self, hello: &Hello) -> ProbeResult {
        let limit = self.connections.extended(PING_INTERVAL * 3 / 2);
        let is_heard = self.roles.values().any(|role| {
            matches!(role, Role::Inbound(it) if it.from == hello.from
                && self.starts.is_last(it.from, it.start)
                && self.connections.now - it.received < limit)
        });
        match is_heard && self.starts.has_other(hello.from, hello.start) {
            true => ProbeResult::Unclear,
            false => ProbeResult::Alone,
        }
    }

    /// Ends a probe without an answer.
    pub(super) fn probe_failed(&mut self, probe: &StartProbe) {
        self.conclude(probe, self.judge_by_links(&probe.hello));
    }

    /// Lets this host answer probes with an outdated start, because it has stopped for good. Its
    /// directory can then start elsewhere.
    pub(crate) fn give_way(&mut self) {
        self.greeting.start = Some(Start::default());
    }

    fn conclude(&mut self, StartProbe { caller, hello, .. }: &StartProbe, finding: ProbeResult) {
        match finding {
            // The caller may have given up, and its process may have ended.
            ProbeResult::Alone if self.connections.buffer(*caller).is_none() => {}
            ProbeResult::Alone => self.admit(*caller, hello),
            ProbeResult::Copy => self.turn_away(*caller, hello, &HelloAnswer::Outdated),
            ProbeResult::Unclear => self.connections.close(*caller),
        }
    }
}
