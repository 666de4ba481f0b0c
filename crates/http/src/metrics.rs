//! Collects the measurements of a process for Prometheus, under the names that `almadia-host` gives
//! them.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use metrics::{
    CounterFn, GaugeFn, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use parking_lot::RwLock;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

type HelpTexts = BTreeMap<String, String>;

/// The upper bounds of the buckets in all histograms, in seconds.
const BUCKETS: [f64; 17] = [
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
    10.0, 30.0, 120.0,
];

/// A recorder for the crate `metrics`, and a collector for the crate `prometheus-client`. Its
/// clones share their measurements.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    counters: Table<Counter>,
    gauges: Table<Level>,
    histograms: Table<Histogram>,
    help: Arc<RwLock<HelpTexts>>,
}

impl Metrics {
    /// Returns the recorder of this process. The first call installs it. Returns `None` if the
    /// process has another one.
    pub fn global() -> Option<&'static Self> {
        static GLOBAL: OnceLock<Option<Metrics>> = OnceLock::new();
        let install = || {
            let metrics = Self::default();
            let installed = metrics::set_global_recorder(metrics.clone());
            installed.ok().map(|()| metrics)
        };
        GLOBAL.get_or_init(install).as_ref()
    }

    fn describe(&self, name: &KeyName, text: &str) {
        // The encoder adds no escapes.
        let text = text.replace(['\\', '"', '\n'], " ");
        self.help.write().insert(name.as_str().to_owned(), text);
    }

    /// Lets the example database keep an earlier name for a counter. This is not part of the API.
    #[doc(hidden)]
    pub fn share_counter(&self, name: &'static str, counter: &Counter) {
        self.counters.get(&name.into(), || counter.clone());
    }

    /// Like [`share_counter`](Self::share_counter), for a histogram.
    #[doc(hidden)]
    pub fn share_histogram(&self, name: &'static str, histogram: &Histogram) {
        self.histograms.get(&name.into(), || histogram.clone());
    }
}

/// Writes the text format of OpenMetrics.
impl fmt::Display for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self.clone()));
        text::encode(f, &registry)
    }
}

#[derive(Debug)]
struct Series<M>(M);

type Level = Gauge<f64, AtomicU64>;

impl CounterFn for Series<Counter> {
    fn increment(&self, value: u64) {
        self.0.inc_by(value);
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
        self.0.observe(value);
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

impl<M: EncodeMetric> Table<M> {
    fn get(&self, key: &Key, new: impl FnOnce() -> M) -> Arc<Series<M>> {
        let known = self.0.read().get(key).cloned();
        known.unwrap_or_else(|| {
            let mut all = self.0.write();
            Arc::clone(
                all.entry(key.clone())
                    .or_insert_with(|| Arc::new(Series(new()))),
            )
        })
    }

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>, texts: &HelpTexts) -> fmt::Result {
        let all = Vec::from_iter(self.0.read().clone());
        for family in all.chunk_by(|first, second| first.0.name() == second.0.name()) {
            let (name, kind) = (family[0].0.name(), family[0].1.0.metric_type());
            let help = texts.get(name).map_or(name, String::as_str);
            if family[0].0.labels().len() == 0 {
                family[0]
                    .1
                    .0
                    .encode(encoder.encode_descriptor(name, help, None, kind)?)?;
                continue;
            }
            let mut encoder = encoder.encode_descriptor(name, help, None, kind)?;
            for (key, series) in family {
                let labels = Vec::from_iter(key.labels().map(|it| (it.key(), it.value())));
                series.0.encode(encoder.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let texts = self.help.read();
        self.counters.encode(&mut encoder, &texts)?;
        self.gauges.encode(&mut encoder, &texts)?;
        self.histograms.encode(&mut encoder, &texts)
    }
}

impl Recorder for Metrics {
    fn describe_counter(&self, name: KeyName, _: Option<Unit>, text: SharedString) {
        self.describe(&name, &text);
    }

    fn describe_gauge(&self, name: KeyName, _: Option<Unit>, text: SharedString) {
        self.describe(&name, &text);
    }

    fn describe_histogram(&self, name: KeyName, _: Option<Unit>, text: SharedString) {
        self.describe(&name, &text);
    }

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> metrics::Counter {
        metrics::Counter::from_arc(self.counters.get(key, Counter::default))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> metrics::Gauge {
        metrics::Gauge::from_arc(self.gauges.get(key, Level::default))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> metrics::Histogram {
        metrics::Histogram::from_arc(self.histograms.get(key, || Histogram::new(BUCKETS)))
    }
}
