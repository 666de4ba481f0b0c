//! The record of a run: the events on each node, in order.
//!
//! Owns the file format. `trace/event.rs` defines the events, and `trace/recorder.rs` collects
//! them. Must not know the simulator, because a trace can come from any cluster. `timeline.rs`
//! creates a page from a trace.

mod bounded;
mod describe;
mod event;
mod flights;
mod number;
mod recorder;

use std::collections::BTreeSet;
use std::io::{self, BufRead, Read, Write};

use almadia::NodeId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

pub use self::event::{SnapshotStage, TraceEvent, What};
pub(crate) use self::recorder::Look;
pub use self::recorder::TraceRecorder;
use crate::text::Text;

/// The record of a run.
///
/// Create a trace with a [`TraceRecorder`] or [`Cluster::take_trace`](crate::Cluster::take_trace),
/// or read it from a file. [`timeline`](crate::timeline) creates a page from a trace.
///
/// # Format
///
/// A trace consists of lines of JSON. The first line is the header:
///
/// ```json
/// {"almadia_trace":1,"name":"3 nodes","seed":7,"unit":"ticks","nodes":[1,2,3],"omitted":0,"violation":"..."}
/// ```
///
/// `seed` and `violation` are optional. If there were too many events, some were removed, and
/// `omitted` is their number. Every other line is one [`TraceEvent`], in order:
///
/// ```json
/// {"step":12,"time":40,"node":2,"kind":"role","role":"candidate","term":3}
/// {"step":12,"time":40,"node":2,"kind":"sent","message":17,"to":3,"name":"RequestVote","term":3,"text":"last log 2/9"}
/// ```
///
/// Numbers that a browser would round (2^53 and higher) are strings. A log position is
/// `[term, index]`. Readers must ignore unknown fields. A new kind of event increases the number in
/// `almadia_trace`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trace {
    header: TraceHeader,
    events: Vec<TraceEvent>,
}

/// The first line of a trace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TraceHeader {
    /// The version of the format.
    almadia_trace: u64,
    name: String,
    #[serde(with = "number::optional")]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seed: Option<u64>,
    unit: String,
    #[serde(with = "number::list")]
    nodes: Vec<NodeId>,
    omitted: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    violation: Option<String>,
}

/// The only part of the header that every version of the format contains.
#[derive(Deserialize)]
struct Version {
    almadia_trace: u64,
}

/// An error while reading a trace.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum TraceError {
    /// The input cannot be read.
    #[error("the trace cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The input does not begin with the header of a trace.
    #[error(
        "this is no trace file: its first line must be like {{\"almadia_trace\":{}, ...}}. Create a \
         trace with `Cluster::take_trace`, a `TraceRecorder` or `five_mem_node --trace FILE`. \
         If it is a trace, save it as UTF-8",
        Trace::FORMAT
    )]
    NotATrace,
    /// The trace was written in a later version of the format.
    #[error(
        "the trace has format {found}, but this program can read only format {}: \
         use the almadia-harness of the version that wrote the trace, or a later one",
        Trace::FORMAT
    )]
    Newer {
        /// The format of the trace.
        found: u64,
    },
    /// A line is invalid.
    #[error(
        "line {line} of the trace is damaged ({error}): record the run again. If this is the last line, \
         the recording was interrupted; delete the line to read the rest of the trace"
    )]
    Damaged {
        /// The number of the line, from 1.
        line: u64,
        /// The error in the line.
        error: String,
    },
}

impl Trace {
    /// The version of the format. Traces with another version cannot be read.
    pub const FORMAT: u64 = 1;

    /// The recommended maximum number of events in a trace. With this number, the HTML page that
    /// [`timeline`](crate::timeline()) creates is still fast in a browser.
    pub const DEFAULT_MAX_EVENTS: usize = 10_000;

    pub(crate) const fn header(&self) -> &TraceHeader {
        &self.header
    }

