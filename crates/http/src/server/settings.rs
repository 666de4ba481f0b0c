//! The settings and the arguments of one process. `environment` adds its variables, and `local`
//! starts a cluster on one machine.

mod environment;
mod local;
mod logging;

use std::env;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use almadia_host::{BackupFile, BackupProgress, Config, Host, HostBuilder, Machine, Replicated};
use serde::Deserialize;

use super::config::ServerConfig;
use super::failure::with_commands;
use super::resources::raise_file_limit;
use crate::error::{Error, ErrorKind};
use crate::files::{failure, is_key, read_text};

const ACCEPT_MISSING: &str = "--accept-missing-groups";

const USAGE: &str = "Pass one of these:
  FILE                              run a host with the settings in this TOML file
  --local                           run three hosts on this machine, and write their files into `data`
  FILE --restore BACKUP [NAME...]   start a new cluster from a backup, with these further members
       [--accept-missing-groups]    at the end: allow a partial backup, whose missing groups are lost
  FILE --recover NAME... --yes      let this stopped host continue without these lost ones, and exclude all others
  --help                            show this text

Variables such as ALMADIA_HOST_NAME, ALMADIA_HTTP_LISTEN and ALMADIA_HTTP_LIMITS_TIMEOUT replace single settings.
RUST_LOG=warn shows fewer messages, and RUST_LOG=debug those about each single group.";

/// The settings of one process: a TOML file with the tables `host` (a [`Config`]) and `http`.
///
/// ```toml
/// [host]
/// name = "a"
/// directory = "data/a"
/// listen = "127.0.0.1:7001"
/// cluster = ["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"]
///
/// [http]
/// listen = "127.0.0.1:8001"
/// ```
///
/// Variables of the environment replace single settings. Their names are those of the table and the
/// field in capital letters: `ALMADIA_HOST_NAME`, `ALMADIA_HTTP_LISTEN`,
/// `ALMADIA_HTTP_LIMITS_TIMEOUT`. Commas separate the parts of a list.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Settings {
    /// Private, so that no program overlooks `start`.
    host: Config,
    /// The settings for [`Api::serve`](crate::Api::serve).
    pub http: ServerConfig,
    #[serde(skip)]
    start: Start,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Start {
    #[default]
    Usual,
    Restore {
        file: PathBuf,
        members: Vec<String>,
        accepts_missing: bool,
    },
    Recover(Vec<String>),
}

impl Start {
    fn parse(arguments: &[OsString]) -> Option<Self> {
        let name = |it: &OsString| Some(it.to_str().filter(|it| !it.starts_with('-'))?.to_owned());
        let names = |all: &[OsString]| {
            let lists = all.iter().map(name).collect::<Option<Vec<_>>>()?;
            let names = lists.iter().flat_map(|it| it.split(',')).map(str::trim);
            Some(
                names
                    .filter(|it| !it.is_empty())
                    .map(str::to_owned)
                    .collect(),
            )
        };
        match arguments {
            [] => Some(Self::Usual),
            [flag, file, rest @ ..] if flag == "--restore" => {
                let before_flag = rest.strip_suffix(&[OsString::from(ACCEPT_MISSING)]);
                Some(Self::Restore {
                    file: file.into(),
                    members: names(before_flag.unwrap_or(rest))?,
                    accepts_missing: before_flag.is_some(),
                })
            }
            [flag, rest @ .., yes] if flag == "--recover" && yes == "--yes" => {
                Some(Self::Recover(names(rest)?))
            }
            _ => None,
        }
    }
}

impl Settings {
    /// Reads a file in UTF-8 or UTF-16, and the variables of the environment. Paths are relative to
    /// the current directory.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or if a setting or a variable is wrong or unknown.
    pub fn read(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        let text = read_text(path)?;
        let wrong = |it| failure(path, describe(&it, &text));
        let mut table = text.parse().map_err(wrong)?;
        match environment::apply(&mut table, env::vars_os())? {
            true => Self::deserialize(table),
            // Then an error shows its line.
            false => toml::from_str(&text),
        }
        .map_err(wrong)
    }

