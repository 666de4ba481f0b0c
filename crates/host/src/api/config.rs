//! The settings of a host as data, for configuration files.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use serde::de::{Error, Unexpected, Visitor};
use serde::{Deserialize, Deserializer};

use super::Host;
use super::builder::HostBuilder;
use crate::settings::Divergence;

/// The settings of a host, for any format of serde. [`Host::from_config`] uses them.
///
/// Each field sets the method of [`HostBuilder`] with the same name, and has its default. Durations
/// are texts such as `30s` or `1h 30m`. Sizes are numbers of bytes, or texts such as `256MiB` or
/// `1.5 GB`. All fields are on one level, so a crate such as `envy` can read them from the
/// environment. An unknown field is an error.
///
/// In a duration, `m` means minutes. The unit `M` is refused, so write `months` if you mean them.
///
/// ```
/// let config: almadia_host::Config = toml::from_str(
///     r#"
///     directory = "data/a"
///     name = "a"
///     listen = "127.0.0.1:7001"
///     cluster = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
///     election_timeout = "500ms"
///     "#,
/// )?;
/// # Ok::<(), toml::de::Error>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Config {
    /// The directory of the host. Only this field is required.
    #[serde(deserialize_with = "directory")]
    pub directory: PathBuf,
    /// See [`HostBuilder::name`].
    pub name: Option<String>,
    /// See [`HostBuilder::listen`].
    pub listen: Option<String>,
    /// See [`HostBuilder::advertise`].
    pub advertise: Option<String>,
    /// See [`HostBuilder::cluster`].
    #[serde(default)]
    pub cluster: Vec<String>,
    /// See [`HostBuilder::join`].
    #[serde(default)]
    pub join: bool,
    /// See [`HostBuilder::election_timeout`].
    #[serde(default, deserialize_with = "duration")]
    pub election_timeout: Option<Duration>,
    /// See [`HostBuilder::replace_after`].
    #[serde(default, deserialize_with = "duration")]
    pub replace_after: Option<Duration>,
    /// See [`HostBuilder::max_log_bytes`].
    #[serde(default, deserialize_with = "size")]
    pub max_log_bytes: Option<u64>,
    /// See [`HostBuilder::snapshot_bytes_per_second`].
    #[serde(default, deserialize_with = "size")]
    pub snapshot_bytes_per_second: Option<u64>,
    /// See [`HostBuilder::scrub_bytes_per_second`].
    #[serde(default, deserialize_with = "size")]
    pub scrub_bytes_per_second: Option<u64>,
    /// See [`HostBuilder::lease_reads`].
    #[serde(default)]
    pub lease_reads: bool,
    /// See [`HostBuilder::polling`].
    pub polling: Option<bool>,
    /// See [`HostBuilder::max_clock_offset`].
    #[serde(default, deserialize_with = "duration")]
    pub max_clock_offset: Option<Duration>,
    /// See [`HostBuilder::keep_keys`].
    #[serde(default, deserialize_with = "duration")]
    pub keep_keys: Option<Duration>,
    /// See [`HostBuilder::max_key_bytes`].
    #[serde(default, deserialize_with = "size")]
    pub max_key_bytes: Option<u64>,
    /// See [`HostBuilder::hold_version`].
    pub hold_version: Option<u32>,
    /// See [`HostBuilder::on_divergence`]: `ignore`, `report` or `stop`.
    pub on_divergence: Option<Divergence>,
    /// The first file of [`HostBuilder::tls`]. Set all three files, or none.
    pub tls_certificate: Option<PathBuf>,
    /// The second file of [`HostBuilder::tls`].
    pub tls_key: Option<PathBuf>,
    /// The third file of [`HostBuilder::tls`].
    #[doc(alias = "ca")]
    pub tls_authority: Option<PathBuf>,
    /// See [`HostBuilder::insecure`].
    #[serde(default)]
    pub insecure: bool,
    /// See [`HostBuilder::zone`].
    pub zone: Option<String>,
    /// See [`HostBuilder::repair_after`].
    #[serde(default, deserialize_with = "duration")]
    pub repair_after: Option<Duration>,
    /// See [`HostBuilder::max_moves`].
    pub max_moves: Option<usize>,
    /// See [`HostBuilder::min_free_bytes`].
    #[serde(default, deserialize_with = "size")]
    pub min_free_bytes: Option<u64>,
    /// See [`HostBuilder::apply_threads`].
    pub apply_threads: Option<usize>,
    /// See [`HostBuilder::compatible_with`].
    pub compatible_with: Option<String>,
}

/// Deserializes an optional duration from a text with a unit, such as `30s`.
fn duration<'a, D: Deserializer<'a>>(from: D) -> Result<Option<Duration>, D::Error> {
    let no_text = |_| D::Error::custom("a duration is a text with a unit, such as \"30s\"");
    let Some(text) = Option::<String>::deserialize(from).map_err(no_text)? else {
        return Ok(None);
    };
    // Sizes accept both cases, so `5M` is easily written for five minutes.
    if text
        .split(|it: char| !it.is_alphabetic())
        .any(|unit| unit == "M")
    {
        return Err(D::Error::custom(format!(
            "\"{text}\" is ambiguous. Write `m` for minutes, or `months`"
        )));
    }
    let wrong = |error| format!("\"{text}\" is not a duration such as \"30s\": {error}");
    let duration = humantime::parse_duration(text.trim()).map_err(wrong);
    duration.map(Some).map_err(D::Error::custom)
}

