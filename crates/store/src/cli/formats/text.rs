//! The text of a file, in UTF-8 or UTF-16 and with any line ends, as lines or as records of CSV.
//!
//! The library for CSV accepts quotes in wrong places, so one missing quote would swallow rows.
//! This reader reports them.

use std::io::{self, BufRead, BufReader, Cursor, Read};

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

use crate::Failure;

/// The maximum size of a row, in bytes: a key and a value, with each byte escaped.
const MAX_ROW_BYTES: usize = 16 << 20;
/// The maximum number of columns, which is that of spreadsheet programs.
const MAX_COLUMNS: usize = 16_384;

pub(super) fn error_at(line: u64, reason: impl std::fmt::Display) -> Failure {
    format!("line {line}: {reason}").into()
}

/// A line, and the bytes with which it ends.
pub(super) type Line = (String, &'static str);

pub(super) struct Text {
    reader: BufReader<Box<dyn Read + Send>>,
    is_converted: bool,
    /// Whether a line has had content.
    has_begun: bool,
    /// The number of the last line that was read.
    pub(super) line: u64,
}

impl Text {
    pub(super) fn new(mut input: Box<dyn Read + Send>) -> io::Result<Self> {
        let mut start = Vec::new();
        input.by_ref().take(4).read_to_end(&mut start)?;
        let is_converted = Encoding::for_bom(&start).is_some_and(|it| it.0 != UTF_8);
        let decoder = DecodeReaderBytesBuilder::new()
            .utf8_passthru(true)
            .strip_bom(true)
            .build(Cursor::new(start).chain(input));
        Ok(Self {
            reader: BufReader::new(Box::new(decoder)),
            is_converted,
            has_begun: false,
            line: 0,
        })
    }

    /// Reads a line, which can end with LF, CR, or CR and LF. Returns `None` at the end of the
    /// file.
    pub(super) fn next_line(&mut self) -> Result<Option<Line>, Failure> {
        if self.reader.fill_buf()?.is_empty() {
            return Ok(None);
        }
        self.line += 1;
        let mut line = Vec::new();
        let end = loop {
            let buffer = self.reader.fill_buf()?;
            let length = buffer
                .iter()
                .position(|it| matches!(it, b'\n' | b'\r'))
                .unwrap_or(buffer.len());
            let (is_over, last) = (buffer.is_empty(), buffer.get(length).copied());
            line.extend_from_slice(&buffer[..length]);
            self.reader.consume(length + usize::from(last.is_some()));
            if line.len() > MAX_ROW_BYTES {
                return Err(error_at(
                    self.line,
                    format!("the line is too long; the maximum is {MAX_ROW_BYTES} bytes"),
                ));
            }
            match last {
                Some(b'\r') if self.reader.fill_buf()?.starts_with(b"\n") => {
                    self.reader.consume(1);
                    break "\r\n";
                }
                Some(b'\r') => break "\r",
                Some(_) => break "\n",
                None if is_over => break "",
                None => {}
            }
        };
        let invalid = |name| {
            error_at(
                self.line,
                format!("the text is not valid {name}; save the file as UTF-8, or as `CSV UTF-8`"),
            )
        };
        let line = String::from_utf8(line).map_err(|_| invalid("UTF-8"))?;
        // Only values can contain this character.
        if !self.has_begun && line.contains('\0') {
            return Err(invalid("UTF-8"));
        }
        self.has_begun |= !line.is_empty();
        match self.is_converted && line.contains(char::REPLACEMENT_CHARACTER) {
            true => Err(invalid("UTF-16")),
            false => Ok(Some((line, end))),
        }
    }

    /// Returns the fields of the record that begins with the last line. A quoted text can continue
    /// in further lines. `padding` says whether spaces at the beginning and at the end of a field
    /// are skipped. Spaces around a quoted text always are.
    pub(super) fn record(
        &mut self,
        (mut line, mut end): Line,
        delimiter: char,
        padding: [bool; 2],
    ) -> Result<Vec<String>, Failure> {
        let (mut fields, mut at, mut bytes) = (Vec::new(), 0, line.len());
        let spaces = |text: &str| {
            text.len()
                - text
                    .trim_start_matches(|it| it == ' ' && it != delimiter)
                    .len()
        };
        loop {
            let start = at + spaces(&line[at..]);
            let mut field = String::new();
            if line[start..].starts_with('"') {
                let first = self.line;
                at = start + 1;
                loop {
                    if let Some(length) = line[at..].find('"') {
                        let is_doubled = line[at + length + 1..].starts_with('"');
                        field.push_str(&line[at..at + length + usize::from(is_doubled)]);
                        at += length + 1 + usize::from(is_doubled);
                        match is_doubled {
                            true => continue,
                            false => break,
                        }
                    }
                    field.extend([&line[at..], end]);
                    let no_end =
                        || error_at(first, "a quoted text has no end; add the missing quote");
                    ((line, end), at) = (self.next_line()?.ok_or_else(no_end)?, 0);
                    bytes += line.len() + end.len();
                    if bytes > MAX_ROW_BYTES {
                        return Err(error_at(
                            first,
                            format!(
                                "a quoted text has no end within {MAX_ROW_BYTES} bytes; add the missing quote"
                            ),
                        ));
                    }
                }
                at += spaces(&line[at..]);
                if at < line.len() && !line[at..].starts_with(delimiter) {
                    let reason = format!(
                        "more text follows a quoted text that ends in line {}; add the missing quote, or double each quote inside the text",
                        self.line
                    );
                    return Err(error_at(first, reason));
                }
            } else {
                let start = if padding[0] { start } else { at };
                at = line[start..]
                    .find(delimiter)
                    .map_or(line.len(), |it| start + it);
                field.push_str(line[start..at].trim_end_matches(|it| it == ' ' && padding[1]));
            }
            fields.push(field);
            if at == line.len() {
                return Ok(fields);
            }
            if fields.len() == MAX_COLUMNS {
                return Err(error_at(
                    self.line,
                    format!("the line has too many columns; the maximum is {MAX_COLUMNS}"),
                ));
            }
            at += delimiter.len_utf8();
        }
    }
}
