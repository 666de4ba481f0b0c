//! Names the mistakes in JSON that other notations allow. The parser reports only what it expected.

/// Returns the mistake at the place of a syntax error, if it is a usual one. Lines and columns
/// begin at 1, and columns count bytes. This is not part of the API.
#[must_use]
pub fn json_mistake(text: &[u8], line: usize, column: usize) -> Option<&'static str> {
    let lines = text.split_inclusive(|&it| it == b'\n');
    let line_start: usize = lines.take(line.checked_sub(1)?).map(<[u8]>::len).sum();
    let (before, rest) = text.split_at_checked(line_start + column.checked_sub(1)?)?;
    // This is a wrong escape inside a string.
    if before.ends_with(b"\\") {
        return None;
    }
    let trailing_comma = "JSON allows no trailing comma";
    match rest {
        [b'/', b'/' | b'*', ..] | [b'#', ..] => Some("JSON allows no comment"),
        [b'\'', ..] => Some("JSON allows no single quotes"),
        [b']' | b'}', ..] if before.trim_ascii_end().ends_with(b",") => Some(trailing_comma),
        [b',', after @ ..] if after.trim_ascii().is_empty() => Some(trailing_comma),
        _ => None,
    }
}
