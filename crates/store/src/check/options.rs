//! The command line of `almadia-store check`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;

use super::{Plan, run, with_own_mounts};
use crate::Failure;

/// The options of `almadia-store check`.
#[derive(Args, Debug)]
pub(crate) struct Check {
    /// The total time for all clusters, in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// The sizes of the clusters to check, separated by commas. For example, `3,5` checks a cluster
    /// of three nodes, and then a cluster of five nodes.
    #[arg(long, value_delimiter = ',', default_value = "3,5")]
    nodes: Vec<u64>,
    /// The seed for the random choice of the faults. Default: a random number.
    #[arg(long)]
    seed: Option<u64>,
    /// The consistency with which clients read. With `stale`, clients can read old data, so the
    /// check is expected to fail.
    #[arg(long, default_value = "linearizable", value_parser = ["linearizable", "lease", "stale"])]
    reads: String,
    /// Keep all data in this directory. Default: a temporary directory, which is removed at the
    /// end.
    #[arg(long)]
    data: Option<PathBuf>,
    /// Check clusters with placement: three zones, small regions, and this number of replicas.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(3..))]
    replicas: Option<u8>,
}

impl Check {
    /// Runs the check, and prints its results.
    ///
    /// # Errors
    ///
    /// If the check has found a fault, or cannot run.
    pub(crate) async fn run(self) -> Result<(), Failure> {
        if let Some(code) = with_own_mounts() {
            std::process::exit(code);
        }
        let clusters = u32::try_from(self.nodes.len().max(1))?;
        let directory = tempfile::tempdir()?;
        let data = self.data.as_deref().unwrap_or(directory.path());
        let plan = Plan {
            sizes: self.nodes,
            each: Duration::from_secs(self.seconds) / clusters,
            seed: self.seed.unwrap_or_else(rand::random),
            reads: self.reads,
            replicas: self.replicas,
        };
        let report = run(data, &plan).await?;
        for (kind, count) in &report.faults {
            println!("{count:>5} {kind}");
        }
        println!(
            "ok: {} operations, {} faults, 0 lost, linearizable",
            report.operations,
            report.faults.values().sum::<u64>()
        );
        Ok(())
    }
}
