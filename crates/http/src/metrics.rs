//! Collects the measurements of a process for Prometheus, under the names that `almadia-host` gives
//! them. `names` makes the names of the user valid, and `process` reads the metrics of the system.

mod names;
#[cfg(target_os = "linux")]
mod process;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use metrics::{
    CounterFn, GaugeFn, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use parking_lot::{Mutex, RwLock};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, text};
use prometheus_client::metrics::TypedMetric;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

use self::names::{Labels, Namespace};

type HelpTexts = BTreeMap<String, String>;

/// The upper bounds of the buckets in all histograms, in seconds.
const BUCKETS: [f64; 17] = [
    0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
    10.0, 30.0, 120.0,
];

/// A recorder for the crate `metrics`, and a collector for the crate `prometheus-client`. Its
/// clones share their measurements.
///
/// Each name is allowed. A character that Prometheus refuses becomes `_`, and a counter ends with
/// `_total` once. Metrics of one type whose names and labels are then equal share their value. If a
/// name is in use for another type, the later metric gets its type as a suffix, such as `_gauge`.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    counters: Table<Counter>,
    gauges: Table<Level>,
    histograms: Table<Histogram>,
    help: Arc<RwLock<HelpTexts>>,
    namespace: Arc<Mutex<Namespace>>,
    has_process: bool,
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

    /// Returns a clone that also writes the usual metrics of the process on Linux: its start time,
    /// its processor time, its memory and its open files.
    #[must_use]
    pub fn with_process(&self) -> Self {
        Self {
            has_process: true,
            ..self.clone()
        }
    }

    fn describe(&self, name: &KeyName, text: &str) {
        let text = names::help(text);
        self.help.write().insert(name.as_str().to_owned(), text);
    }

    /// Lets the example database keep an earlier name for a counter. This is not part of the API.
    #[doc(hidden)]
    pub fn share_counter(&self, name: &'static str, counter: &Counter) {
        self.counters
            .get(&name.into(), &self.namespace, || counter.clone());
    }

    /// Like [`share_counter`](Self::share_counter), for a histogram.
    #[doc(hidden)]
    pub fn share_histogram(&self, name: &'static str, histogram: &Histogram) {
        self.histograms
            .get(&name.into(), &self.namespace, || histogram.clone());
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

/// The metrics of one type.
#[derive(Clone, Debug)]
struct Table<M> {
    /// Finds a series by the name and the labels that the program uses, without an allocation.
    by_key: Arc<RwLock<BTreeMap<Key, Arc<Series<M>>>>>,
    /// By their valid names.
    families: Arc<Mutex<BTreeMap<String, Family<M>>>>,
}

/// The series with one name.
#[derive(Clone, Debug)]
struct Family<M> {
    /// The name in the text for Prometheus.
    name: String,
    /// The name that the program has used first, under which it describes the metric.
    given_name: String,
    /// By the [identity](names::identity) of their labels.
    members: BTreeMap<Labels, Member<M>>,
}

#[derive(Clone, Debug)]
struct Member<M> {
    labels: Labels,
    series: Arc<Series<M>>,
}

impl<M> Default for Table<M> {
    fn default() -> Self {
        Self {
            by_key: Arc::default(),
            families: Arc::default(),
        }
    }
}

impl<M: Clone + EncodeMetric + TypedMetric> Table<M> {
    fn get(
        &self,
        key: &Key,
        namespace: &Mutex<Namespace>,
        new: impl FnOnce() -> M,
    ) -> Arc<Series<M>> {
        if let Some(known) = self.by_key.read().get(key) {
            return Arc::clone(known);
        }
        let mut families = self.families.lock();
        let family = families.entry(names::of_metric(key.name(), M::TYPE));
        let family = family.or_insert_with_key(|name| Family {
            name: namespace.lock().take(name.clone(), M::TYPE),
            given_name: key.name().to_owned(),
            members: BTreeMap::new(),
        });
        let labels = names::of_labels(key, M::TYPE);
        let member = family.members.entry(names::identity(&labels));
        let member = member.or_insert_with(|| Member {
            labels,
            series: Arc::new(Series(new())),
        });
        let series = Arc::clone(&member.series);
        self.by_key.write().insert(key.clone(), Arc::clone(&series));
        series
    }

    fn encode(&self, encoder: &mut DescriptorEncoder<'_>, texts: &HelpTexts) -> fmt::Result {
        // With a copy, no thread that records a new series waits for the encoder.
        let families = self.families.lock().clone();
        for family in families.values() {
            let help = texts.get(&family.given_name).cloned();
            let help = help.unwrap_or_else(|| names::help(&family.given_name));
            let mut encoder = encoder.encode_descriptor(&family.name, &help, None, M::TYPE)?;
            let members = family.members.values();
            for Member { labels, series } in members.clone().filter(|it| !it.labels.is_empty()) {
                series.0.encode(encoder.encode_family(labels)?)?;
            }
            // The series without labels comes last, because it consumes the encoder.
            if let Some(plain) = members.clone().find(|it| it.labels.is_empty()) {
                plain.series.0.encode(encoder)?;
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
        self.histograms.encode(&mut encoder, &texts)?;
        drop(texts);
        if self.has_process {
            #[cfg(target_os = "linux")]
            {
                // With a copy, no thread that records a new metric waits while the files are counted.
                let namespace = self.namespace.lock().clone();
                process::encode(&mut encoder, &namespace)?;
            }
        }
        Ok(())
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
        metrics::Counter::from_arc(self.counters.get(key, &self.namespace, Counter::default))
    }

    fn register_gauge(&self, key: &Key, _: &Metadata<'_>) -> metrics::Gauge {
        metrics::Gauge::from_arc(self.gauges.get(key, &self.namespace, Level::default))
    }

    fn register_histogram(&self, key: &Key, _: &Metadata<'_>) -> metrics::Histogram {
        metrics::Histogram::from_arc(
            self.histograms
                .get(key, &self.namespace, || Histogram::new(BUCKETS)),
        )
    }
}
