//! The settings and the arguments of one process, and a cluster on one machine.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use std::{env, fs, io, thread};

use almadia_host::{BackupFile, BackupProgress, Config, Host, HostBuilder, Machine, Replicated};
use serde::Deserialize;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;
use tracing::Level;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use super::config::ServerConfig;
use super::failure::with_commands;
use crate::error::{Error, ErrorKind};
use crate::files::{failure, is_key, read_text};

const USAGE: &str = "pass one of these:
  FILE                              run a host with these settings
  --local                           run three hosts on this machine
  FILE --restore BACKUP [NAME...]   start a new cluster from a backup, with these further members
  FILE --recover NAME... --yes      let this stopped host continue without these lost ones, and exclude all others
";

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
    Restore(PathBuf, Vec<String>),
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
                Some(Self::Restore(file.into(), names(rest)?))
            }
            [flag, rest @ .., yes] if flag == "--recover" && yes == "--yes" => {
                Some(Self::Recover(names(rest)?))
            }
            _ => None,
        }
    }
}

impl Settings {
    /// Reads a file in UTF-8 or UTF-16. Its paths are relative to the current directory.
    ///
    /// # Errors
    ///
    /// If the file cannot be read, or has a wrong or an unknown setting.
    pub fn read(path: impl AsRef<Path>) -> Result<Self, Error> {
        let path = path.as_ref();
        let text = read_text(path)?;
        toml::from_str(&text).map_err(|it| failure(path, describe(&it, &text)))
    }

    /// Reads the file that the first argument of the program names. Further arguments change what [`open`](Self::open) does:
    ///
    /// | arguments | effect |
    /// |---|---|
    /// | `--restore BACKUP NAME...` | [Starts a new cluster](HostBuilder::cluster_restore) from a backup, with these further members. |
    /// | `--recover NAME... --yes` | [Recovers](HostBuilder::recover) this stopped host without these lost ones, and **ends the process**. |
    ///
    /// With the argument `--local`, this starts three hosts on this machine, waits for them, and **ends the process**. It runs the program
    /// with `data/a.toml`, `data/b.toml` and `data/c.toml`, and creates the files that are missing. The hosts listen on the ports 7001 to
    /// 7003, and serve HTTP on 8001 to 8003. The variable `PORT` replaces 7000.
    ///
    /// Unless the program has installed a subscriber of `tracing`, warnings go to the standard error output. `RUST_LOG=info` shows more.
    ///
    /// # Errors
    ///
    /// The same errors as [`read`](Self::read). Also if the arguments are wrong, or a process cannot be started.
    pub fn from_arguments() -> Result<Self, Error> {
        let levels = env::var("RUST_LOG").ok().and_then(|it| it.parse().ok());
        let levels: Targets = levels.unwrap_or_else(|| Targets::new().with_default(Level::WARN));
        let log = tracing_subscriber::fmt::layer().with_writer(std::io::stderr);
        drop(
            tracing_subscriber::registry()
                .with(log)
                .with(levels)
                .try_init(),
        );
        match &Vec::from_iter(env::args_os().skip(1))[..] {
            [argument] if argument == "--local" => std::process::exit(run_three()?),
            [path, rest @ ..] if !path.as_encoded_bytes().starts_with(b"-") => Ok(Self {
                start: Start::parse(rest).ok_or_else(|| Error::invalid(USAGE))?,
                ..Self::read(path)?
            }),
            _ => Err(Error::invalid(USAGE)),
        }
    }

    /// Starts the host. `machine` is the state machine of its first group, or `()`. `adjust` can add kinds and further settings.
    ///
    /// # Errors
    ///
    /// If the host cannot start, or if a restore or a recovery fails.
    pub fn open<M: Machine>(
        &self,
        machine: M,
        adjust: impl FnOnce(HostBuilder) -> HostBuilder,
    ) -> Result<Replicated<M>, Error> {
        let builder = adjust(Host::from_config(self.host.clone()));
        match &self.start {
            Start::Usual => builder.open(machine).map_err(failed),
            Start::Restore(file, members) => {
                let backup = BackupFile::open(file).map_err(failed)?;
                eprintln!(
                    "the restore begins when these hosts have joined, or soon after a majority has: {members:?}"
                );
                let restore = builder.cluster_restore(&backup).members(members);
                restore.on_progress(show).open(machine).map_err(failed)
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

/// The parser quotes the wrong line, and its values. So a file with a private key gets only the number of that line.
fn describe(error: &toml::de::Error, text: &str) -> String {
    if !is_key(text) && !text.split(['"', '\'', '=', ' ', '\n']).any(is_key) {
        return error.to_string();
    }
    let before = text.bytes().take(error.span().map_or(0, |it| it.start));
    let line = before.filter(|&it| it == b'\n').count() + 1;
    format!(
        "line {line} is wrong, and the file seems to contain a private key. Save the key in a file of its own, and set `tls_key` to its path"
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

/// Returns when the processes have ended. Unlike Ctrl-C, SIGTERM reaches only their parent.
fn kill_at_signal(processes: &mut [Child]) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        let runs = |it: &mut Child| matches!(it.try_wait(), Ok(None));
        while processes.iter_mut().any(runs) {
            let signal = timeout(Duration::from_millis(200), terminate.recv());
            if signal.await.is_ok() {
                return processes.iter_mut().try_for_each(Child::kill);
            }
        }
        Ok(())
    })
}

/// Returns the exit code.
fn run_three() -> Result<i32, Error> {
    let port = env::var("PORT").map_or(Some(7000), |it| it.trim().parse::<u16>().ok());
    let port = port.filter(|&it| it <= 64_000);
    let port = port.ok_or_else(|| Error::invalid("PORT must be a number up to 64000"))?;
    let cluster = [1, 2, 3].map(|it| format!("127.0.0.1:{}", port + it));
    let mut processes = Vec::new();
    for ((name, listen), http) in ["a", "b", "c"].into_iter().zip(&cluster).zip(port + 1001..) {
        let path = Path::new("data").join(format!("{name}.toml"));
        let text = format!(
            "[host]\nname = \"{name}\"\ndirectory = \"data/{name}\"\nlisten = \"{listen}\"\ncluster = {cluster:?}\n\n\
             [http]\nlisten = \"127.0.0.1:{http}\"\n"
        );
        if !path.exists() {
            let written = fs::create_dir_all("data").and_then(|()| fs::write(&path, text));
            written.map_err(|it| failure(&path, it))?;
        }
        let address = Settings::read(&path)?.http.listen;
        let process = env::current_exe().and_then(|it| Command::new(it).arg(&path).spawn());
        let process = process.map_err(|it| failure(&path, it))?;
        println!(
            "{}: process {}, http://{address}",
            path.display(),
            process.id()
        );
        processes.push(process);
    }
    // The caller can be inside a runtime.
    let waited = thread::scope(|it| it.spawn(|| kill_at_signal(&mut processes)).join());
    waited
        .unwrap_or_else(|it| std::panic::resume_unwind(it))
        .map_err(failed)?;
    let has_failed = |it: &mut Child| !it.wait().is_ok_and(|it| it.success());
    Ok(processes
        .iter_mut()
        .map(has_failed)
        .max()
        .map_or(0, i32::from))
}
