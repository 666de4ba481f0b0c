//! Reads text, tokens and PEM files as editors and shells save them.

use std::borrow::Cow;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use tokio_rustls::rustls::pki_types::pem::PemObject;

use crate::error::Error;

const MAX_FILE_BYTES: u64 = 4 << 20;
pub(crate) const PRIVATE_KEY: &str = "private key";

/// Decodes UTF-8 or UTF-16, with or without a byte-order mark.
pub(crate) fn text_of(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let wide = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let units = bytes.chunks(2).map(|it| it.try_into().ok().map(unit));
        let text = String::from_utf16(&units.collect::<Option<Vec<_>>>()?);
        text.ok().map(Cow::Owned)
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] | rest @ [1..=0x7f, 0, ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] | rest @ [0, 1..=0x7f, ..] => wide(rest, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, rest @ ..] | rest => std::str::from_utf8(rest).ok().map(Cow::Borrowed),
    }
}

/// Returns whether a text looks like a private key: in the PEM format, without its markers, or encoded in base64 again.
pub(crate) fn is_key(text: &str) -> bool {
    let is_encoded = |it: char| it.is_ascii_alphanumeric() || "+/=\\ \r\n".contains(it);
    let begins_like_one = text.starts_with('M') || text.starts_with("LS0t");
    text.contains("PRIVATE KEY-")
        || begins_like_one && text.len() >= 64 && text.chars().all(is_encoded)
}

pub(crate) fn failure(path: &Path, reason: impl std::fmt::Display) -> Error {
    let path = match path.to_string_lossy() {
        text if is_key(&text) => "(a key in place of the path of its file)".into(),
        text => text,
    };
    Error::invalid(format_args!("{path}: {reason}"))
}

pub(crate) fn read_text(path: &Path) -> Result<String, Error> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|it| failure(path, it))? as u64 > MAX_FILE_BYTES {
        return Err(failure(path, "it has more than 4 MiB. Check the path"));
    }
    let text = text_of(&bytes).ok_or_else(|| failure(path, "it is no text. Save it as UTF-8"));
    text.map(Cow::into_owned)
}

/// Returns at least one token. A line that begins with `#` is a comment.
#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn read_tokens(path: &Path) -> Result<Vec<String>, Error> {
    let text = read_text(path)?;
    let tokens = lines(&text).filter(|it| !it.starts_with('#'));
    let tokens = Vec::from_iter(tokens.map(str::to_owned));
    match tokens.iter().position(|it| !is_token(it)) {
        Some(at) => Err(failure(
            path,
            format!("token {} is not usable: {TOKEN_RULE}", at + 1),
        )),
        None if tokens.is_empty() => Err(failure(
            path,
            "it contains no token. Write one into each line",
        )),
        None => Ok(tokens),
    }
}

#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) const TOKEN_RULE: &str = "a token needs at least 16 visible ASCII characters, without spaces. Create one with `openssl rand -hex 16`";

#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn is_token(text: &str) -> bool {
    text.len() >= 16 && text.bytes().all(|it| it.is_ascii_graphic())
}

/// Returns the lines that are not blank.
fn lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.split(['\r', '\n', '\u{feff}']).map(str::trim);
    lines.filter(|it| !it.is_empty())
}

/// Returns at least one object. `what` names it for an error.
pub(crate) fn read_pem<T: PemObject>(path: &Path, what: &str) -> Result<Vec<T>, Error> {
    let text = read_text(path)?.replace("-----BEGIN ", "\n-----BEGIN ");
    let tidy: String = lines(&text).flat_map(|it| [it, "\n"]).collect();
    match T::pem_slice_iter(tidy.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(all) if !all.is_empty() => Ok(all),
        Ok(_) | Err(_) if what == PRIVATE_KEY && text.contains("ENCRYPTED") => {
            Err("the key is encrypted. Remove its password with `openssl pkey`".to_owned())
        }
        Ok(_) => Err(format!("it contains no {what} in the PEM format")),
        // The error of the parser can quote a private key.
        Err(_) => Err(format!(
            "the {what} is cut or damaged. Copy the file again, with its line breaks"
        )),
    }
    .map_err(|it| failure(path, it))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_comment_is_no_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "####################\r\n\r\n0123456789abcdef\r\n").unwrap();
        assert_eq!(read_tokens(file.path()).unwrap(), ["0123456789abcdef"]);
    }

    #[test]
    fn each_encoding_gives_the_same_text() {
        for text in ["a = \"ä\"", "\u{feff}a = \"ä\""] {
            let wide = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
            let all: [Vec<u8>; 3] = [text.into(), wide(u16::to_le_bytes), wide(u16::to_be_bytes)];
            for bytes in all {
                assert_eq!(text_of(&bytes).unwrap(), "a = \"ä\"");
            }
        }
        assert_eq!(text_of(&[0xff, 0xfe, 1]), None);
        assert_eq!(text_of(b"\xe4"), None);
    }
}