    /// Returns the name of the run.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.header.name
    }

    /// Returns the seed of the run, if the run has a seed.
    #[must_use]
    pub const fn seed(&self) -> Option<u64> {
        self.header.seed
    }

    /// Returns the unit of [`TraceEvent::time`], such as `ticks` or `ms`.
    #[must_use]
    pub fn unit(&self) -> &str {
        &self.header.unit
    }

    /// Returns the ids of all nodes in the run, in ascending order.
    #[must_use]
    pub fn nodes(&self) -> &[NodeId] {
        &self.header.nodes
    }

    /// Returns the number of events that were removed to limit the size of the trace.
    #[must_use]
    pub const fn omitted(&self) -> u64 {
        self.header.omitted
    }

    /// Returns the first violation, if there is one.
    #[must_use]
    pub fn violation(&self) -> Option<&str> {
        self.header.violation.as_deref()
    }

    /// Returns the events, in order.
    #[must_use]
    pub fn events(&self) -> &[TraceEvent] {
        &self.events
    }

    /// Adds a violation after all other events. `node` is the node on which the violation was
    /// found, if there is one. If the trace already has a violation, [`violation`](Self::violation)
    /// still returns the first one.
    pub fn add_violation(&mut self, node: Option<NodeId>, text: impl Into<String>) {
        let text = text.into();
        let (step, time) = self
            .events
            .last()
            .map_or((0, 0), |event| (event.step, event.time));
        self.header.violation.get_or_insert_with(|| text.clone());
        self.events.push(TraceEvent {
            step,
            time,
            node,
            what: What::Violated { text },
        });
    }

    /// Writes the trace: the header, and one line per event.
    ///
    /// # Errors
    ///
    /// If the output cannot be written.
    pub fn write(&self, mut output: impl Write) -> io::Result<()> {
        serde_json::to_writer(&mut output, &self.header)?;
        output.write_all(b"\n")?;
        for event in &self.events {
            serde_json::to_writer(&mut output, event)?;
            output.write_all(b"\n")?;
        }
        output.flush()
    }

    /// Reads a trace. Ignores blank lines. Also accepts a file that an editor has saved in another
    /// encoding, such as UTF-16.
    ///
    /// # Errors
    ///
    /// If the input cannot be read, or if it is not a valid trace. The error message describes how
    /// to solve the problem.
    pub fn read(input: impl BufRead) -> Result<Self, TraceError> {
        /// The maximum length of the header in bytes. Real headers are much shorter. If a file of
        /// another type has a longer first line, the file is rejected without reading the whole
        /// line.
        const MAX_HEADER_BYTES: u64 = 1 << 20;
        let mut input = Text::new(input);
        let mut line = Vec::new();
        let first = input.by_ref().take(MAX_HEADER_BYTES);
        match { first }.read_until(b'\n', &mut line) {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                return Err(TraceError::NotATrace);
            }
            read => read?,
        };
        let is_object = line.trim_ascii_start().starts_with(b"{");
        let version = serde_json::from_slice(&line).ok().filter(|_| is_object);
        let version: Version = version.ok_or(TraceError::NotATrace)?;
        if version.almadia_trace > Self::FORMAT {
            let found = version.almadia_trace;
            return Err(TraceError::Newer { found });
        }
        if version.almadia_trace < Self::FORMAT {
            return Err(TraceError::NotATrace);
        }
        let damaged = |line: u64, error: serde_json::Error| TraceError::Damaged {
            line,
            error: error.to_string(),
        };
        let header = serde_json::from_slice(&line).map_err(|error| damaged(1, error))?;
        let mut events = Vec::new();
        for number in 2.. {
            line.clear();
            if input.read_until(b'\n', &mut line)? == 0 {
                break;
            }
            if line.iter().all(u8::is_ascii_whitespace) {
                continue;
            }
            events.push(serde_json::from_slice(&line).map_err(|error| damaged(number, error))?);
        }
        Ok(Self::new(header, events))
    }

    /// Creates a trace. Adds all nodes that the events name to the header.
    fn new(mut header: TraceHeader, events: Vec<TraceEvent>) -> Self {
        let mut nodes: BTreeSet<NodeId> = header.nodes.iter().copied().collect();
        for event in &events {
            nodes.extend(event.node);
            nodes.extend(event.what.other_node());
        }
        header.nodes = nodes.into_iter().collect();
        Self { header, events }
    }
}
