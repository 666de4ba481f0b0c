//! A reader for text files, in all forms in which editors save them.
//!
//! Owns the properties that an editor can change although the text stays the same: a byte-order
//! mark, UTF-16, and the ends of lines.

use std::io::{self, BufReader, Read};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

/// A reader that accepts text in UTF-8, or in UTF-16 with a byte-order mark, and with any ends of
/// lines. It returns UTF-8 without a mark, with a line feed at the end of each line.
///
/// Invalid UTF-8 stays unchanged, so that the caller can report the line that contains it. Invalid
/// UTF-16 characters are replaced with U+FFFD.
pub struct Text<R> {
    input: DecodeReaderBytes<R, Vec<u8>>,
    ends_with_return: bool,
}

impl<R: Read> Text<R> {
    /// Reads text from this input.
    pub fn new(input: R) -> BufReader<Self> {
        let mut decoder = DecodeReaderBytesBuilder::new();
        BufReader::new(Self {
            input: decoder.utf8_passthru(true).strip_bom(true).build(input),
            ends_with_return: false,
        })
    }
}

impl<R: Read> Read for Text<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let (read, mut kept) = (self.input.read(buffer)?, 0);
            if buffer[..read].contains(&0) {
                let reason = "the file is no text; save it as UTF-8";
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            for at in 0..read {
                let byte = buffer[at];
                if !(byte == b'\n' && self.ends_with_return) {
                    buffer[kept] = if byte == b'\r' { b'\n' } else { byte };
                    kept += 1;
                }
                self.ends_with_return = byte == b'\r';
            }
            if kept > 0 || read == 0 {
                return Ok(kept);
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
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked.replace('\n', "\r\n"), u16::to_be_bytes),
        ] {
            let read = io::read_to_string(Text::new(&*bytes)).unwrap();
            assert!(read == text, "{:?}", &read[..40]);
        }
        assert_eq!(io::read_to_string(Text::new(&b""[..])).unwrap(), "");
        let unmarked = io::read_to_string(Text::new(&*utf16(&text, u16::to_le_bytes)));
        assert!(
            unmarked
                .unwrap_err()
                .to_string()
                .contains("save it as UTF-8")
        );
    }
}
