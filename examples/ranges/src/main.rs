//! The command line of the store. Without arguments, it runs the demo.

mod demo;

use std::env;
use std::process::ExitCode;

use almadia_ranges::{Options, Result, init, serve};

const USAGE: &str = "usage: almadia-ranges
       almadia-ranges init DIRECTORY
       almadia-ranges serve DIRECTORY CLUSTER MACHINE SPLIT_BYTES LOG_BYTES ADDRESS...
Machine N listens on the Nth address. There must be at least three.";

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Vec::from_iter(env::args().skip(1));
    let arguments = Vec::from_iter(arguments.iter().map(String::as_str));
    let result = run(&arguments).await.inspect_err(|it| eprintln!("{it}"));
    result.map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

async fn run(arguments: &[&str]) -> Result {
    match arguments {
        [] => demo::run().await,
        ["init", directory] => init(directory.as_ref()),
        ["serve", path, cluster, id, split, log, all @ ..] if all.len() >= 3 => {
            let options = Options {
                directory: path.into(),
                cluster: cluster.parse()?,
                machine: id.parse()?,
                addresses: Result::from_iter(all.iter().map(|it| it.parse()))?,
                split_bytes: split.parse()?,
                log_bytes: log.parse()?,
            };
            serve(options, stop_signal()?).await
        }
        _ => Err(USAGE.into()),
    }
}

/// Returns a future that completes at Ctrl-C or SIGTERM.
fn stop_signal() -> Result<impl Future> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! { _ = terminate.recv() => {}, _ = interrupt.recv() => {} }
    })
}
