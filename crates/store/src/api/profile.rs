//! The page `/debug/pprof?seconds=N`: a flame graph that shows which code uses the processor.

use std::time::Duration;

use almadia_http::axum::http::header::CONTENT_TYPE;
use almadia_http::axum::http::{StatusCode, Uri};
use almadia_http::axum::response::{IntoResponse as _, Response};

/// The number of samples per second. It is a prime number, so that the samples do not always
/// coincide with periodic work.
const FREQUENCY: i32 = 97;
const MAX_SECONDS: u64 = 60;

/// Takes samples for the requested time, and returns them as a flame graph.
pub(super) async fn profile(uri: Uri) -> Response {
    let settings = uri.query().unwrap_or_default().split('&');
    let seconds = settings
        .filter_map(|it| it.strip_prefix("seconds="))
        .next_back();
    let seconds = seconds.map_or(Ok(10), str::parse);
    let Some(seconds) = seconds.ok().filter(|it| (1..=MAX_SECONDS).contains(it)) else {
        let text = format!("`seconds` must be a number from 1 to {MAX_SECONDS}\n");
        return (StatusCode::BAD_REQUEST, text).into_response();
    };
    let sampling = pprof::ProfilerGuardBuilder::default()
        .frequency(FREQUENCY)
        // Code in these libraries cannot be interrupted while it unwinds its own stack.
        .blocklist(&["libc", "libgcc", "pthread", "vdso"])
        .build();
    let sampling = match sampling {
        Ok(sampling) => sampling,
        Err(error) => {
            let text = format!("{error}; if another profile is running, try again later\n");
            return (StatusCode::CONFLICT, text).into_response();
        }
    };
    tokio::time::sleep(Duration::from_secs(seconds)).await;
    let drawn = tokio::task::spawn_blocking(move || {
        let mut drawn = Vec::new();
        let report = sampling
            .report()
            .build()
            .map_err(|error| error.to_string())?;
        let result = report.flamegraph(&mut drawn);
        result.map(|()| drawn).map_err(|error| error.to_string())
    });
    let drawn = drawn.await.map_err(|error| error.to_string());
    match drawn.and_then(|drawn| drawn) {
        Ok(drawn) => ([(CONTENT_TYPE, "image/svg+xml")], drawn).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error).into_response(),
    }
}
