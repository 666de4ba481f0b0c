//! The rows of a file, in the variants that people and spreadsheet programs save.

use std::fmt;
use std::io::Read;

use serde::de::{Deserializer as _, MapAccess, Visitor};
use serde_json::value::RawValue;

use super::text::{Text, error_at};
use super::{Format, Kind, NAMES, Row};
use crate::Failure;

/// Files that were joined have this mark at the beginning of further lines.
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the rows of a file.
pub(in crate::cli) fn rows(
    format: Format,
    input: Box<dyn Read + Send>,
) -> Result<impl Iterator<Item = Result<Row, Failure>>, Failure> {
    let mut text = Text::new(input)?;
    let mut table = (format != Format::Jsonl)
        .then(|| Table::open(&mut text))
        .transpose()?;
    Ok(std::iter::from_fn(move || match &mut table {
        Some(table) => table.next_row(&mut text).transpose(),
        None => next_object(&mut text).transpose(),
    }))
}

/// Returns the position of a name in [`NAMES`].
fn name_of(text: &str) -> Option<usize> {
    let text = text.trim_start_matches(BYTE_ORDER_MARK).trim();
    NAMES.iter().position(|it| text.eq_ignore_ascii_case(it))
}

fn row_of(line: u64, [key, value, encoding]: [&str; 3]) -> Result<Row, Failure> {
    let read = |text| Kind::named(encoding)?.read(text);
    let (key, value) = read(key)
        .and_then(|key| Ok((key, read(value)?)))
        .map_err(|reason| error_at(line, reason))?;
    Ok(Row {
        line,
        key,
        value,
        is_salvaged: false,
    })
}

/// Collects the fields of a JSON object in the order of [`NAMES`], and its field `salvaged`.
struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = ([Option<String>; 3], bool);

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        use serde::de::Error as _;
        let (mut fields, mut is_salvaged) = ([None, None, None], false);
        while let Some(name) = map.next_key::<String>()? {
            match name_of(&name) {
                Some(at) if fields[at].is_some() => {
                    return Err(A::Error::duplicate_field(NAMES[at]));
                }
                Some(2) => fields[2] = map.next_value()?,
                Some(at) => fields[at] = Some(map.next_value()?),
                None if name == "salvaged" => {
                    is_salvaged = map.next_value::<&RawValue>()?.get() == "true"
                }
                None => drop(map.next_value::<&RawValue>()?),
            }
        }
        match fields[..2].iter().position(Option::is_none) {
            Some(at) => Err(A::Error::missing_field(NAMES[at])),
            None => Ok((fields, is_salvaged)),
        }
    }
}

