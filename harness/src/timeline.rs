//! A page that shows the trace of a run in a browser.
//!
//! Owns the creation of the page, and the escaping of the trace's content. The page itself is in
//! `timeline/`: `common.js` contains colors and names, `model.js` reads the trace, `layout.js`
//! computes the positions, `picture.js` draws the events, and `page.js` does the rest. `trace.rs`
//! defines the content of a trace.

use serde::Serialize;

use crate::trace::{Trace, TraceEvent, TraceHeader};

/// The HTML page, with placeholders for its title, its style, its scripts and the trace.
const PAGE: &str = include_str!("timeline/page.html");
const STYLE: &str = include_str!("timeline/page.css");
const SCRIPTS: [&str; 5] = [
    include_str!("timeline/common.js"),
    include_str!("timeline/model.js"),
    include_str!("timeline/layout.js"),
    include_str!("timeline/picture.js"),
    include_str!("timeline/page.js"),
];

/// The trace in the HTML page, as a single JSON value. A trace file has a different format: each of
/// its lines is a JSON value.
#[derive(Serialize)]
struct Embedded<'a> {
    header: &'a TraceHeader,
    events: &'a [TraceEvent],
}

/// Creates an HTML page that shows the run. Each node has a lane, each term has a color, and
/// messages are arrows. The page also shows the first violation.
///
/// The page is a single file that loads no other files, so you can attach it to a bug report.
#[must_use]
pub fn timeline(trace: &Trace) -> String {
    let embedded = Embedded {
        header: trace.header(),
        events: trace.events(),
    };
    // A trace consists of numbers, texts and lists, which JSON can always represent.
    let json = serde_json::to_string(&embedded).unwrap_or_default();
    let parts = [
        ("{{title}}", escaped(trace.name())),
        ("{{style}}", STYLE.trim_end().into()),
        ("{{script}}", SCRIPTS.join("\n").trim_end().into()),
        // No text may end the element that contains the trace, so escape every `<`. JSON uses `<`
        // only in strings.
        ("{{trace}}", json.replace('<', "\\u003c")),
    ];
    fill(PAGE, &parts)
}

/// Replaces the placeholders in the page. If an inserted part contains the text of a placeholder,
/// this text stays unchanged.
fn fill(page: &str, parts: &[(&str, String)]) -> String {
    let mut filled = String::new();
    let mut rest = page;
    while let Some((before, (place, part))) = parts
        .iter()
        .filter_map(|part| Some((rest.find(part.0)?, part)))
        .min_by_key(|(at, _)| *at)
        .map(|(at, part)| (at, (part.0, &part.1)))
    {
        filled.push_str(&rest[..before]);
        filled.push_str(part);
        rest = &rest[before + place.len()..];
    }
    filled + rest
}

/// Escapes a text for HTML.
fn escaped(text: &str) -> String {
    let text = if text.is_empty() { "a run" } else { text };
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
}
