//! The rows of an export, in a form that no spreadsheet program runs as a formula.

use std::borrow::Cow;
use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Serialize;

use super::{Format, Kind, NAMES};

/// A writer for keys and values in one of the formats.
pub(in crate::cli) enum Writer<'a> {
    /// JSON Lines, and whether they are marked as salvaged.
    Jsonl(&'a mut dyn Write, bool),
    /// A table with this delimiter.
    Table(Box<csv::Writer<&'a mut dyn Write>>, char),
}

#[derive(Serialize)]
struct Line<'a> {
    key: &'a str,
    value: &'a str,
    #[serde(skip_serializing_if = "str::is_empty")]
    encoding: &'a str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    salvaged: bool,
}

/// Returns whether a spreadsheet program could interpret the text of a cell as a formula.
fn is_formula(text: &str) -> bool {
    let is_number = |digits: &str| {
        digits.starts_with(|it: char| it.is_ascii_digit() || it == '.')
            && digits.parse::<f64>().is_ok()
    };
    let bare =
        text.trim_start_matches(|it: char| it.is_whitespace() || it.is_control() || it == '"');
    let has_sign = bare.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠']);
    text.starts_with(['\t', '\r']) || has_sign && !bare.strip_prefix('-').is_some_and(is_number)
}

/// Returns whether a formula would begin inside the text, for a program that expects another
/// delimiter. Such a program also misses the quotes around the text.
fn contains_formula(text: &str, delimiter: char) -> bool {
    let is_break = |it: char| it != delimiter && ",;\t\r\n".contains(it);
    text.split(is_break).skip(1).any(is_formula)
}

impl<'a> Writer<'a> {
    pub(in crate::cli) fn new(format: Format, out: &'a mut dyn Write) -> io::Result<Self> {
        let delimiter = match format {
            Format::Jsonl => return Ok(Self::Jsonl(out, false)),
            Format::Csv => b',',
            Format::Tsv => b'\t',
        };
        let mut writer = csv::WriterBuilder::new()
            .delimiter(delimiter)
            .from_writer(out);
        writer.write_record(NAMES)?;
        Ok(Self::Table(Box::new(writer), delimiter.into()))
    }

    /// Writes JSON Lines with which an import overwrites no value.
    pub(in crate::cli) fn of_salvage(out: &'a mut dyn Write) -> Self {
        Self::Jsonl(out, true)
    }

    fn kind_of(&self, pair: [&[u8]; 2]) -> Kind {
        let [Ok(key), Ok(value)] = pair.map(str::from_utf8) else {
            return Kind::Base64;
        };
        match *self {
            Self::Table(_, delimiter)
                if contains_formula(key, delimiter) || contains_formula(value, delimiter) =>
            {
                Kind::Base64
            }
            // Spaces alone would be an empty row.
            Self::Table(..)
                if is_formula(key)
                    || is_formula(value)
                    || key.trim().is_empty() && value.trim().is_empty() =>
            {
                Kind::Quoted
            }
            Self::Table(..) | Self::Jsonl(..) => Kind::Text,
        }
    }

    pub(in crate::cli) fn write(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        let (kind, is_table) = (self.kind_of([key, value]), matches!(self, Self::Table(..)));
        let [key, value] = [key, value].map(|bytes| -> Cow<'_, str> {
            match kind {
                Kind::Text => String::from_utf8_lossy(bytes),
                Kind::Quoted => format!("'{}", String::from_utf8_lossy(bytes)).into(),
                Kind::Base64 => match BASE64.encode(bytes) {
                    text if is_table && is_formula(&text) => format!("'{text}").into(),
                    text => text.into(),
                },
            }
        });
        let (key, value, encoding) = (&*key, &*value, kind.name());
        match self {
            Self::Jsonl(out, is_salvaged) => {
                serde_json::to_writer(
                    &mut *out,
                    &Line {
                        key,
                        value,
                        encoding,
                        salvaged: *is_salvaged,
                    },
                )?;
                out.write_all(b"\n")
            }
            Self::Table(writer, _) => Ok(writer.write_record([key, value, encoding])?),
        }
    }

    pub(in crate::cli) fn end(self) -> io::Result<()> {
        match self {
            Self::Jsonl(out, _) => out.flush(),
            Self::Table(mut writer, _) => writer.flush(),
        }
    }
}
