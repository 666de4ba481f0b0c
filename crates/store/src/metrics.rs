//! The metrics of a node, for Prometheus.
//!
//! Owns the metrics, their names and their descriptions.

use std::fmt;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Registry, Unit};

/// The content type of the page that contains the metrics.
pub(crate) const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

static APPLIED: OnceLock<Counter> = OnceLock::new();

const PREFIX: &str = "almadia_store";

/// The upper bounds of the buckets in all histograms, in seconds. The last one is the longest time
/// for which a node tries to carry out a request.
const BUCKETS: [f64; 14] = [
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
];

/// The outcome of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ended {
    /// The request has a result.
    Answered,
    /// The request is invalid, or its method is unknown.
    Invalid,
    /// Nothing was done. The same request may succeed later.
    Unavailable,
    /// The request may have been carried out.
    Unknown,
    /// Nothing was done, for another reason.
    Failed,
}

impl Ended {
    const fn name(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Invalid => "invalid",
            Self::Unavailable => "unavailable",
            Self::Unknown => "unknown",
            Self::Failed => "failed",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct RequestLabels {
    method: &'static str,
    outcome: &'static str,
}

/// The state of a region, as this node knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Region {
    /// The id of the region.
    pub(crate) id: u64,
    /// The index of the last committed entry.
    pub(crate) committed: u64,
    /// The index of the last entry that this node has applied.
    pub(crate) applied: u64,
    /// Whether this node leads the region.
    pub(crate) is_leader: bool,
    /// Whether the region is idle, because nothing has happened to it for a while.
    pub(crate) is_idle: bool,
}

/// The metrics of a node.
pub(crate) struct Metrics {
    started: Instant,
    registry: Registry,
    /// The metrics whose names have no prefix.
    included: Registry,
    /// The durations of the writes to the log, in seconds.
    log: Histogram,
    /// The number of bytes that were written to the log.
    log_bytes: Counter,
    /// The number of commands that this node has applied.
    applied: Counter,
    /// The number of problems at the last request for the metrics.
    pub(crate) problems: Gauge,
    requests: Family<RequestLabels, Histogram, fn() -> Histogram>,
}

/// Returns an empty histogram for durations in seconds.
fn times() -> Histogram {
    Histogram::new(BUCKETS)
}

impl Metrics {
    /// Creates the metrics of a node that has just started.
    fn new() -> Self {
        let (log, log_bytes, applied) = (times(), Counter::default(), Counter::default());
        let mut registry = Registry::with_prefix(PREFIX);
        let requests = Family::new_with_constructor(times as fn() -> Histogram);
        registry.register_with_unit(
            "log_write",
            "The time of a write to the log, with its fsync",
            Unit::Seconds,
            log.clone(),
        );
        registry.register_with_unit(
            "log_written",
            "The bytes written to the log",
            Unit::Bytes,
            log_bytes.clone(),
        );
        registry.register(
            "applied_entries",
            "The commands that this node has applied, of all regions",
            applied.clone(),
        );
        registry.register_with_unit(
            "request",
            "The time of the requests of clients, by method and result",
            Unit::Seconds,
            requests.clone(),
        );
        let problems = Gauge::default();
        registry.register(
            "problems",
            "The problems that /health lists",
            problems.clone(),
        );
        Self {
            started: Instant::now(),
            registry,
            included: Registry::default(),
            log,
            log_bytes,
            applied,
            problems,
            requests,
        }
    }

    /// Returns the metrics that receive the measurements of this process, also those of
    /// `almadia-host`. Only tests have further nodes in one process.
    pub(crate) fn install() -> Self {
        let mut metrics = Self::new();
        APPLIED.get_or_init(|| metrics.applied.clone());
        if let Some(host) = almadia_http::Metrics::global() {
            host.share_counter("almadia_log_bytes", &metrics.log_bytes);
            host.share_histogram("almadia_log_write_seconds", &metrics.log);
            metrics
                .included
                .register_collector(Box::new(host.with_process()));
        }
        metrics
    }

    /// Returns the time since the node was started.
    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// Adds a finished request to the metrics. `method` must have only a few different values,
    /// because each value is counted separately.
    pub(crate) fn request_ended(&self, method: &'static str, ended: Ended, time: Duration) {
        let outcome = ended.name();
        let labels = RequestLabels { method, outcome };
        let requests = self.requests.get_or_create(&labels);
        requests.observe(time.as_secs_f64());
    }

    /// Returns all metrics, including the metrics of the regions, as a text for Prometheus.
    ///
    /// # Errors
    ///
    /// If a metric cannot be written.
    pub(crate) fn text(&self, regions: Vec<Region>) -> Result<String, fmt::Error> {
        let mut text = String::new();
        encode_registry(&mut text, &self.registry)?;
        let mut registry = Registry::with_prefix(PREFIX);
        registry.register_collector(Box::new(Regions(regions)));
        encode_registry(&mut text, &registry)?;
        encode_registry(&mut text, &self.included)?;
        encode_eof(&mut text)?;
        Ok(text)
    }
}

/// Counts the commands that a region has applied.
pub(crate) fn count_applied(commands: usize) {
    APPLIED.get().map(|it| it.inc_by(commands as u64));
}

/// The current state of all regions.
#[derive(Debug)]
struct Regions(Vec<Region>);

impl Collector for Regions {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let count = |is: fn(&Region) -> bool| self.0.iter().filter(|it| is(it)).count();
        let totals = [
            ("regions", "Regions on this node", self.0.len()),
            (
                "regions_led",
                "Regions that this node leads",
                count(|it| it.is_leader),
            ),
            (
                "regions_asleep",
                "Regions without current activity",
                count(|it| it.is_idle),
            ),
        ];
        for (name, help, total) in totals {
            let gauge = ConstGauge::new(total as u64);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        type Figure = fn(&Region) -> u64;
        let each: [(_, _, Figure); 3] = [
            (
                "region_commit_index",
                "The last committed entry of the region's log",
                |it| it.committed,
            ),
            (
                "region_applied_index",
                "The last applied entry of the region's log",
                |it| it.applied,
            ),
            (
                "region_is_leader",
                "Whether this node leads the region",
                |it| u64::from(it.is_leader),
            ),
        ];
        for (name, help, value) in each {
            let mut gauges = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            for region in &self.0 {
                let labels = [("region", region.id)];
                ConstGauge::new(value(region)).encode(gauges.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_text_contains_everything_that_was_counted() {
        let metrics = Metrics::new();
        metrics.log_bytes.inc_by(30);
        metrics.log.observe(0.003);
        metrics.applied.inc_by(7);
        metrics.request_ended("put", Ended::Answered, Duration::from_millis(2));
        metrics.request_ended("put", Ended::Answered, Duration::from_millis(20));
        metrics.request_ended("put", Ended::Unknown, Duration::from_secs(6));
        let region = Region {
            id: 5,
            committed: 9,
            applied: 8,
            is_leader: true,
            is_idle: false,
        };
        let text = metrics.text(vec![region]).expect("a text");
        for line in [
            "almadia_store_log_write_seconds_count 1",
            "almadia_store_log_written_bytes_total 30",
            "almadia_store_applied_entries_total 7",
            "almadia_store_request_seconds_count{method=\"put\",outcome=\"answered\"} 2",
            "almadia_store_request_seconds_bucket{le=\"+Inf\",method=\"put\",outcome=\"unknown\"} 1",
            "almadia_store_regions 1",
            "almadia_store_region_commit_index{region=\"5\"} 9",
            "# EOF",
        ] {
            assert!(text.lines().any(|it| it == line), "{line}\nin\n{text}");
        }
    }
}
