//! What one call costs in each resource on its way, according to the report of its leader.

use std::time::Duration;

use crate::flow::report::{FlowId, FlowReport, PathTimes};

/// The headers of a call in frames and in the log.
const HEADER_BYTES: u64 = 48;
/// Even the cheapest call needs about this time on the threads of the engines, in seconds.
pub(super) const MIN_WORK: f64 = 4e-6;

/// The last report for a flow, and the times of the link to its leader.
#[derive(Clone, Copy)]
pub(super) struct ReportedCosts {
    pub(super) report: FlowReport,
    pub(super) link: PathTimes,
}

/// What decides the cost and the target of one call.
#[derive(Clone, Copy)]
pub(super) struct CallShape {
    pub(super) flow: FlowId,
    pub(super) size_bytes: u64,
    pub(super) reply_bytes: u64,
    pub(super) timeout: Option<Duration>,
}

/// The cost of one call, in seconds.
#[derive(Clone, Copy)]
pub(super) struct CallCost {
    /// The latency without a queue.
    pub(super) latency: f64,
    /// The part of it for the way to the leader, which differs between the hosts.
    pub(super) on_link: f64,
    /// The longest time for which the call occupies any resource.
    pub(super) longest_step: f64,
    /// The same, where resources count less if they are not the bottleneck.
    pub(super) work: f64,
    /// The longest time for which it occupies a link.
    pub(super) longest_transfer: f64,
    /// The load of the busiest resource that the call uses.
    pub(super) highest_load: f64,
    pub(super) machine_load: f64,
    /// The load of the busiest link for which the call waits. It waits for no slow follower.
    pub(super) link_load: f64,
}

/// Returns how much a share of a resource counts, whose load is this part of the highest one. A
/// flow need not yield for its share of a resource that is not the bottleneck.
fn scarcity(relative_load: f64) -> f64 {
    ((relative_load - 0.8) / 0.17).clamp(0.1, 1.0)
}

impl ReportedCosts {
    pub(super) fn of(&self, call: CallShape) -> CallCost {
        let Self { report, link } = self;
        let size_bytes = call.size_bytes + HEADER_BYTES;
        let reply_bytes = call.reply_bytes + HEADER_BYTES;
        let machine_time = report.machine_time.as_secs_f64();
        let [of_machine, of_commands, of_replies] = report.loads;
        // The time of each step, with the load of its resource.
        let steps = [
            (machine_time, of_machine),
            (link.byte_time.seconds_for(size_bytes), link.load),
            (report.command_time.seconds_for(size_bytes), of_commands),
            (report.reply_time.seconds_for(reply_bytes), of_replies),
        ]
        .map(|(time, load)| (time, load.as_secs_f64()));
        let transfers: f64 = steps[1..].iter().map(|&(time, _)| time).sum();
        let least = (link.latency + report.latency).as_secs_f64() + transfers;
        // No window avoids the wait for work that has begun. But the wait for the calls of the own
        // flow is a queue like any other.
        let own = transfers
            + if report.rivals.exist {
                0.0
            } else {
                machine_time
            };
        let residual = (link.residual_time + report.residual_time).as_secs_f64() - own / 2.0;
        // This estimate must leave two thirds of the spare time to the measurements.
        let spare = call
            .timeout
            .map_or(f64::INFINITY, |it| it.as_secs_f64() - least);
        let highest_load = steps.iter().map(|it| it.1).fold(f64::EPSILON, f64::max);
        let weighted = steps.map(|(time, load)| time * scarcity(load / highest_load));
        let link_load = link.load.max(report.quorum_load).max(of_replies);
        CallCost {
            latency: least + residual.min(spare * 0.33).max(0.0),
            on_link: (link.latency + link.residual_time).as_secs_f64() + steps[1].0,
            longest_step: steps.iter().map(|it| it.0).fold(MIN_WORK, f64::max),
            work: weighted.into_iter().fold(MIN_WORK, f64::max),
            longest_transfer: steps[1..].iter().map(|it| it.0).fold(0.0, f64::max),
            highest_load,
            machine_load: of_machine.as_secs_f64(),
            link_load: link_load.as_secs_f64(),
        }
    }
}
