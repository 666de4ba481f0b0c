//! A reader for text files, in all forms in which editors save them.
//!
//! Owns the properties that an editor can change although the text stays the same: a byte-order
//! mark, UTF-16, and the ends of lines.

use std::io::{self, BufReader, Read};

/// The number of bytes in one read.
const CHUNK_BYTES: usize = 16 << 10;

#[derive(Clone, Copy)]
enum Encoding {
    Utf8,
    Utf16(fn([u8; 2]) -> u16),
}

/// A reader that accepts text in UTF-8 or UTF-16, with any ends of lines. It returns UTF-8 without
/// a byte-order mark, with a line feed at the end of each line.
///
/// Invalid UTF-8 stays unchanged, so that the caller can report the line that contains it. Invalid
/// UTF-16 characters are replaced with U+FFFD.
pub struct Text<R> {
    input: R,
    /// `None` until the first bytes are read.
    encoding: Option<Encoding>,
    /// The bytes of a character that is not complete yet.
    rest: Vec<u8>,
    ends_with_return: bool,
    ready: io::Cursor<Vec<u8>>,
}

impl<R: Read> Text<R> {
    /// Reads text from this input.
    pub fn new(input: R) -> BufReader<Self> {
        BufReader::new(Self {
            input,
            encoding: None,
            rest: Vec::new(),
            ends_with_return: false,
            ready: io::Cursor::default(),
        })
    }

    /// Reads the next chunk of the input. Returns false at the end.
    fn fill(&mut self) -> io::Result<bool> {
        let mut bytes = std::mem::take(&mut self.rest);
        let read = (&mut self.input)
            .take(CHUNK_BYTES as u64)
            .read_to_end(&mut bytes)?;
        let is_end = read < CHUNK_BYTES;
        let encoding = *self.encoding.get_or_insert_with(|| {
            let (encoding, mark) = detect(&bytes);
            bytes.drain(..mark);
            encoding
        });
        if let Encoding::Utf16(decode) = encoding {
            bytes = self.decode(&bytes, decode, is_end);
        }
        self.ready = io::Cursor::new(self.unify_lines(&bytes));
        Ok(read > 0 || !self.ready.get_ref().is_empty())
    }

    /// Converts a chunk of UTF-16 text to UTF-8. If the chunk ends within a character, keeps the
    /// bytes of this character in `rest` for the next call.
    fn decode(&mut self, bytes: &[u8], decode: fn([u8; 2]) -> u16, is_end: bool) -> Vec<u8> {
        let mut units: Vec<u16> = bytes
            .chunks_exact(2)
            .map(|unit| decode([unit[0], unit[1]]))
            .collect();
        let is_cut = units
            .last()
            .is_some_and(|unit| (0xd800..0xdc00).contains(unit));
        if is_cut && !is_end {
            units.pop();
        }
        self.rest = bytes[2 * units.len()..].to_vec();
        String::from_utf16_lossy(&units).into_bytes()
    }

    fn unify_lines(&mut self, bytes: &[u8]) -> Vec<u8> {
        let mut text = Vec::with_capacity(bytes.len());
        for &byte in bytes {
            match byte {
                b'\r' => text.push(b'\n'),
                b'\n' if self.ends_with_return => {}
                byte => text.push(byte),
            }
            self.ends_with_return = byte == b'\r';
        }
        text
    }
}

/// Returns the encoding of a text, and the length of its byte-order mark. Without a mark, UTF-16 is
/// recognized only if the first character is an ASCII character.
fn detect(bytes: &[u8]) -> (Encoding, usize) {
    match *bytes {
        [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
        [0xff, 0xfe, ..] => (Encoding::Utf16(u16::from_le_bytes), 2),
        [0xfe, 0xff, ..] => (Encoding::Utf16(u16::from_be_bytes), 2),
        [first, 0, ..] if first != 0 => (Encoding::Utf16(u16::from_le_bytes), 0),
        [0, second, ..] if second != 0 => (Encoding::Utf16(u16::from_be_bytes), 0),
        _ => (Encoding::Utf8, 0),
    }
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let read = self.ready.read(buffer)?;
            if read > 0 || buffer.is_empty() || !self.fill()? {
                return Ok(read);
            }
        }
    }
}

/// Reads a whole text file.
///
/// # Errors
///
/// If the file cannot be read, or if it is not a text file.
pub fn read_file(path: &std::path::Path) -> io::Result<String> {
    io::read_to_string(Text::new(std::fs::File::open(path)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_the_same_however_it_is_saved() {
        // The text is long enough for several chunks, and some chunks end within a character.
        let text = "put a 1\n\nput ä 😀\n".repeat(3000);
        let marked = ["\u{feff}", &text].concat();
        let utf16 = |text: &str, encode: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(encode).collect()
        };
        for bytes in [
            text.clone().into_bytes(),
            marked.clone().into_bytes(),
            text.replace('\n', "\r\n").into_bytes(),
            text.replace('\n', "\r").into_bytes(),
            utf16(&text, u16::to_le_bytes),
            utf16(&text, u16::to_be_bytes),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked.replace('\n', "\r\n"), u16::to_be_bytes),
        ] {
            let read = io::read_to_string(Text::new(&*bytes)).unwrap();
            assert!(read == text, "{:?}", &read[..40]);
        }
        assert_eq!(io::read_to_string(Text::new(&b""[..])).unwrap(), "");
    }
}
