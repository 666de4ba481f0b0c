//! What the operator sees, and answers.

use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::error::Error;

/// Escapes the characters that could control a terminal, or break or reorder a line. Names and
/// messages come from other people.
fn harmless(text: &str, is_json: bool) -> String {
    let mut out = String::new();
    for it in text.trim_end().chars() {
        let reorders = matches!(it, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
        let breaks_line = matches!(it, '\u{2028}' | '\u{2029}');
        match it != '\n' && it.is_control() || reorders || breaks_line {
            true if is_json => _ = write!(out, "\\u{:04x}", u32::from(it)),
            true => out.extend(it.escape_unicode()),
            false => out.push(it),
        }
    }
    out
}

static IS_OUTPUT_RESERVED: AtomicBool = AtomicBool::new(false);

/// Leaves the standard output to a backup. Results then go to the standard error output.
pub(super) fn reserve_output() {
    IS_OUTPUT_RESERVED.store(true, Ordering::Relaxed);
}

/// A closed pipe is no error of the command.
pub(super) fn print(result: &str, is_json: bool) -> io::Result<()> {
    let text = harmless(result, is_json);
    let written = match IS_OUTPUT_RESERVED.load(Ordering::Relaxed) {
        true => writeln!(io::stderr(), "{text}"),
        false => writeln!(io::stdout(), "{text}").and_then(|()| io::stdout().flush()),
    };
    match written {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

pub(super) fn remark(text: &str) {
    drop(writeln!(io::stderr(), "{}", harmless(text, false)));
}

pub(super) fn report(error: &Error, is_json: bool) {
    if is_json && print(&serde_json::json!({ "error": error }).to_string(), true).is_ok() {
        return;
    }
    remark(&format!("error: {error}"));
    if error.may_be_applied() {
        remark("The command may still take effect.");
    }
}

pub(super) fn ask() -> Result<(), Error> {
    let mut answer = String::new();
    if !io::stdin().is_terminal() {
        return Err(Error::invalid(
            "nothing was changed. To confirm, pass --yes",
        ));
    }
    drop(write!(io::stderr(), "Type yes to continue: "));
    match io::stdin().read_line(&mut answer).is_ok() && answer.trim().eq_ignore_ascii_case("yes") {
        true => Ok(()),
        false => Err(Error::invalid("nothing was changed")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_control_the_terminal() {
        assert_eq!(
            harmless("a\u{1b}[2J\r\u{202e}ä\nb", false),
            "a\\u{1b}[2J\\u{d}\\u{202e}ä\nb"
        );
        assert_eq!(harmless("a\u{2028}b", false), "a\\u{2028}b");
        let json = serde_json::to_string("\u{9b}\u{1b}").unwrap();
        assert_eq!(harmless(&json, true), "\"\\u009b\\u001b\"");
    }
}
