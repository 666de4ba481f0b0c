//! The metrics of a call: its outcome and its duration.

use std::cell::Cell;
use std::time::Instant;

use metrics::{Counter, Histogram, IntoF64};

/// Times one write or read. It runs only with a metrics recorder, because reading the clock twice
/// takes 3% of the time of a small write.
pub(super) struct Stopwatch<const IS_WRITE: bool>(Option<(Instant, Histogram)>);

/// A value that notices whether a recorder reads it.
struct RecorderProbe<'a>(&'a Cell<bool>);

impl IntoF64 for RecorderProbe<'_> {
    fn into_f64(self) -> f64 {
        self.0.set(true);
        0.0
    }
}

/// Records a call that was dropped before `stop`, for example by a timer of its caller. Such a
/// write may still be applied.
impl<const IS_WRITE: bool> Drop for Stopwatch<IS_WRITE> {
    fn drop(&mut self) {
        if self.0.is_some() {
            self.stop(if IS_WRITE {
                metrics::counter!("almadia_writes", "outcome" => "unknown")
            } else {
                metrics::counter!("almadia_reads", "outcome" => "failed")
            });
        }
    }
}

impl<const IS_WRITE: bool> Stopwatch<IS_WRITE> {
    /// Starts to time a call. Reads the clock only if a recorder is installed, which it detects by
    /// recording a probe value zero times.
    pub(super) fn start(durations: Histogram) -> Self {
        let is_recorded = Cell::new(false);
        durations.record_many(RecorderProbe(&is_recorded), 0);
        Self(is_recorded.get().then(|| (Instant::now(), durations)))
    }

    /// Increments the counter of the call's outcome, and records its duration.
    pub(super) fn stop(&mut self, outcomes: Counter) {
        outcomes.increment(1);
        if let Some((start, durations)) = self.0.take() {
            durations.record(start.elapsed());
        }
    }
}

/// Runs a read, and records its metrics.
pub(super) async fn measure_read<T, E>(
    read: impl Future<Output = Result<T, E>> + Unpin,
) -> Result<T, E> {
    let mut stopwatch = Stopwatch::<false>::start(metrics::histogram!("almadia_read_seconds"));
    let result = read.await;
    stopwatch.stop(match result {
        Ok(_) => metrics::counter!("almadia_reads", "outcome" => "ok"),
        Err(_) => metrics::counter!("almadia_reads", "outcome" => "failed"),
    });
    result
}
