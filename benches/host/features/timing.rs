//! Stopwatches, and the lines of the output.

use std::fmt::Display;
use std::time::{Duration, Instant};

pub(crate) const KIB: usize = 1 << 10;
pub(crate) const MIB: usize = 1 << 20;

pub(crate) fn print_heading() {
    let [case, size, ours, floor, ratio] = ["case", "size", "almadia", "floor", "ratio"];
    println!("{case:<28} {size:>10} {ours:>10} {floor:>10} {ratio:>9}");
}

/// Prints one line of the output.
pub(crate) fn report(case: &str, size: impl Display, ours: Duration, floor: Duration) {
    let ratio = ours.as_secs_f64() / floor.as_secs_f64();
    let (ours, floor) = (format!("{ours:.2?}"), format!("{floor:.2?}"));
    println!(
        "{case:<28} {:>10} {ours:>10} {floor:>10} {ratio:>9.1}",
        size.to_string()
    );
}

/// Writes a number of bytes as one word.
pub(crate) fn in_bytes(bytes: usize) -> String {
    if bytes >= MIB {
        format!("{}MiB", bytes / MIB)
    } else {
        format!("{}KiB", bytes / KIB)
    }
}

/// Returns the sizes of a case. The variable `FEATURE_SIZE` replaces them by one size, for a profile.
pub(crate) fn sizes(usual: &[usize]) -> Vec<usize> {
    std::env::var("FEATURE_SIZE").map_or_else(|_| usual.to_vec(), |it| vec![it.parse().unwrap()])
}

pub(crate) async fn time<T>(work: impl Future<Output = T>) -> Duration {
    let start = Instant::now();
    let _result = work.await;
    start.elapsed()
}

pub(crate) fn time_blocking<T>(work: impl FnOnce() -> T) -> Duration {
    let start = Instant::now();
    let _result = std::hint::black_box(work());
    start.elapsed()
}

pub(crate) fn median(times: impl IntoIterator<Item = Duration>) -> Duration {
    let mut times = Vec::from_iter(times);
    times.sort();
    times[times.len() / 2]
}

/// Returns the median time of `work`, which receives the number of the attempt.
pub(crate) async fn median_of<T>(
    attempts: usize,
    mut work: impl AsyncFnMut(usize) -> T,
) -> Duration {
    let mut times = Vec::new();
    for attempt in 0..attempts {
        times.push(time(work(attempt)).await);
    }
    median(times)
}

/// Makes `calls` calls from `callers` callers, and returns the elapsed time for each call.
pub(crate) async fn each_of<T>(
    calls: usize,
    callers: usize,
    call: impl AsyncFn(usize) -> T,
) -> Duration {
    let caller = async |first: usize| {
        for number in (first..calls).step_by(callers) {
            call(number).await;
        }
    };
    time(futures_util::future::join_all((0..callers).map(caller))).await / calls as u32
}

/// Returns the time of `work`, and the longest of the calls that one caller makes meanwhile.
pub(crate) async fn beside<T, U>(
    work: impl Future<Output = T>,
    call: impl AsyncFn() -> U,
) -> (Duration, Duration) {
    let elapsed = std::cell::Cell::new(None);
    let caller = async {
        let mut longest = Duration::ZERO;
        while elapsed.get().is_none() {
            longest = longest.max(time(call()).await);
        }
        longest
    };
    let ((), longest) = tokio::join!(async { elapsed.set(Some(time(work).await)) }, caller);
    (elapsed.get().unwrap(), longest)
}

pub(crate) async fn pause(milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
}

/// Waits until a condition is true, for at most two minutes.
pub(crate) async fn until(mut condition: impl AsyncFnMut() -> bool) {
    let start = Instant::now();
    while !condition().await {
        assert!(
            start.elapsed().as_secs() < 120,
            "the condition has not become true"
        );
        pause(2).await;
    }
}
