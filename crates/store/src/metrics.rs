//! Adds the metrics of `almadia-host` to the Prometheus metrics of this node. `almadia-store-front`
//! defines the other metrics.

use std::sync::OnceLock;

use almadia_store_front::metrics::Metrics;
use prometheus_client::metrics::counter::Counter;

static APPLIED: OnceLock<Counter> = OnceLock::new();

/// Returns the metrics of a node, which receive the measurements of this process. Only tests have
/// further nodes in one process.
pub(crate) fn install() -> Metrics {
    let mut metrics = Metrics::new();
    APPLIED.get_or_init(|| metrics.applied.clone());
    if let Some(host) = almadia_http::Metrics::global() {
        // Earlier releases have given other names to these two.
        host.share_counter("almadia_log_bytes", &metrics.log_bytes);
        host.share_histogram("almadia_log_write_seconds", &metrics.log);
        metrics.include(host.with_process());
    }
    metrics
}

/// Counts the commands that a region has applied.
pub(crate) fn count_applied(commands: usize) {
    APPLIED.get().map(|it| it.inc_by(commands as u64));
}
