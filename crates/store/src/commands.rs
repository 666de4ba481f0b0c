//! The commands of the program `almadia-store`. The options of a node are in `options.rs`.

use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};

use crate::options::{Options, Placing};
use crate::processes::Processes;
use crate::server::{Served, serve};
use crate::telemetry::Telemetry;
use crate::{Failure, bench, check, cli, offline, restore};

/// A small distributed key-value database.
#[derive(Parser)]
#[command(version, about)]
struct Cli {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    telemetry: Telemetry,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node of a cluster.
    Serve(Options),
    /// Run all nodes of a cluster on this machine, until ctrl-c.
    Cluster(Cluster),
    /// Start a new cluster with the data of a backup. Afterwards, start this node with `serve`.
    Restore(Restore),
    /// Write a backup with the data of the stopped nodes of a cluster with format 1. Afterwards, use
    /// `restore`.
    ///
    /// The backup has each acknowledged write, the regions, and the last numbered write of each
    /// client. It can also have a write whose client got no answer.
    #[cfg(feature = "format-1")]
    Convert(crate::format_1::Convert),
    /// Bring the data of the remaining nodes to this stopped node, after a majority was lost
    /// forever. If a node runs, prefer `cli recover`.
    ///
    /// The other remaining nodes then move their files to `replaced-...`, and join this one. A
    /// region that no remaining node had received begins without data.
    Recover(Recover),
    /// Print the keys in the files of placed regions as JSON Lines, for `cli import` after a
    /// recovery.
    Salvage(cli::Salvage),
    /// Run clusters, cause faults such as crashes and full disks, and check that clients do not
    /// notice these faults.
    Check(check::options::Check),
    /// Measure the speed of a cluster with three nodes. If etcd is installed, also measure an etcd
    /// cluster.
    Bench(bench::options::Bench),
    /// Read and write keys, and manage a cluster.
    Cli(cli::Cli),
}

#[derive(Args)]
struct Cluster {
    /// The number of nodes.
    #[arg(long, default_value_t = 3)]
    nodes: u64,
    /// The directory for the data of all nodes.
    #[arg(long)]
    data: PathBuf,
    /// The port at which the first node accepts clients. The other nodes use the next ports. For
    /// connections between nodes, each node uses a port that is higher by 100.
    #[arg(long, default_value_t = 7001)]
    port: u16,
    #[command(flatten)]
    placing: Placing,
}

#[derive(Args)]
struct Restore {
    /// The backup file that `cli backup` has written, a pipe, or `-` for the standard input.
    file: PathBuf,
    /// Spread the placed regions over this node and these further ones, so that no disk needs room
    /// for all. Start them with `serve --join`.
    #[arg(long, value_delimiter = ',', value_name = "IDS", value_parser = clap::value_parser!(u64).range(1..))]
    members: Vec<u64>,
    /// Allow a partial backup. The keys of its missing regions are lost.
    #[arg(long)]
    accept_missing_groups: bool,
    #[command(flatten)]
    node: Options,
}

#[derive(Args)]
struct Recover {
    /// The ids of all nodes that are lost forever, separated by commas. Stop this node before you
    /// run the command, but leave the other remaining nodes running.
    #[arg(long, value_delimiter = ',', required = true)]
    lost: Vec<u64>,
    /// Do not ask for confirmation that the lost nodes will stay off.
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    node: Options,
}

/// Runs the program `almadia-store` with the arguments of this process.
#[must_use]
pub fn main() -> std::process::ExitCode {
    let cli = Cli::try_parse().unwrap_or_else(|error| {
        // A key begins with dashes, so the error would quote it as an unknown flag.
        if almadia_host::pem::is_key(&error.to_string()) {
            let text = "an argument is a private key. Pass the path of its file\n";
            clap::Error::raw(error.kind(), text).exit()
        }
        error.exit()
    });
    let _running = match cli.telemetry.start() {
        Ok(running) => running,
        Err(error) => return fail(&error),
    };
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error),
    };
    let result = runtime.block_on(run(cli.command));
    // Threads that do not end by themselves are ended together with the process.
    runtime.shutdown_timeout(Duration::from_secs(1));
    match result {
        Ok(()) => std::process::ExitCode::SUCCESS,
        Err(error) => fail(&error),
    }
}

async fn run(command: Command) -> Result<(), Failure> {
    match command {
        Command::Serve(node) => {
            // Tools send this signal after they have renewed a file. In a terminal, it still ends
            // the node together with its parent.
            if std::fs::File::open("/dev/tty").is_err() {
                drop(signal(SignalKind::hangup())?);
            }
            // After an upgrade has replaced the file, the system no longer knows its path.
            let program = std::env::current_exe()?;
            if serve(&node, stop_signal()).await? == Served::StartAgain {
                // A new process has none of the old files open.
                return Err(start_again(&program).into());
            }
        }
        Command::Cluster(options) => {
            let port = Some(options.port);
            let mut cluster = Processes::local(
                &options.data,
                options.nodes,
                port,
                options.placing.arguments(),
            )?;
            cluster.start_all().await?;
            for node in &cluster.nodes {
                println!("node {}: http://{}/", node.id, node.client);
            }
            println!("press Ctrl-C to stop all nodes");
            stop_signal().await;
            cluster.stop_all().await;
        }
        Command::Restore(options) if !options.members.is_empty() => {
            restore::on_cluster(
                &options.node,
                &options.file,
                &options.members,
                options.accept_missing_groups,
            )
            .await?;
            println!("the data is restored; start this node with `serve`");
        }
        Command::Restore(options) => {
            restore::on_one_node(&options.node, &options.file, options.accept_missing_groups)
                .await?;
            println!(
                "the data is restored; start this node with `serve`, and add other nodes with `--join`"
            );
        }
        Command::Recover(options) => {
            offline::recover(&options.node, &options.lost, options.yes)?;
        }
        #[cfg(feature = "format-1")]
        Command::Convert(options) => options.run()?,
        Command::Salvage(options) => options.run()?,
        Command::Check(options) => options.run().await?,
        Command::Cli(cli) => cli.run(stop_signal()).await?,
        Command::Bench(options) => {
            // The benchmark has its own runtime.
            let run = move || options.run().map_err(|error| error.to_string());
            tokio::task::spawn_blocking(run).await??;
        }
    }
    Ok(())
}

/// Replaces this process by a new one with the same arguments. Returns only after an error.
fn start_again(program: &Path) -> String {
    let error = std::process::Command::new(program)
        .args(std::env::args_os().skip(1))
        .exec();
    format!(
        "the node has to start again, but cannot run {}: {error}; start it with the same options",
        program.display()
    )
}

fn fail(error: &dyn std::fmt::Display) -> std::process::ExitCode {
    eprintln!("error: {error}");
    std::process::ExitCode::FAILURE
}

/// Returns when the process is asked to stop, by ctrl-c or by a signal.
async fn stop_signal() {
    let terminated = async {
        if let Ok(mut signal) = signal(SignalKind::terminate()) {
            signal.recv().await;
        } else {
            std::future::pending::<()>().await;
        }
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        () = terminated => {}
    }
}
