//! The command line of `almadia-store bench`.

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::{Load, restart, run};
use crate::options::Placing;

/// The options of `almadia-store bench`.
#[derive(Args, Debug)]
pub(crate) struct Bench {
    /// The number of clients. Each client sends one write at a time.
    #[arg(long, default_value_t = 64)]
    clients: usize,
    /// The size of each value, in bytes.
    #[arg(long, default_value_t = 128)]
    value_size: usize,
    /// The duration of each round, in seconds.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    /// The number of rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// The directory in which the benchmark stores its data. The results depend on the disk of this
    /// directory. Default: the directory for temporary files.
    #[arg(long)]
    data: Option<PathBuf>,
    /// Measure restarts instead of writes. The benchmark fills a cluster with this amount of data,
    /// and measures how long a restarted node needs to answer.
    #[arg(long, value_name = "MIB")]
    restart: Option<usize>,
    #[command(flatten)]
    placing: Placing,
}

impl Bench {
    /// Runs the benchmark, and prints its results.
    pub(crate) fn run(self) -> Result<(), Box<dyn Error>> {
        let directory = tempfile::Builder::new();
        let directory = match &self.data {
            Some(data) => {
                std::fs::create_dir_all(data)?;
                directory.tempdir_in(data)?
            }
            None => directory.tempdir()?,
        };
        if let Some(mebibytes) = self.restart {
            return restart::run(directory.path(), mebibytes, self.placing.arguments());
        }
        let load = Load {
            clients: self.clients,
            value_size: self.value_size,
            round: Duration::from_secs(self.seconds),
            rounds: self.rounds,
        };
        run(directory.path(), load, self.placing.arguments())
    }
}
