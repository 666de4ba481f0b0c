//! The timeout of calls, and other ways to end them early.

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::Poll;
use std::time::Duration;

use futures_timer::Delay;

/// Ends a call with the error `late` after this time.
pub(super) fn within<T, E: Clone + Unpin, F: Future<Output = Result<T, E>> + Unpin>(
    timeout: Option<Duration>,
    mut call: F,
    late: E,
) -> impl Future<Output = Result<T, E>> + Unpin {
    // The timer adds the duration to the current time, so the cap prevents an overflow.
    let mut limit = timeout.map(|it| Delay::new(it.min(Duration::from_secs(u32::MAX.into()))));
    poll_fn(move |context| {
        let polled = Pin::new(&mut call).poll(context);
        if polled.is_ready() {
            return polled;
        }
        let Some(timer) = &mut limit else {
            return Poll::Pending;
        };
        // The timer panics if the system has refused its thread. The call then ends at once, and
        // the next one tries again.
        let passed = catch_unwind(AssertUnwindSafe(|| Pin::new(timer).poll(context)));
        passed
            .unwrap_or(Poll::Ready(()))
            .map(|()| Err(late.clone()))
    })
}

/// Returns the result of the future that ends first.
pub(super) async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    let mut first = pin!(first);
    let mut second = pin!(second);
    poll_fn(|context| match first.as_mut().poll(context) {
        Poll::Pending => second.as_mut().poll(context),
        ready @ Poll::Ready(_) => ready,
    })
    .await
}
