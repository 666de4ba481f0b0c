//! Keys and values in JSON.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::Deserialize;

use super::RpcError;

/// The encoding of keys and values in JSON.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Encoding {
    /// As UTF-8 text.
    #[default]
    Utf8,
    /// In base64, which can represent any bytes.
    Base64,
}

impl Encoding {
    /// Decodes a key or a value.
    pub(super) fn read(self, text: String) -> Result<Vec<u8>, RpcError> {
        match self {
            Self::Utf8 => Ok(text.into_bytes()),
            Self::Base64 => BASE64
                .decode(text)
                .map_err(|error| RpcError::params(format!("the text is no base64: {error}"))),
        }
    }

    pub(super) fn write(self, bytes: Vec<u8>) -> Result<String, RpcError> {
        let no_text = "the data is not valid UTF-8; ask with `\"encoding\": \"base64\"`";
        match self {
            Self::Utf8 => String::from_utf8(bytes).map_err(|_| RpcError::new(-32002, no_text)),
            Self::Base64 => Ok(BASE64.encode(bytes)),
        }
    }

    pub(super) fn write_some(self, bytes: Option<Vec<u8>>) -> Result<Option<String>, RpcError> {
        bytes.map(|bytes| self.write(bytes)).transpose()
    }
}
