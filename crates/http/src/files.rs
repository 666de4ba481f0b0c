//! Reads text, tokens and PEM files as editors and shells save them.

use std::path::Path;
#[cfg(any(feature = "server", feature = "cli"))]
use std::{borrow::Cow, fs::File, io::Read};

use almadia_host::pem;
#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) use almadia_host::pem::is_key;
use tokio_rustls::rustls::RootCertStore;
#[cfg(feature = "server")]
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::error::Error;

#[cfg(any(feature = "server", feature = "cli"))]
const MAX_FILE_BYTES: u64 = 4 << 20;

/// Decodes UTF-8, or UTF-16 with a byte-order mark.
#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn text_of(bytes: &[u8]) -> Option<Cow<'_, str>> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (!is_malformed && !text.contains('\0')).then_some(text)
}

#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn failure(path: &Path, reason: impl std::fmt::Display) -> Error {
    let path = match path.to_string_lossy() {
        text if is_key(&text) => "(a key in place of the path of its file)".into(),
        text => text,
    };
    Error::invalid(format_args!("{path}: {reason}"))
}

#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn read_text(path: &Path) -> Result<String, Error> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|it| it.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes));
    if read.map_err(|it| failure(path, it))? as u64 > MAX_FILE_BYTES {
        return Err(failure(path, "it has more than 4 MiB. Check the path"));
    }
    let text = text_of(&bytes).ok_or_else(|| failure(path, "it is no text. Save it as UTF-8"));
    text.map(Cow::into_owned)
}

/// Returns the default file of the token that a server creates, and that `almadiactl` then finds.
#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn own_token_file() -> Option<std::path::PathBuf> {
    #[allow(deprecated, reason = "only Rust before 1.87 marks it so")]
    let home = std::env::home_dir().filter(|it| it.is_absolute())?;
    Some(home.join(".almadia-token"))
}

/// Returns at least one token.
#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn read_tokens(path: &Path) -> Result<Vec<String>, Error> {
    let tokens = Some(read_any_tokens(path)?).filter(|it| !it.is_empty());
    tokens.ok_or_else(|| failure(path, "it contains no token. Write one into each line"))
}

/// Returns the lines with content. A comment begins with `#`, at the start of a line or after a
/// space.
#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn token_lines(text: &str) -> impl Iterator<Item = String> {
    let lines = text.split(['\r', '\n', '\u{feff}']).map(|line| {
        let words = line.split_whitespace();
        Vec::from_iter(words.take_while(|it| !it.starts_with('#'))).join(" ")
    });
    lines.filter(|it| !it.is_empty())
}

#[cfg(any(feature = "server", feature = "cli"))]
pub(crate) fn read_any_tokens(path: &Path) -> Result<Vec<String>, Error> {
    let tokens = Vec::from_iter(token_lines(&read_text(path)?));
    match tokens.iter().position(|it| !is_token(it)) {
        Some(at) => Err(failure(
            path,
            format!("token {} is not usable: {TOKEN_RULE}", at + 1),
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

pub(crate) fn read_authorities(path: &Path) -> Result<RootCertStore, Error> {
    pem::read_authorities(path).map_err(Error::invalid)
}

/// Returns at least one certificate.
#[cfg(feature = "server")]
pub(crate) fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    pem::read_certificates(path).map_err(Error::invalid)
}

#[cfg(feature = "server")]
pub(crate) fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    pem::read_key(path).map_err(Error::invalid)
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
    fn a_comment_can_follow_a_token() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |text: &str| {
            std::fs::write(&file, text).unwrap();
            read_tokens(file.path())
        };
        let text = "0123456789abcdef  # the shop\n  # old\n01234567#9abcdef\t#since May";
        assert_eq!(
            read(text).unwrap(),
            ["0123456789abcdef", "01234567#9abcdef"]
        );
        assert!(read("0123456789abcdef the shop").is_err());
        assert!(read("01234567 # 89abcdef").is_err());
    }

    #[test]
    fn each_encoding_gives_the_same_text() {
        let (text, marked) = ("a = \"ä\"", "\u{feff}a = \"ä\"");
        let wide = |unit: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(unit).collect();
        let all: [Vec<u8>; 4] = [
            text.into(),
            marked.into(),
            wide(u16::to_le_bytes),
            wide(u16::to_be_bytes),
        ];
        for bytes in all {
            assert_eq!(text_of(&bytes).unwrap(), text);
        }
        assert_eq!(text_of(b"a\0=\0"), None);
        assert_eq!(text_of(&[0xff, 0xfe, 1]), None);
        assert_eq!(text_of(b"\xe4"), None);
    }
}
