//! The variables of the environment that replace settings, so that all hosts can share one file.

use std::ffi::OsString;

use serde::Deserialize;
use toml::{Table, Value};

use super::Settings;
use crate::error::Error;
use crate::files::is_key;

/// The prefix of each table. The longer one comes before the shorter one.
const TABLES: [(&str, &[&str]); 3] = [
    ("ALMADIA_HOST_", &["host"]),
    ("ALMADIA_HTTP_LIMITS_", &["http", "limits"]),
    ("ALMADIA_HTTP_", &["http"]),
];

fn set(mut table: &mut Table, (path, field): (&[&str], &str), value: Value) {
    for &name in path {
        match table
            .entry(name)
            .or_insert(Table::new().into())
            .as_table_mut()
        {
            Some(inner) => table = inner,
            // The settings report this mistake of the file.
            None => return,
        }
    }
    table.insert(field.to_owned(), value);
}

/// A variable has no type. So this returns the first reading that its setting accepts: a text, a
/// number, a flag or a list.
fn value_of(place: (&[&str], &str), text: &str) -> Result<Value, String> {
    let list = text.split(',').map(|it| Value::from(it.trim()));
    let readings = [
        text.parse::<Value>().ok().filter(|it| !it.is_str()),
        text.to_lowercase().parse().ok().map(Value::Boolean),
        Some(Value::Array(list.collect())),
    ];
    let check = |value: &Value| {
        let mut settings = Table::new();
        set(&mut settings, (&["host"], "directory"), ".".into());
        set(&mut settings, (&["http"], "listen"), "".into());
        set(&mut settings, place, value.clone());
        Settings::deserialize(settings).map(drop)
    };
    let Err(error) = check(&text.into()) else {
        return Ok(text.into());
    };
    let accepted = readings.into_iter().flatten().find(|it| check(it).is_ok());
    accepted.ok_or_else(|| match is_key(text) {
        true => "it seems to contain a private key. Save the key in a file, and set `tls_key` to its path".to_owned(),
        false => error.message().to_owned(),
    })
}

/// Returns whether a variable has changed the settings.
pub(super) fn apply(
    settings: &mut Table,
    variables: impl Iterator<Item = (OsString, OsString)>,
) -> Result<bool, Error> {
    let mut has_changed = false;
    for (name, text) in variables {
        let name = name.to_string_lossy();
        let place =
            |&(prefix, path)| Some((path, name.strip_prefix::<&str>(prefix)?.to_lowercase()));
        // Kubernetes sets such variables for a service with the name `almadia-http`.
        let is_own = |it: &(_, String)| !it.1.split('_').any(|it| it == "port" || it == "service");
        let Some((path, field)) = TABLES.iter().find_map(place).filter(is_own) else {
            continue;
        };
        let text = text.to_str().map(str::trim).filter(|it| !it.is_empty());
        let text = text
            .ok_or_else(|| "it is empty, or no UTF-8. Give it a value, or remove it".to_owned());
        let value = text.and_then(|it| value_of((path, &field), it));
        let value =
            value.map_err(|it| Error::invalid(format!("the variable {name} is wrong: {it}")))?;
        set(settings, (path, &field), value);
        has_changed = true;
    }
    Ok(has_changed)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(variables: &[(&str, &str)]) -> Result<Settings, String> {
        let mut settings = "host = { directory = 'data', name = 'a' }".parse().unwrap();
        let all = [("ALMADIA_HTTP_LISTEN", "[::1]:80")]
            .iter()
            .chain(variables);
        apply(&mut settings, all.map(|it| (it.0.into(), it.1.into())))
            .map_err(|it| it.to_string())?;
        Ok(Settings::deserialize(settings).unwrap())
    }

    #[test]
    fn each_variable_gets_the_type_of_its_setting() {
        let settings = with(&[
            ("ALMADIA_HOST_NAME", "17"),
            ("ALMADIA_HOST_ZONE", "true\r"),
            ("ALMADIA_HOST_CLUSTER", "[::1]:1, b:2"),
            ("ALMADIA_HOST_JOIN", "True"),
            ("ALMADIA_HOST_MAX_MOVES", "3"),
            ("ALMADIA_HTTP_LIMITS_BODY_BYTES", "2 MiB"),
            ("ALMADIA_HTTP_SERVICE_HOST", "10.0.0.1"),
            ("ALMADIA_HTTP_PORT_80_TCP", "tcp://10.0.0.1:80"),
            ("ALMADIA_URL", "http://localhost"),
        ]);
        let expected = "http = { listen = '[::1]:80', limits.body_bytes = 2097152 }
            [host]\ndirectory = 'data'\nname = '17'\nzone = 'true'\ncluster = ['[::1]:1', 'b:2']\njoin = true\nmax_moves = 3";
        assert_eq!(settings, Ok(toml::from_str(expected).unwrap()));
    }

    #[test]
    fn an_error_names_its_variable() {
        for (name, text, cause) in [
            ("ALMADIA_HOST_NAMES", "a", "unknown field `names`"),
            ("ALMADIA_HOST_JOIN", "perhaps", "boolean"),
            ("ALMADIA_HOST_NAME", "", "empty"),
            ("ALMADIA_HTTP_LIMITS_TIMEOUT", "10", "duration"),
            ("ALMADIA_HTTP_LIMITS_IDLE_TIMEOUT", "5M", "`M` means months"),
            ("ALMADIA_HTTP_STOP_DELAY", "1M 5s", "`M` means months"),
            (
                "ALMADIA_HTTP_INSECURE",
                "-----BEGIN PRIVATE KEY-----",
                "private key",
            ),
        ] {
            let error = with(&[(name, text)]).unwrap_err();
            assert!(error.contains(name) && error.contains(cause), "{error}");
        }
    }
}
