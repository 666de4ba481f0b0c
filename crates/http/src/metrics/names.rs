//! Turns any name of a metric or a label into one that Prometheus accepts. It drops a whole scrape
//! for one invalid name, and the crate `metrics` allows each text.

use std::collections::BTreeSet;

use metrics::Key;
use prometheus_client::metrics::MetricType;

/// The series that Prometheus itself adds to each scrape.
const RESERVED: [&str; 5] = [
    "up",
    "scrape_duration_seconds",
    "scrape_samples_post_metric_relabeling",
    "scrape_samples_scraped",
    "scrape_series_added",
];

/// The names and the values of the labels of one series.
pub(super) type Labels = Vec<(String, String)>;

/// Replaces each character that a name cannot have by `_`.
fn sanitize(name: &str, allows_colons: bool) -> String {
    let is_valid = |it: char| it.is_ascii_alphanumeric() || allows_colons && it == ':';
    let mut valid = name.replace(|it| !is_valid(it), "_");
    if valid.chars().next().is_none_or(|it| it.is_ascii_digit()) {
        valid.insert(0, '_');
    }
    valid
}

/// Returns the valid name of a metric, without the suffix that the encoder adds to a counter.
pub(super) fn of_metric(name: &str, kind: MetricType) -> String {
    let name = sanitize(name, true);
    match name.strip_suffix("_total") {
        Some(stem) if matches!(kind, MetricType::Counter) && !stem.is_empty() => stem.to_owned(),
        _ => name,
    }
}

/// Returns the labels of a series, with valid names that differ from each other.
pub(super) fn of_labels(key: &Key, kind: MetricType) -> Labels {
    let is_histogram = matches!(kind, MetricType::Histogram);
    let mut labels = Labels::new();
    for label in key.labels() {
        let mut name = sanitize(label.key(), false);
        // Prometheus reserves this prefix, as in `__name__`.
        while name.starts_with("__") {
            name.remove(0);
        }
        // The buckets of a histogram have the label `le`.
        while is_histogram && name == "le" || labels.iter().any(|(other, _)| *other == name) {
            name.push('2');
        }
        labels.push((name, label.value().to_owned()));
    }
    labels
}

/// Returns what identifies a series for Prometheus, which ignores empty labels and their order.
pub(super) fn identity(labels: &Labels) -> Labels {
    let mut identity = labels.clone();
    identity.retain(|(_, value)| !value.is_empty());
    identity.sort();
    identity
}

/// Returns a text for the line `HELP`. The encoder adds no escapes.
pub(super) fn help(text: &str) -> String {
    text.replace(|it: char| it.is_control() || it == '\\' || it == '"', " ")
}

/// The names that the metrics of all types and their samples occupy.
#[derive(Clone, Debug, Default)]
pub(super) struct Namespace {
    taken: BTreeSet<String>,
}

fn occupied_by(name: &str, kind: MetricType) -> impl Iterator<Item = String> {
    let suffixes: &[&str] = match kind {
        MetricType::Counter => &["", "_total"],
        MetricType::Histogram => &["", "_bucket", "_count", "_sum"],
        MetricType::Gauge | MetricType::Info | MetricType::Unknown => &[""],
    };
    suffixes.iter().map(move |suffix| format!("{name}{suffix}"))
}

impl Namespace {
    pub(super) fn is_free(&self, name: &str, kind: MetricType) -> bool {
        let is_reserved = matches!(kind, MetricType::Gauge) && RESERVED.contains(&name);
        !is_reserved && !occupied_by(name, kind).any(|it| self.taken.contains(&it))
    }

    /// Takes a name for a new metric, and returns it. One that is in use gets the type as a suffix.
    pub(super) fn take(&mut self, mut name: String, kind: MetricType) -> String {
        while !self.is_free(&name, kind) {
            name = format!("{name}_{}", kind.as_str());
        }
        self.taken.extend(occupied_by(&name, kind));
        name
    }
}
