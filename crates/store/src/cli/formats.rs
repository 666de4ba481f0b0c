//! The file formats JSON Lines, CSV and TSV.
//!
//! Owns the meaning of a row. `reading` and `text` read files, and `writing` writes them. Knows
//! neither nodes nor file names, except for the file extensions.

mod reading;
#[cfg(test)]
mod tests;
mod text;
mod writing;

use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::ValueEnum;

pub(super) use self::reading::rows;
pub(super) use self::writing::Writer;

/// The names of the fields of a row.
const NAMES: [&str; 3] = ["key", "value", "encoding"];

/// A file format for keys and values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Format {
    /// One JSON object per line, with `key` and `value`.
    Jsonl,
    /// CSV with the columns `key` and `value`.
    Csv,
    /// The same columns, separated by tabs.
    Tsv,
}

impl Format {
    pub(super) fn of(file: &Path) -> Option<Self> {
        let extension = file.extension()?.to_str()?.to_ascii_lowercase();
        match &*extension {
            "jsonl" | "ndjson" | "json" => Some(Self::Jsonl),
            "csv" | "txt" => Some(Self::Csv),
            "tsv" | "tab" => Some(Self::Tsv),
            _ => None,
        }
    }
}

/// A key and its value, and the number of their line in the file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Row {
    pub(super) line: u64,
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    /// Whether the row is from `salvage`, so that a value in the cluster is newer.
    pub(super) is_salvaged: bool,
}

/// How a row represents the bytes of its key and its value as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Text,
    /// Base64. In CSV files, there can be an apostrophe before it, as in `Quoted`.
    Base64,
    /// An apostrophe, and then the text. The apostrophe does not belong to the key or the value.
    /// Without the apostrophe, a spreadsheet program could run the text as a formula.
    Quoted,
}

impl Kind {
    const fn name(self) -> &'static str {
        match self {
            Self::Text => "",
            Self::Base64 => "base64",
            Self::Quoted => "quoted",
        }
    }

    fn named(name: &str) -> Result<Self, String> {
        match &*name.trim().to_ascii_lowercase() {
            "" | "text" | "utf8" | "utf-8" => Ok(Self::Text),
            "base64" => Ok(Self::Base64),
            "quoted" => Ok(Self::Quoted),
            _ => {
                let name: String = name.chars().take(40).collect();
                Err(format!(
                    "unknown encoding {name:?}; use `text`, `base64` or `quoted`"
                ))
            }
        }
    }

    fn read(self, text: &str) -> Result<Vec<u8>, String> {
        match self {
            Self::Text => Ok(text.as_bytes().to_vec()),
            Self::Base64 => BASE64
                .decode(text.trim().trim_start_matches('\''))
                .map_err(|error| format!("the text is not valid base64: {error}")),
            Self::Quoted => Ok(text.strip_prefix('\'').unwrap_or(text).as_bytes().to_vec()),
        }
    }
}
