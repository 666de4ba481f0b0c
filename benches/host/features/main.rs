//! Times many features of almadia, each beside a floor that the same run measures.
//!
//! ```text
//! cargo bench -p almadia-host-bench --bench features               all cases
//! cargo bench -p almadia-host-bench --bench features -- CASE...    these cases
//! ```
//!
//! Each line is `case size ours floor ratio`. `ours` and `floor` are times, so less is better. The
//! floor is the least that the job needs on this machine, such as one round trip and one fdatasync,
//! or a plain copy of the same bytes. Most cases run at two or three sizes: a ratio that rises with
//! the size shows a cost that grows faster than the work.
//!
//! All hosts have default settings, and share one process, one disk and the loopback address. Their
//! directories are below `TMPDIR`, and are removed after each case.
//! `FEATURE_SIZE` replaces the sizes of most cases by one number, of bytes or of items.
//! The case `groups` also times `almadiactl`, if the variable `ALMADIACTL` names that program. The
//! case `store` builds `almadia-store`, unless `ALMADIA_STORE` names it.

mod bulk;
mod calls;
mod cluster;
mod database;
mod drop_in;
mod floor;
mod groups;
mod http;
mod life;
mod node;
mod ranges;
mod store;
mod timing;

use std::pin::Pin;
use std::process::ExitCode;

type Case = fn() -> Pin<Box<dyn Future<Output = ()>>>;

const CASES: &[(&str, Case)] = &[
    ("start", || Box::pin(life::start())),
    ("failover", || Box::pin(life::failover())),
    ("long-log", || Box::pin(bulk::long_log())),
    ("large-state", || Box::pin(bulk::large_state())),
    ("large-group", || Box::pin(bulk::large_group())),
    ("commands", || Box::pin(calls::commands())),
    ("queries", || Box::pin(calls::queries())),
    ("answers", || Box::pin(calls::answers())),
    ("watches", || Box::pin(calls::watches())),
    ("timers", || Box::pin(calls::timers())),
    ("effects", || Box::pin(calls::effects())),
    ("keys", || Box::pin(calls::keys())),
    ("groups", || Box::pin(groups::groups())),
    ("transactions", || Box::pin(ranges::transactions())),
    ("splits", || Box::pin(ranges::splits())),
    ("recovery", || Box::pin(groups::recovery())),
    ("tls", || Box::pin(calls::tls())),
    ("store", || Box::pin(database::database())),
    ("drop-in", || Box::pin(async { drop_in::drop_in() })),
    ("core", || Box::pin(async { node::core() })),
];

fn main() -> ExitCode {
    // Cargo adds `--bench`.
    let arguments = Vec::from_iter(std::env::args().skip(1).filter(|it| it != "--bench"));
    if arguments.first().is_some_and(|it| it == life::CHILD) {
        life::run_child(&arguments[1..]);
        return ExitCode::SUCCESS;
    }
    // As a test, it is only linted.
    if !std::env::args().any(|it| it == "--bench") {
        return ExitCode::SUCCESS;
    }
    let names: Vec<&str> = CASES.iter().map(|it| it.0).collect();
    if let Some(unknown) = arguments.iter().find(|it| !names.contains(&it.as_str())) {
        eprintln!(
            "There is no case {unknown}. The cases are: {}",
            names.join(" ")
        );
        return ExitCode::from(2);
    }
    timing::print_heading();
    for (name, case) in CASES {
        if arguments.is_empty() || arguments.iter().any(|it| it == name) {
            let mut runtime = tokio::runtime::Builder::new_multi_thread();
            runtime
                .worker_threads(1)
                .enable_all()
                .build()
                .unwrap()
                .block_on(case());
        }
    }
    ExitCode::SUCCESS
}
