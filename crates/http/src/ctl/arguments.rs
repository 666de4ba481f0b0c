//! The command line.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::builder::{BoolishValueParser, NonEmptyStringValueParser as NotEmpty};
use clap::{Args, Parser, Subcommand};

const EXIT_CODES: &str = "Exit codes: 0 success, 1 a check has found something wrong, 2 wrong arguments, 3 refused or failed, \
                          4 no host was available.\nThe variable ALMADIA_TOKEN can contain the token.";

/// Operates a cluster of almadia hosts
#[derive(Parser)]
#[command(name = "almadiactl", version, after_help = EXIT_CODES)]
pub(super) struct Arguments {
    #[command(flatten)]
    pub(super) options: Options,
    #[command(subcommand)]
    pub(super) command: Command,
}

#[derive(Args)]
#[command(next_help_heading = "Options of all commands")]
pub(super) struct Options {
    /// The URLs of some hosts, with commas
    #[arg(
        long,
        global = true,
        env = "ALMADIA_URL",
        value_delimiter = ',',
        default_value = "http://127.0.0.1:8001"
    )]
    pub(super) url: Vec<String>,
    /// The file whose first token is that of an operator. Default for hosts on this machine:
    /// ~/.almadia-token
    #[arg(long, global = true, env = "ALMADIA_TOKEN_FILE")]
    pub(super) token_file: Option<PathBuf>,
    /// The PEM file with the authority that has signed the certificates of the hosts
    #[arg(long, global = true, env = "ALMADIA_AUTHORITY")]
    pub(super) authority: Option<PathBuf>,
    /// Lets the token cross the network without encryption, to URLs with http
    #[arg(long, global = true, env = "ALMADIA_INSECURE", value_parser = BoolishValueParser::new())]
    pub(super) insecure: bool,
    /// Prints the result, or the error, as JSON
    #[arg(long, global = true)]
    pub(super) json: bool,
    /// Confirms a destructive command without a question
    #[arg(long, short, global = true)]
    pub(super) yes: bool,
}

