//! The metrics of a call: its outcome and its duration.

use std::cell::Cell;
use std::time::Instant;

use metrics::{Counter, Histogram, IntoF64};

/// It runs only if the program has a recorder, because reading the clock twice takes 3% of the time of a small write.
pub(super) struct Stopwatch(Option<(Instant, Histogram)>);

/// A value that notices whether a recorder reads it.
struct Probe<'a>(&'a Cell<bool>);

impl IntoF64 for Probe<'_> {
    fn into_f64(self) -> f64 {
        self.0.set(true);
        0.0
    }
}

impl Stopwatch {
    pub(super) fn start(durations: Histogram) -> Self {
        let is_recorded = Cell::new(false);
        durations.record_many(Probe(&is_recorded), 0);
        Self(is_recorded.get().then(|| (Instant::now(), durations)))
    }

    pub(super) fn stop(&self, outcomes: Counter) {
        outcomes.increment(1);
        if let Some((start, durations)) = &self.0 {
            durations.record(start.elapsed());
        }
    }
}

/// Runs a read, and records its metrics.
pub(super) async fn measure_read<T, E>(
    read: impl Future<Output = Result<T, E>> + Unpin,
) -> Result<T, E> {
    let stopwatch = Stopwatch::start(metrics::histogram!("almadia_read_seconds"));
    let result = read.await;
    stopwatch.stop(match result {
        Ok(_) => metrics::counter!("almadia_reads", "outcome" => "ok"),
        Err(_) => metrics::counter!("almadia_reads", "outcome" => "failed"),
    });
    result
}
