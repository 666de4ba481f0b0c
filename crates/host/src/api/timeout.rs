//! The time limit of calls.

use std::future::poll_fn;
use std::pin::Pin;
use std::time::Duration;

use futures_timer::Delay;

/// Ends a call with the error `late` after this time.
pub(super) fn within<T, E: Clone + Unpin, F: Future<Output = Result<T, E>> + Unpin>(
    timeout: Option<Duration>,
    mut call: F,
    late: E,
) -> impl Future<Output = Result<T, E>> + Unpin {
    // The timer adds this to the current time.
    let mut limit = timeout.map(|it| Delay::new(it.min(Duration::from_secs(u32::MAX.into()))));
    poll_fn(move |context| {
        let polled = Pin::new(&mut call).poll(context);
        match limit.as_mut().filter(|_| polled.is_pending()) {
            Some(limit) => Pin::new(limit).poll(context).map(|()| Err(late.clone())),
            None => polled,
        }
    })
}