    /// Reads the file that the first argument of the program names. Further arguments change what
    /// [`open`](Self::open) does:
    ///
    /// | arguments | effect |
    /// |---|---|
    /// | `--restore BACKUP NAME...` | [Starts a new cluster](HostBuilder::cluster_restore) from a backup, with these further members. A partial backup needs `--accept-missing-groups` at the end. |
    /// | `--help` | Shows the arguments, and **ends the process**. This needs no file. |
    /// | `--recover NAME... --yes` | [Recovers](HostBuilder::recover) this stopped host without these lost ones, and **ends the process**. |
    ///
    /// With the argument `--local`, this starts three hosts on this machine, waits for them, and
    /// **ends the process**. It runs the program with `data/a.toml`, `data/b.toml` and
    /// `data/c.toml`, and creates the files that are missing. The hosts listen on the ports 7001 to
    /// 7003, and serve HTTP on 8001 to 8003. The variable `PORT` replaces 7000.
    ///
    /// Unless the program has installed a subscriber of `tracing`, messages go to the standard
    /// error output. They show the start, the state, problems, decisions, and each change by an
    /// operator. `RUST_LOG` sets other levels. The call also raises the limit of open files to its
    /// maximum.
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read). Also if the arguments are wrong, or a process
    /// cannot be started.
    pub fn from_arguments() -> Result<Self, Error> {
        let arguments = Vec::from_iter(env::args_os().skip(1));
        if arguments.iter().any(|it| it == "--help" || it == "-h") {
            let shown = writeln!(
                io::stdout(),
                "Runs one host of a replicated service.\n\n{USAGE}"
            );
            std::process::exit(shown.is_err().into());
        }
        logging::begin();
        raise_file_limit();
        let wrong = || Error::invalid(format!("the arguments are missing or wrong. {USAGE}"));
        match &arguments[..] {
            [argument] if argument == "--local" => std::process::exit(local::run_three()?),
            [path, rest @ ..] if !path.as_encoded_bytes().starts_with(b"-") => Ok(Self {
                start: Start::parse(rest).ok_or_else(wrong)?,
                ..Self::read(path)?
            }),
            _ => Err(wrong()),
        }
    }

    /// Starts the host. `machine` is the state machine of its first group, or `()`. `adjust` can
    /// add kinds and further settings.
    ///
    /// # Errors
    ///
    /// If the host cannot start, or if a restore or a recovery fails.
    pub fn open<M: Machine>(
        &self,
        machine: M,
        adjust: impl FnOnce(HostBuilder) -> HostBuilder,
    ) -> Result<Replicated<M>, Error> {
        let (name, directory) = (self.host.name.as_deref(), &self.host.directory);
        tracing::info!(
            name,
            ?directory,
            almadia = env!("CARGO_PKG_VERSION"),
            "this host is starting"
        );
        let builder = adjust(Host::from_config(self.host.clone()));
        match &self.start {
            Start::Usual => builder.open(machine).map_err(failed),
            Start::Restore {
                file,
                members,
                accepts_missing,
            } => {
                let backup = BackupFile::open(file).map_err(failed)?;
                eprintln!(
                    "the restore begins when these hosts have joined, or soon after a majority has: {members:?}"
                );
                let mut restore = builder.cluster_restore(&backup).members(members);
                if *accepts_missing {
                    restore = restore.accept_missing_groups();
                }
                let opened = restore.on_progress(show).open(machine);
                opened.map_err(|it| {
                    failed(
                        it.to_string()
                            .replace("`accept_missing_groups`", ACCEPT_MISSING),
                    )
                })
            }
            Start::Recover(lost) => {
                let groups = builder.recover(lost, machine).map_err(failed)?.len();
                println!(
                    "{groups} groups are recovered. Start this host, and the others with new directories"
                );
                std::process::exit(0)
            }
        }
    }
}

/// The parser quotes the wrong line, and its values. So a file with a private key gets only the
/// number of that line.
fn describe(error: &toml::de::Error, text: &str) -> String {
    if !is_key(text) && !text.split(['"', '\'', '=', ' ', '\n']).any(is_key) {
        return error.to_string().trim_end().to_owned();
    }
    let breaks = |end| text.bytes().take(end).filter(|&it| it == b'\n').count();
    let line = error
        .span()
        .map(|it| format!("line {}", breaks(it.start) + 1));
    let line = line.as_deref().unwrap_or("a setting");
    format!(
        "{line} is wrong, and the file seems to contain a private key. Save the key in a file of its own, and set `tls_key` to its path"
    )
}

fn failed(error: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Failed, with_commands(error))
}

fn show(progress: BackupProgress) {
    let (done, all) = (progress.groups_done, progress.groups);
    if done == all || done % all.div_ceil(20).max(1) == 0 {
        eprintln!("{done} of {all} groups restored");
    }
}
