//! The resources for which work has waited in most of the recent ticks. Short bursts are not
//! reported.

use metrics::gauge;

use crate::membership::HostId;
use crate::small::SortedMap;
use crate::status::problem::{Bottleneck, Problem};
use crate::tuning::ELECTION_TICKS;

/// Each tick with waiting work raises a score, and each other one lowers it. A report lasts from
/// this score until it is 0.
const FULL_SCORE: u64 = 2 * ELECTION_TICKS;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Resource {
    pub(crate) bottleneck: Bottleneck,
    /// `None` for this host.
    pub(crate) host: Option<HostId>,
}

#[derive(Default)]
struct Score {
    ticks: u64,
    is_reported: bool,
}

#[derive(Default)]
pub(crate) struct Bottlenecks(SortedMap<Resource, Score>);

impl Bottlenecks {
    /// Raises the scores of the resources for which work waits in this tick, and lowers all others.
    pub(crate) fn tick(&mut self, full: impl Iterator<Item = Resource>) {
        for resource in full {
            // The net gain is 1, because all scores lose 1 below.
            self.0.entry(resource).or_default().ticks += 2;
        }
        self.0.retain(|_, score| {
            score.ticks = FULL_SCORE.min(score.ticks - 1);
            score.is_reported |= score.ticks == FULL_SCORE;
            score.ticks > 0
        });
    }

    /// Returns the lasting bottlenecks. A slow leader is only a symptom, so it is omitted if a
    /// link, a disk or a state machine is overloaded.
    fn reported(&self) -> impl Iterator<Item = Resource> {
        let all = self
            .0
            .iter()
            .filter(|(_, score)| score.is_reported)
            .map(|(&it, _)| it);
        let has_cause = self.0.iter().any(|(it, score)| {
            it.bottleneck != Bottleneck::Leader
                && (score.is_reported || score.ticks >= FULL_SCORE / 2)
        });
        all.filter(move |it| !has_cause || it.bottleneck != Bottleneck::Leader)
    }

    /// Returns a problem for each lasting bottleneck. `name` returns the member name of a host.
    pub(crate) fn problems(
        &self,
        name: impl Fn(HostId) -> String,
    ) -> impl Iterator<Item = Problem> {
        self.reported()
            .map(move |Resource { bottleneck, host }| Problem::Overloaded {
                bottleneck,
                member: host.map(&name),
            })
    }

    pub(crate) fn record_metrics(&self) {
        let count = |bottleneck| {
            self.reported()
                .filter(|it| it.bottleneck == bottleneck)
                .count() as f64
        };
        gauge!("almadia_bottlenecks", "resource" => "link").set(count(Bottleneck::Link));
        gauge!("almadia_bottlenecks", "resource" => "disk").set(count(Bottleneck::Disk));
        gauge!("almadia_bottlenecks", "resource" => "state_machine")
            .set(count(Bottleneck::StateMachine));
        gauge!("almadia_bottlenecks", "resource" => "leader").set(count(Bottleneck::Leader));
    }
}
