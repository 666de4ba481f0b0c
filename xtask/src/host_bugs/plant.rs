//! How a fault is put into the source code, behind a switch.

use std::error::Error;
use std::fs;
use std::path::Path;

/// One fault: its id, what it does, its file, its place, and the change.
///
/// The place is a piece of code in which `«` and `»` mark the part that changes. It must occur once in the file. White space does not
/// count.
pub(super) type Fault = (
    &'static str,
    &'static str,
    &'static str,
    &'static str,
    Change,
);

#[derive(Clone, Copy)]
pub(super) enum Change {
    /// The condition becomes false.
    Never,
    /// The condition becomes true.
    Always,
    /// The statement is left out.
    Skip,
    /// The expression is replaced by this one.
    Use(&'static str),
    /// This statement runs before the marked one.
    First(&'static str),
}

fn without_space(text: &str) -> String {
    text.chars().filter(|it| !it.is_whitespace()).collect()
}

/// Puts all faults into the sources in this folder.
pub(super) fn put_in<'a>(
    faults: impl Iterator<Item = &'a Fault>,
    sources: &Path,
) -> Result<(), Box<dyn Error>> {
    let mut errors = Vec::new();
    for &(id, _, file, place, change) in faults {
        let path = sources.join(file);
        let mut text = fs::read_to_string(&path)?;
        let [before, marked, after] = place
            .split(['«', '»'])
            .map(without_space)
            .collect::<Vec<_>>()
            .try_into()
            .map_err(|_| format!("{id}: no marks"))?;
        let (dense, place) = (without_space(&text), format!("{before}{marked}{after}"));
        let [(start, _)] = dense.match_indices(&place).collect::<Vec<_>>()[..] else {
            errors.push(format!(
                "{id}: {file} does not contain this just once: {place}"
            ));
            continue;
        };
        let offsets = text
            .char_indices()
            .filter(|it| !it.1.is_whitespace())
            .flat_map(|(at, it)| at..at + it.len_utf8());
        let offsets: Vec<usize> = offsets
            .skip(start + before.len())
            .take(marked.len())
            .collect();
        let range = offsets[0]..offsets[marked.len() - 1] + 1;
        let (old, on) = (&text[range.clone()], format!("crate::bug({id:?})"));
        let new = match change {
            Change::Never => format!("(({old}) && !{on})"),
            Change::Always => format!("(({old}) || {on})"),
            Change::Skip => format!("if !{on} {{ {old} }}"),
            Change::Use(other) => format!("(if {on} {{ {other} }} else {{ {old} }})"),
            Change::First(statement) => format!("if {on} {{ {statement} }} {old}"),
        };
        text.replace_range(range, &new);
        fs::write(path, text)?;
    }
    match errors.is_empty() {
        true => Ok(()),
        false => Err(errors.join("\n").into()),
    }
}
