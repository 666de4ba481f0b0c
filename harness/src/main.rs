//! The program `almadia-harness`.
//!
//! Owns the list of commands. Each command has its own file in `cli/`. All commands use only the
//! public API of the library, so an embedder can run the same tests with its own store.

mod cli;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

/// Tests almadia: random runs, model checking, recordings and storage.
#[derive(Debug, Parser)]
#[command(version, about)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Replay(cli::replay::Arguments),
    Scripts(cli::scripts::Arguments),
    Model(cli::model::Arguments),
    Multi(cli::multi::Arguments),
    Play(cli::play::Arguments),
    Sim(cli::sim::Arguments),
    Spec(Box<cli::spec::Arguments>),
    Timeline(cli::timeline::Arguments),
    Storage(cli::storage::Arguments),
    #[cfg(feature = "host")]
    Host(cli::host::Arguments),
}

fn main() -> ExitCode {
    match Arguments::parse().command {
        Command::Replay(arguments) => cli::replay::run(&arguments),
        Command::Scripts(arguments) => cli::scripts::run(&arguments),
        Command::Model(arguments) => cli::model::run(&arguments),
        Command::Multi(arguments) => cli::multi::run(&arguments),
        Command::Play(arguments) => cli::play::run(&arguments),
        Command::Sim(arguments) => cli::sim::run(&arguments),
        Command::Spec(arguments) => cli::spec::run(&arguments),
        Command::Timeline(arguments) => cli::timeline::run(&arguments),
        Command::Storage(arguments) => cli::storage::run(&arguments),
        #[cfg(feature = "host")]
        Command::Host(arguments) => cli::host::run(&arguments),
    }
}
