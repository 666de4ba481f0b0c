//! Whether a host has caught up, for the probe by which Kubernetes allows evictions.
//!
//! Invariant: since the host last failed to serve, the probe passes only after a check has found
//! each of its replicas caught up, or its group without a leader. A check asks all groups, so it
//! runs in the background, and is not repeated when all have caught up.

use std::collections::BTreeSet;
use std::time::Duration;

use almadia_host::Admin;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

/// The time for which a check waits for the groups.
const CHECK_TIME: Duration = Duration::from_secs(10);
/// The time for which a probe waits for a check.
const WAIT_TIME: Duration = Duration::from_millis(500);
/// A host that has answered no probe for this time may have been frozen.
const MAX_SILENCE: Duration = Duration::from_secs(15);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Finding {
    Behind,
    /// Only groups without a leader are not ready. They must not take all their hosts out of
    /// service.
    Leaderless,
    CaughtUp,
}

struct State {
    finding: Finding,
    check: Option<JoinHandle<Finding>>,
    probed: Instant,
}

pub(super) struct CatchUp {
    host: Admin,
    state: Mutex<State>,
}

async fn check(host: Admin) -> Finding {
    let Err(unready) = host.ready_all().await else {
        return Finding::CaughtUp;
    };
    let status = host.status();
    let name = status.name_of(status.replica).map(str::to_owned);
    let Ok(at_risk) = host.can_stop(name).await else {
        return Finding::Behind;
    };
    let leaderless = at_risk.groups.iter().filter(|it| it.voters.is_empty());
    let leaderless = BTreeSet::from_iter(leaderless.map(|it| it.group));
    match unready
        .groups
        .iter()
        .all(|it| leaderless.contains(&it.group))
    {
        true => Finding::Leaderless,
        false => Finding::Behind,
    }
}

impl CatchUp {
    pub(super) fn new(host: &Admin) -> Self {
        let state = State {
            finding: Finding::Behind,
            check: None,
            probed: Instant::now(),
        };
        Self {
            host: host.with_timeout(CHECK_TIME),
            state: Mutex::new(state),
        }
    }

    /// `can_serve` is the result of the probe for load balancers.
    pub(super) async fn passes(&self, can_serve: bool) -> bool {
        // Probes that wait for each other share this time.
        let deadline = Instant::now() + WAIT_TIME;
        let mut state = self.state.lock().await;
        if !can_serve || state.probed.elapsed() > MAX_SILENCE {
            state.finding = Finding::Behind;
            state.check.take().inspect(JoinHandle::abort);
        }
        state.probed = Instant::now();
        if can_serve && state.finding != Finding::CaughtUp {
            let begin = || tokio::spawn(check(self.host.clone()));
            if let Ok(found) = timeout_at(deadline, state.check.get_or_insert_with(begin)).await {
                (state.finding, state.check) = (found.unwrap_or(Finding::Behind), None);
            }
        }
        state.finding != Finding::Behind
    }
}