#[derive(Subcommand)]
pub(super) enum Command {
    /// Shows the status of each host in --url
    Status,
    /// Lists the problems of each host in --url
    Health,
    /// Checks that each host in --url has caught up in all its groups
    Ready,
    /// Compares the replicas of all groups of each host in --url
    Verify,
    /// Checks that each group keeps its majority without these members
    ///
    /// This takes no lock, so let only one operator or script stop hosts.
    CanStop {
        #[arg(required = true, value_delimiter = ',')]
        members: Vec<String>,
    },
    /// Stops the host in --url, if each group keeps its majority
    Stop {
        /// Stops it in any case
        #[arg(long)]
        force: bool,
    },
    /// Adds, removes and changes members
    #[command(subcommand)]
    Member(MemberCommand),
    /// Shows where the placed groups live, and what moves. With --json, lists all groups
    Groups,
    /// Creates, deletes and changes placed groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// Pauses all repairs and moves of placed groups
    Pause,
    /// Ends such a pause
    Resume,
    /// Turns the balancing of placed groups on or off. Repairs and drains continue
    Balancing {
        /// The new state
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
    /// Holds or finishes the upgrade of the services
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Writes a backup of all groups into a file on this machine, and checks it
    ///
    /// The file is replaced only by a complete backup. For a pipe, the backup is first stored and
    /// checked in TMPDIR. Use `set -o pipefail` there, or the shell hides a failed backup. A
    /// redirection of the shell protects no existing file, so use a new name each time.
    Backup {
        /// The file, a pipe, or - for the standard output
        file: PathBuf,
        /// Leaves out the groups that are unavailable
        #[arg(long)]
        partial: bool,
        /// Replaces the file even if it has the backup of another cluster, or groups that a
        /// partial backup lacks. --yes does not confirm this
        #[arg(long)]
        overwrite: bool,
    },
    /// Creates the placed groups of a backup in a running cluster, or continues this after an
    /// interruption
    ///
    /// The host first stores and checks the whole file in its TMPDIR. After this upload, it
    /// continues even if you interrupt the command.
    Restore(Restore),
    /// Gives up all unfinished restores. The groups that are complete stay
    AbandonRestore,
    /// Lets the groups continue that have lost their majority. Shows the plan first
    Recover {
        /// The names of the hosts that are gone forever
        #[arg(long, value_delimiter = ',', required_unless_present = "group")]
        lost: Vec<String>,
        /// Recovers only this placed group. The lost hosts stay members
        #[arg(long)]
        group: Option<String>,
    },
    /// Shows what the directory of a stopped host contains, or a backup. This changes nothing
    Inspect { path: PathBuf },
}

#[derive(Subcommand)]
pub(super) enum MemberCommand {
    /// Adds a member, and waits until it has its data. Start its host with `join`
    Add {
        name: String,
        /// The address at which the new host listens for other hosts, if it knows none of them
        #[arg(long)]
        address: Option<String>,
        /// Adds it without a vote in the first group and in the catalog
        #[arg(long)]
        learner: bool,
    },
    /// Moves all replicas away from a member, and removes it
    #[command(visible_alias = "drain")]
    Remove { name: String },
    /// Replaces a member by a new one
    Replace {
        old: String,
        new: String,
        /// The address at which the new host listens for other hosts, if it knows none of them
        #[arg(long)]
        address: Option<String>,
    },
    /// Gives a learner a vote
    Promote { name: String },
    /// Makes a member a learner
    Demote { name: String },
    /// Lets a member lead the first group
    Lead { name: String },
    /// Lets the cluster keep this number of voters. Without a number, ends this
    KeepVoters { count: Option<NonZeroUsize> },
}

#[derive(Args)]
pub(super) struct Policy {
    /// The number of replicas
    #[arg(long, default_value_t = 3)]
    pub(super) replicas: usize,
    /// A replica on each host, up to this number. The group grows with the cluster
    #[arg(long, conflicts_with = "replicas")]
    pub(super) up_to: Option<usize>,
    /// The zone in which the leader should be
    #[arg(long)]
    pub(super) leader_zone: Option<String>,
}

impl Policy {
    /// Returns the name and the value of the field with the number of replicas.
    pub(super) fn number(&self) -> (&'static str, usize) {
        (self.up_to).map_or(("replicas", self.replicas), |it| ("max_replicas", it))
    }
}

#[derive(Args)]
#[group(required = true)]
pub(super) struct PolicyChange {
    /// The number of replicas
    #[arg(long)]
    pub(super) replicas: Option<usize>,
    /// A replica on each host, up to this number. The group grows with the cluster
    #[arg(long, conflicts_with = "replicas")]
    pub(super) up_to: Option<usize>,
    /// The zone in which the leader should be
    #[arg(long)]
    pub(super) leader_zone: Option<String>,
    /// Lets the leader be in any zone
    #[arg(long, conflicts_with = "leader_zone")]
    pub(super) no_leader_zone: bool,
}

#[derive(Subcommand)]
pub(super) enum GroupCommand {
    /// Shows where a group lives
    Show { name: String },
    /// Creates a group. The first one enables placement
    Create {
        kind: String,
        #[arg(value_parser = NotEmpty::new())]
        name: String,
        #[command(flatten)]
        policy: Policy,
    },
    /// Creates a group from the backup of one group, such as a file that a host has set aside
    Restore {
        kind: String,
        #[arg(value_parser = NotEmpty::new())]
        name: String,
        file: PathBuf,
        #[command(flatten)]
        policy: Policy,
    },
    /// Lets an inert copy run its timers and its effects
    Activate { name: String },
    /// Deletes a group with its data
    Delete { name: String },
    /// Frees the name of a deleted group that silent hosts may still serve. Switch them off first
    ForceUnsafeReuse { name: String },
    /// Changes the policy of a group. The parts that you do not name stay
    Policy {
        name: String,
        #[command(flatten)]
        change: PolicyChange,
    },
    /// Moves a replica, and waits until the move is complete
    Move {
        name: String,
        from: String,
        to: String,
    },
    /// Asks a member to lead a group
    Lead { name: String, to: String },
    /// Compares the replicas of a group
    Verify { name: String },
}

#[derive(Subcommand)]
pub(super) enum UpgradeCommand {
    /// Lets each host in --url keep the services at this version, so that the hosts can go back to
    /// its program
    Hold {
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        version: u32,
    },
    /// Lets each host in --url end its hold
    Finish,
}

#[derive(Args)]
pub(super) struct Restore {
    /// The file, a pipe, or - for the standard input
    pub(super) file: PathBuf,
    /// Restores only this group
    #[arg(long)]
    pub(super) group: Option<String>,
    /// Gives that group another name. The copy is inert until `group activate`
    #[arg(long = "as", requires = "group", value_parser = NotEmpty::new())]
    pub(super) new_name: Option<String>,
    /// The number of replicas, in place of the saved one
    #[arg(long)]
    pub(super) replicas: Option<usize>,
    /// Leaves the groups that exist as they are, and lists them
    #[arg(long)]
    pub(super) skip_existing: bool,
    /// Lets the groups run no timers and no effects until `group activate`
    #[arg(long)]
    pub(super) inert: bool,
}
