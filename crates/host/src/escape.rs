//! The escaping of foreign text in messages.
//!
//! Hosts, zones and groups can have any name, and errors can quote anything. Such text must neither
//! begin a line of a log or a status, nor control a terminal.

use std::fmt::{self, Write};

/// Shows a value in one line. Control characters appear as in a string of Rust, for example as
/// `\n`. All other text stays as it is, so a second escaping changes nothing.
pub(crate) struct Escaped<T>(pub(crate) T);

/// A writer that escapes like [`Escaped`].
pub(crate) struct Escaper<W>(pub(crate) W);

/// Unicode has further line breaks, and marks that reverse the order of the text that follows.
fn needs_escape(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

impl<W: Write> Write for Escaper<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for character in text.chars() {
            if needs_escape(character) {
                write!(self.0, "{}", character.escape_default())?;
            } else {
                self.0.write_char(character)?;
            }
        }
        Ok(())
    }
}

impl<T: fmt::Display> fmt::Display for Escaped<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(Escaper(f), "{}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_can_forge_a_line_is_escaped() {
        let name = "a\r\n\u{1b}[2K\u{85}\u{2028}\u{202e} <b>`é`\"\\";
        let expected = r#"a\r\n\u{1b}[2K\u{85}\u{2028}\u{202e} <b>`é`"\"#;
        assert_eq!(Escaped(name).to_string(), expected);
        assert_eq!(Escaped(Escaped(name)).to_string(), expected);
    }
}