/// Deserializes an optional size in bytes from a number, or from a text such as `256MiB`.
fn size<'a, D: Deserializer<'a>>(from: D) -> Result<Option<u64>, D::Error> {
    struct Size;

    impl<'a> Visitor<'a> for Size {
        type Value = Option<u64>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a number of bytes, or a size such as \"256MiB\"")
        }

        fn visit_none<E>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_unit<E>(self) -> Result<Self::Value, E> {
            Ok(None)
        }

        fn visit_some<D: Deserializer<'a>>(self, from: D) -> Result<Self::Value, D::Error> {
            if from.is_human_readable() {
                from.deserialize_any(self)
            } else {
                from.deserialize_u64(self)
            }
        }

        fn visit_u64<E>(self, bytes: u64) -> Result<Self::Value, E> {
            Ok(Some(bytes))
        }

        fn visit_i64<E: Error>(self, bytes: i64) -> Result<Self::Value, E> {
            let wrong = |_| E::invalid_value(Unexpected::Signed(bytes), &self);
            bytes.try_into().map(Some).map_err(wrong)
        }

        fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
            let wrong = |_| E::invalid_value(Unexpected::Str(text), &self);
            Ok(Some(text.trim().parse::<ByteSize>().map_err(wrong)?.0))
        }
    }

    from.deserialize_option(Size)
}

/// Deserializes a path, and refuses an empty one, which often comes from a variable that is not
/// set.
fn directory<'a, D: Deserializer<'a>>(from: D) -> Result<PathBuf, D::Error> {
    let path = PathBuf::deserialize(from)?;
    if path.as_os_str().is_empty() {
        return Err(D::Error::custom(
            "the directory is empty. For the current directory, write \".\"",
        ));
    }
    Ok(path)
}

impl HostBuilder {
    /// Calls a method of the builder if the setting has a value.
    fn with<T>(self, value: Option<T>, set: impl FnOnce(Self, T) -> Self) -> Self {
        match value {
            Some(value) => set(self, value),
            None => self,
        }
    }

    /// Calls a method of the builder if the flag is set.
    fn with_flag(self, is_set: bool, set: impl FnOnce(Self) -> Self) -> Self {
        if is_set { set(self) } else { self }
    }
}

impl Host {
    /// Returns a builder with these settings. It reports wrong settings when the host is started.
    pub fn from_config(config: Config) -> HostBuilder {
        let builder = Self::builder(config.directory);
        let files = [config.tls_certificate, config.tls_key, config.tls_authority];
        let has_empty_path = files.iter().flatten().any(|it| it.as_os_str().is_empty());
        let builder = match files {
            [Some(certificate), Some(key), Some(authority)] if !has_empty_path => {
                builder.tls(certificate, key, authority)
            }
            [None, None, None] => builder,
            _ => builder.with_incomplete_tls(),
        };
        // In the environment, a list is one text with commas.
        let cluster = config.cluster.iter().map(|it| it.trim());
        let are_all_empty = !config.cluster.is_empty() && cluster.clone().all(str::is_empty);
        builder
            .cluster(cluster.filter(|it| !it.is_empty()))
            .with_flag(are_all_empty, HostBuilder::with_only_empty_addresses)
            .with(config.name, HostBuilder::name)
            .with(config.listen.as_deref().map(str::trim), HostBuilder::listen)
            .with(
                config.advertise.as_deref().map(str::trim),
                HostBuilder::advertise,
            )
            .with(config.election_timeout, HostBuilder::election_timeout)
            .with(config.replace_after, HostBuilder::replace_after)
            .with(config.max_log_bytes, HostBuilder::max_log_bytes)
            .with(
                config.snapshot_bytes_per_second,
                HostBuilder::snapshot_bytes_per_second,
            )
            .with(
                config.scrub_bytes_per_second,
                HostBuilder::scrub_bytes_per_second,
            )
            .with(config.max_clock_offset, HostBuilder::max_clock_offset)
            .with(config.keep_keys, HostBuilder::keep_keys)
            .with(config.max_key_bytes, HostBuilder::max_key_bytes)
            .with(config.on_divergence, HostBuilder::on_divergence)
            .with(config.hold_version, HostBuilder::hold_version)
            .with(config.compatible_with, HostBuilder::compatible_with)
            .with(config.polling, HostBuilder::polling)
            .with(config.apply_threads, HostBuilder::apply_threads)
            .with(config.zone, HostBuilder::zone)
            .with(config.repair_after, HostBuilder::repair_after)
            .with(config.max_moves, HostBuilder::max_moves)
            .with(config.min_free_bytes, HostBuilder::min_free_bytes)
            .with_flag(config.join, HostBuilder::join)
            .with_flag(config.lease_reads, HostBuilder::lease_reads)
            .with_flag(config.insecure, HostBuilder::insecure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_capital_m_is_refused() {
        let seconds = |text: &str| {
            duration(serde_json::json!(text))
                .ok()
                .flatten()
                .map(|it| it.as_secs())
        };
        assert_eq!(["1M", "5 M", "1h 30M", "5M 30s"].map(seconds), [None; 4]);
        assert_eq!(
            ["5m", "30d", "1month"].map(seconds),
            [300, 2_592_000, 2_630_016].map(Some)
        );
    }
}