fn next_object(text: &mut Text) -> Result<Option<Row>, Failure> {
    while let Some((line, _)) = text.next_line()? {
        let line = line.trim_start_matches(BYTE_ORDER_MARK).trim();
        if line.is_empty() {
            continue;
        }
        let mut json = serde_json::Deserializer::from_str(line);
        let fields = json
            .deserialize_map(Fields)
            .and_then(|it| json.end().map(|()| it));
        let (fields, is_salvaged) = fields.map_err(|error| {
            let error = error.to_string();
            // Every line is read on its own, so its number would be 1.
            let reason = error.split(" at line ").next().unwrap_or_default();
            error_at(
                text.line,
                format!(r#"{reason}; a line must be like {{"key": "a", "value": "1"}}"#),
            )
        })?;
        return row_of(
            text.line,
            fields
                .each_ref()
                .map(|it| it.as_deref().unwrap_or_default()),
        )
        .map(|it| Some(Row { is_salvaged, ..it }));
    }
    Ok(None)
}

/// The form of a CSV file.
struct Table {
    delimiter: char,
    /// Whether the first line has a space after each delimiter, and before each.
    padding: [bool; 2],
    /// The names in the first line, without empty ones at its end.
    names: Vec<String>,
    /// The number of fields in the first line.
    width: usize,
    /// The positions of the columns in [`NAMES`].
    columns: [Option<usize>; 3],
}

fn normalized(fields: &[String]) -> Vec<String> {
    let count = fields
        .iter()
        .rposition(|it| !it.trim().is_empty())
        .map_or(0, |at| at + 1);
    let normalize = |name: &String| {
        name.trim_start_matches(BYTE_ORDER_MARK)
            .trim()
            .trim_matches('"')
            .to_lowercase()
    };
    fields[..count].iter().map(normalize).collect()
}

/// Returns the delimiter if this is the line in which some spreadsheet programs name it.
fn named_delimiter(line: &str) -> Option<char> {
    let (name, rest) = line
        .trim_start_matches(BYTE_ORDER_MARK)
        .split_at_checked(4)?;
    rest.chars()
        .next()
        .filter(|_| name.eq_ignore_ascii_case("sep="))
}

impl Table {
    fn open(text: &mut Text) -> Result<Self, Failure> {
        let mut delimiter = None;
        let head = loop {
            let line = text
                .next_line()?
                .ok_or_else(|| error_at(text.line + 1, "the file is empty"))?;
            match named_delimiter(&line.0) {
                None if line.0.chars().all(|it| " ,;\t\"".contains(it)) => {}
                None => break line,
                named => delimiter = named,
            }
        };
        let has_names = |&delimiter: &char| {
            let names: Vec<_> = head
                .0
                .split(delimiter)
                .map(|it| name_of(it.trim().trim_matches('"')))
                .collect();
            names.contains(&Some(0)) && names.contains(&Some(1))
        };
        let delimiter = delimiter
            .or_else(|| [',', ';', '\t'].into_iter().find(has_names))
            .unwrap_or(',');
        let padding = [
            head.0
                .split(delimiter)
                .skip(1)
                .all(|it| it.starts_with(' ')),
            head.0.rsplit(delimiter).skip(1).all(|it| it.ends_with(' ')),
        ];
        let line = text.line;
        let fields = text.record(head, delimiter, [false; 2])?;
        let mut table = Self {
            delimiter,
            padding,
            names: Vec::new(),
            width: 0,
            columns: [None; 3],
        };
        table
            .name_columns(&fields)
            .map_err(|reason| error_at(line, reason))?;
        Ok(table)
    }

    fn name_columns(&mut self, fields: &[String]) -> Result<(), String> {
        (self.names, self.width, self.columns) = (normalized(fields), fields.len(), [None; 3]);
        for (at, name) in self.names.iter().enumerate() {
            if name_of(name).is_some_and(|it| self.columns[it].replace(at).is_some()) {
                return Err(format!("two columns have the name `{name}`; remove one"));
            }
        }
        match self.columns {
            [Some(_), Some(_), _] => Ok(()),
            _ => Err("the first line must contain the column names `key` and `value`".to_owned()),
        }
    }

    /// Returns whether a row is another header. This happens if files were joined. An export with
    /// the key `key` has an empty third field.
    fn is_header(&self, fields: &[String]) -> bool {
        if !fields.iter().any(|it| name_of(it) == Some(1)) {
            return false;
        }
        let names = normalized(fields);
        let is_known = |name: &String| self.names.contains(name) || name_of(name).is_some();
        let has_both = NAMES[..2]
            .iter()
            .all(|it| names.iter().any(|name| name == it));
        has_both
            && names.iter().all(is_known)
            && (names.len() == self.names.len() || fields.len() != self.width)
    }

    fn next_row(&mut self, text: &mut Text) -> Result<Option<Row>, Failure> {
        while let Some(first) = text.next_line()? {
            let line = text.line;
            let fields = text.record(first, self.delimiter, self.padding)?;
            let is_blank = |field: &String| field.trim().is_empty();
            if fields.iter().all(is_blank) {
                continue;
            }
            if self.is_header(&fields) {
                let before = self.columns;
                self.name_columns(&fields)
                    .map_err(|reason| error_at(line, reason))?;
                if before[..2] != self.columns[..2] {
                    return Err(error_at(
                        line,
                        "this looks like a header with another order; import the files one by one",
                    ));
                }
                continue;
            }
            if !fields.iter().skip(self.names.len()).all(is_blank) {
                let reason = "the line has more columns than the first line; put texts that contain the delimiter in quotes";
                return Err(error_at(line, reason));
            }
            let [Some(key), Some(value), encoding] =
                self.columns.map(|at| Some(fields.get(at?)?.as_str()))
            else {
                return Err(error_at(
                    line,
                    "the line has fewer columns than the first line",
                ));
            };
            return row_of(line, [key, value, encoding.unwrap_or_default()]).map(Some);
        }
        Ok(None)
    }
}
