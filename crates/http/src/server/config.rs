//! The settings of the server.

use std::path::PathBuf;
use std::time::Duration;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};

/// The settings of [`Api::serve`](crate::Api::serve), for any format of serde. An unknown field is
/// an error.
///
/// The server uses changes of its files within three seconds.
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
    /// The PEM file with the authorities of the clients. The server then accepts only connections
    /// with a certificate from one of them. Without files for tokens, this is all that callers need.
    pub tls_client_ca: Option<PathBuf>,
    /// The file with the [tokens](crate::Access::tokens) of callers, one in each line. If only
    /// other roles have a file, callers have no access.
    pub caller_tokens: Option<PathBuf>,
    /// The file with the tokens of operators. Default: the server creates a token in
    /// `own_token_file`.
    pub operator_tokens: Option<PathBuf>,
    /// Where the server keeps the token that it creates without `operator_tokens`. Only its user
    /// can read this file. Default: `~/.almadia-token`, where `almadiactl` finds it.
    pub own_token_file: Option<PathBuf>,
    /// The file with the tokens for [monitoring](crate::Access::monitors), which can change
    /// nothing.
    pub monitor_tokens: Option<PathBuf>,
    /// See [`Access::open_probes`](crate::Access::open_probes).
    #[serde(default)]
    pub open_probes: bool,
    /// Allows an address that other machines can reach, even without TLS or without tokens for
    /// callers. Operators still need a token. Use this only in a network that you trust.
    #[serde(default)]
    pub insecure: bool,
    /// The time for which a host still serves after SIGTERM, so that load balancers notice that it
    /// is not ready. Default: 5 seconds, or none at a loopback address.
    #[serde(default, deserialize_with = "delay")]
    pub stop_delay: Option<Duration>,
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

/// The limits of a server. Values can also have at most 128 levels, and the head of a request at
/// most 64 KiB.
///
/// The server lowers the limits to what the open files and the memory of the process allow. Sizes
/// can be texts such as `2 MiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct Limits {
    /// The size of a command or a query, in bytes. Default: 1 MiB.
    #[serde(deserialize_with = "size")]
    pub body_bytes: usize,
    /// The memory for the bodies and the results of all callers, in bytes. Those of up to 8 KiB do
    /// not count. Default: 256 MiB.
    #[serde(deserialize_with = "size")]
    pub memory_bytes: usize,
    /// The number of the connections of callers. Each watch has its own. Default: 16,384.
    pub connections: usize,
    /// The number of watches. Default: 12,288.
    pub watches: usize,
    /// The time for the arrival of a request, and then that for its result. The procedures of
    /// operators have none. Default: 10 seconds.
    #[serde(deserialize_with = "duration")]
    pub timeout: Duration,
    /// The time after which an unused connection is closed. Keep it above that of your load
    /// balancer, or a call can cross the closing. At the limit of connections, `timeout` applies.
    /// Default: 620 seconds.
    #[serde(deserialize_with = "duration")]
    pub idle_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            body_bytes: 1 << 20,
            memory_bytes: 256 << 20,
            connections: 16_384,
            watches: 12_288,
            timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(620),
        }
    }
}

/// The longest time that a setting can have.
pub(super) const MAX_TIME: Duration = Duration::from_secs(24 * 3600);

fn size<'a, D: Deserializer<'a>>(from: D) -> Result<usize, D::Error> {
    let wrong = |_| D::Error::custom("write a number of bytes, or a size such as \"2 MiB\"");
    let bytes = bytesize::ByteSize::deserialize(from).map_err(wrong)?.0;
    Ok(bytes.try_into().unwrap_or(usize::MAX))
}

fn delay<'a, D: Deserializer<'a>>(from: D) -> Result<Option<Duration>, D::Error> {
    let text = String::deserialize(from).unwrap_or_default();
    let parsed = humantime::parse_duration(text.trim()).ok();
    // Sizes accept both cases, so it is easy to write `5M` for five minutes.
    let has_months = text
        .split(|it: char| !it.is_alphabetic())
        .any(|unit| unit == "M");
    let months = "`M` means months, and `m` minutes";
    let Some(duration) = parsed.filter(|&it| it <= MAX_TIME) else {
        let advice = "write a duration of up to a day, such as \"10s\"";
        if has_months {
            return Err(D::Error::custom(format!("{months}: {advice}")));
        }
        return Err(D::Error::custom(advice));
    };
    if has_months {
        tracing::warn!(
            "the duration {text:?} in the settings of the HTTP server is {duration:?}: {months}"
        );
    }
    Ok(Some(duration))
}

fn duration<'a, D: Deserializer<'a>>(from: D) -> Result<Duration, D::Error> {
    let wrong = || D::Error::custom("write a duration above 0, such as \"10s\"");
    delay(from)?.filter(|it| !it.is_zero()).ok_or_else(wrong)
}
