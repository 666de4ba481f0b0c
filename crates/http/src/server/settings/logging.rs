//! The log of a program that has no subscriber of its own.

use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use crate::LogWriter;

/// Returns the levels in `RUST_LOG`, and the parts that are no levels. Other targets keep the
/// default, so no mistake hides a problem.
fn levels(text: &str) -> (Targets, Vec<&str>) {
    let (mut all, mut wrong) = (Targets::new().with_default(Level::INFO), Vec::new());
    for part in text.split(',').map(str::trim).filter(|it| !it.is_empty()) {
        let (target, level) = part.split_once('=').unwrap_or(("", part));
        // The parser would take a missing level for `error`, which hides the warnings.
        if level.trim().is_empty() {
            wrong.push(part);
            continue;
        }
        match level
            .trim()
            .to_lowercase()
            .replace("warning", "warn")
            .parse::<LevelFilter>()
        {
            Ok(level) if target.is_empty() => all = all.with_default(level),
            Ok(level) => all = all.with_target(target.trim(), level),
            Err(_) if target.is_empty() => all = all.with_target(part, Level::TRACE),
            Err(_) => wrong.push(part),
        }
    }
    (all, wrong)
}

pub(super) fn begin() {
    let text = std::env::var("RUST_LOG").unwrap_or_default();
    let (levels, wrong) = levels(&text);
    // Another package can enable colors, which do not belong into a file.
    let log = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_writer(|| LogWriter);
    if tracing_subscriber::registry()
        .with(log)
        .with(levels)
        .try_init()
        .is_ok()
        && !wrong.is_empty()
    {
        tracing::warn!("RUST_LOG has unknown levels in {wrong:?}. Use error, warn, info or debug");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_mistake_hides_a_warning() {
        for text in [
            "",
            "warning",
            " WARN ",
            "wran",
            "other=debug",
            "almadia_host=loud,",
            "almadia_host=",
            "=",
        ] {
            assert!(
                levels(text).0.would_enable("almadia_host", &Level::WARN),
                "{text}"
            );
        }
        assert!(
            !levels("Warning")
                .0
                .would_enable("almadia_host", &Level::INFO)
        );
        assert!(
            levels("warn, almadia_host=debug")
                .0
                .would_enable("almadia_host", &Level::DEBUG)
        );
    }
}
