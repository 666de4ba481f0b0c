//! Adds the metrics of `almadia-host` to the Prometheus metrics of this node, under the names that the host gives them.
//!
//! `almadia-store-front` defines the other metrics.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ::metrics::{
    CounterFn, GaugeFn, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use almadia_store_front::metrics::{Metrics, times};
use parking_lot::RwLock;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;

/// The name under which the regions count their commands.
pub(crate) const APPLIED: &str = "almadia_store_applied_entries";
const HELP: &str = "See the README of almadia-host";

/// Returns the metrics of a node, which receive the measurements of this process.
pub(crate) fn install() -> Metrics {
    let (mut metrics, series) = (Metrics::new(), AllSeries::default());
    metrics.include(series.clone());
    let recorder = FromHost {
        series,
        log: metrics.log.clone(),
        log_bytes: metrics.log_bytes.clone(),
        applied: Arc::new(Series(metrics.applied.clone(), None)),
    };
    // This fails only in tests, which have several nodes in one process.
    drop(::metrics::set_global_recorder(recorder));
    metrics
}

/// A metric, and the same one under the name that earlier releases have given it.
#[derive(Debug)]
struct Series<M>(M, Option<M>);

impl<M> Series<M> {
    fn each(&self) -> impl Iterator<Item = &M> {
        [&self.0].into_iter().chain(&self.1)
    }
}

type Level = Gauge<f64, AtomicU64>;

impl CounterFn for Series<Counter> {
    fn increment(&self, value: u64) {
        self.each().for_each(|it| _ = it.inc_by(value));
    }

    fn absolute(&self, value: u64) {
        self.increment(value.saturating_sub(self.0.get()));
    }
}

impl GaugeFn for Series<Level> {
    fn increment(&self, value: f64) {
        self.0.inc_by(value);
    }

    fn decrement(&self, value: f64) {
        self.0.dec_by(value);
    }

    fn set(&self, value: f64) {
        self.0.set(value);
    }
}

impl HistogramFn for Series<Histogram> {
    fn record(&self, value: f64) {
        self.each().for_each(|it| it.observe(value));
    }
}

/// The metrics of one type. Those with the same name are neighbors.
#[derive(Clone, Debug)]
struct Table<M>(Arc<RwLock<BTreeMap<Key, Arc<Series<M>>>>>);

impl<M> Default for Table<M> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

#[derive(Clone, Debug, Default)]
struct AllSeries {
    counters: Table<Counter>,
    gauges: Table<Level>,
    histograms: Table<Histogram>,
}

impl<M: EncodeMetric> Table<M> {
    fn get(&self, key: &Key, new: impl FnOnce() -> Series<M>) -> Arc<Series<M>> {
        let known = self.0.read().get(key).cloned();
        known.unwrap_or_else(|| {
            let mut all = self.0.write();
            Arc::clone(all.entry(key.clone()).or_insert_with(|| Arc::new(new())))
        })
    }

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
        let all = Vec::from_iter(self.0.read().clone());
        for family in all.chunk_by(|first, second| first.0.name() == second.0.name()) {
            let (name, kind) = (family[0].0.name(), family[0].1.0.metric_type());
            if family[0].0.labels().len() == 0 {
                family[0]
                    .1
                    .0
                    .encode(encoder.encode_descriptor(name, HELP, None, kind)?)?;
                continue;
            }
            let mut encoder = encoder.encode_descriptor(name, HELP, None, kind)?;
            for (key, series) in family {
                let labels = Vec::from_iter(key.labels().map(|it| (it.key(), it.value())));
                series.0.encode(encoder.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

impl Collector for AllSeries {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.counters.encode(&mut encoder)?;
        self.gauges.encode(&mut encoder)?;
        self.histograms.encode(&mut encoder)
    }
}

struct FromHost {
    series: AllSeries,
    log: Histogram,
    log_bytes: Counter,
    applied: Arc<Series<Counter>>,
}

impl Recorder for FromHost {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}
    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> ::metrics::Counter {
        let alias = || (key.name() == "almadia_log_bytes").then(|| self.log_bytes.clone());
        let counter = match key.name() {
            APPLIED => Arc::clone(&self.applied),
            _ => self
                .series
                .counters
                .get(key, || Series(Counter::default(), alias())),
        };
        ::metrics::Counter::from_arc(counter)
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> ::metrics::Gauge {
        ::metrics::Gauge::from_arc(
            self.series
                .gauges
                .get(key, || Series(Level::default(), None)),
        )
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> ::metrics::Histogram {
        let alias = || (key.name() == "almadia_log_write_seconds").then(|| self.log.clone());
        ::metrics::Histogram::from_arc(self.series.histograms.get(key, || Series(times(), alias())))
    }
}
