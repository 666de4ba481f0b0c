//! The settings of the server.

use std::path::PathBuf;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// The settings of [`Api::serve`](crate::Api::serve), for any format of serde. An unknown field is an error.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ServerConfig {
    /// The address for callers and operators. Only this field is required.
    pub listen: String,
    /// The PEM file with the certificate of this server. Set it together with `tls_key`.
    pub tls_certificate: Option<PathBuf>,
    /// The PEM file with the private key of this certificate.
    pub tls_key: Option<PathBuf>,
    /// The file with the [tokens](crate::Access::tokens) of callers, one in each line. With only one of the two files, the other role has
    /// no access.
    pub caller_tokens: Option<PathBuf>,
    /// The file with the tokens of operators.
    pub operator_tokens: Option<PathBuf>,
    /// See [`Access::open_probes`](crate::Access::open_probes).
    #[serde(default)]
    pub open_probes: bool,
    /// Allows an address that other machines can reach, even without TLS or without tokens. Use this only in a network that you trust.
    #[serde(default)]
    pub insecure: bool,
    /// The limits.
    #[serde(default)]
    pub limits: Limits,
}

impl ServerConfig {
    /// Returns the default settings for this address.
    pub fn new(listen: impl Into<String>) -> Self {
        Self {
            listen: listen.into(),
            ..Self::default()
        }
    }
}

/// The limits of a server. Values can also have at most 128 levels, and the head of a request at most 64 KiB.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Limits {
    /// The size of a command or a question, in bytes. Default: 1 MiB.
    pub body_bytes: usize,
    /// The number of connections. Each watch has its own. Default: 16,384.
    pub connections: usize,
    /// The number of watches. Default: 12,288.
    pub watches: usize,
    /// The time for the arrival of a request, and then that for its result. The procedures of operators have none. Default: 10 seconds.
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes: 1 << 20,
            connections: 16_384,
            watches: 12_288,
            timeout: Duration::from_secs(10),
        }
    }
}

fn duration<'a, D: Deserializer<'a>>(from: D) -> Result<Duration, D::Error> {
    let text = String::deserialize(from)?;
    let parsed = humantime::parse_duration(text.trim()).ok();
    let is_usable = |it: &Duration| !it.is_zero() && it.as_secs() <= 24 * 3600;
    let wrong = || D::Error::custom("write a duration above 0 and up to a day, such as \"10s\"");
    parsed.filter(is_usable).ok_or_else(wrong)
}
