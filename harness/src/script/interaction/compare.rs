//! Selects the parts of a command's output that must equal the expected output.
//!
//! Owns the distinction between log lines, state and errors. Must not depend on how an output was
//! created.

/// The prefixes of log lines. Only nodes of etcd/raft write such lines.
const LEVELS: [&str; 5] = ["DEBUG ", "INFO ", "WARN ", "ERROR ", "FATAL "];

/// The commands whose whole output describes the state of nodes.
const STATE: [&str; 4] = ["compact", "raft-log", "raft-state", "status"];

/// The prefixes of output lines that describe the normal work of a node. Lines with entries or
/// messages also describe work, but have no fixed prefix.
const WORK: [&str; 18] = [
    "<empty Ready>",
    "> ",
    "CommittedEntries:",
    "Entries:",
    "HardState ",
    "Lead:",
    "Messages:",
    "Processing:",
    "ReadStates ",
    "Ready MustSync=",
    "Responses:",
    "Snapshot ",
    "Snapshot: ",
    "]",
    "no append work to perform",
    "no apply work to perform",
    "no messages",
    "ok",
];

/// Removes the log lines from an output. Log lines begin with a log level, for example `INFO`.
/// Returns `ok` if no other lines remain.
#[must_use]
pub fn without_log(text: &str) -> String {
    let is_logged = |line: &str| {
        let line = line.trim_start();
        LEVELS.iter().any(|level| line.starts_with(level))
    };
    let lines = text.split_inclusive('\n');
    let rest: String = lines.filter(|line| !is_logged(line)).collect();
    if rest.is_empty() {
        "ok\n".to_owned()
    } else {
        rest
    }
}

/// Returns the part of a command's output that contains state or errors. If the command only shows
/// state, this is the whole output without log lines. For all other commands, these are only the
/// lines with errors.
#[must_use]
pub fn state_in(command: &str, text: &str) -> String {
    let text = without_log(text);
    if STATE.contains(&command) {
        return text;
    }
    let lines = text.lines().map(str::trim);
    lines
        .filter(|line| is_error(line))
        .map(|line| format!("{line}\n"))
        .collect()
}

/// Returns whether an output line is an error message. All lines that do not describe normal work
/// are error messages.
fn is_error(line: &str) -> bool {
    let line = line.strip_prefix("dropped: ").unwrap_or(line);
    let first_word = line.split(' ').next().unwrap_or(line);
    let is_number = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit());
    let is_entry = first_word
        .split_once('/')
        .is_some_and(|(term, index)| is_number(term) && is_number(index));
    let is_message = first_word.contains("->");
    let is_work = WORK.iter().any(|beginning| line.starts_with(beginning));
    !(line.is_empty() || is_entry || is_message || is_work)
}
