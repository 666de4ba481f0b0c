//! The program of one host: placed accounts, and the calls of an operator on a socket.

use std::error::Error;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{env, process, thread};

use almadia_host::{
    BackupFile, Context, Host, HostBuilder, Placeable, Placed, Policy, Replicated, Served, Service,
};
use pollster::block_on;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The variable that contains the [`Setup`].
pub(super) const SETUP: &str = "ALMADIA_TEST_HOST";
/// The variable that selects the program whose `apply` cannot divide by zero.
pub(super) const FAULTY: &str = "ALMADIA_TEST_FAULTY";
/// The number of accounts that [`Request::Load`] writes one after the other.
pub(super) const CHAIN: usize = 8;

/// The longest time of a write of the chain, in milliseconds.
static LONGEST_WAIT: AtomicU64 = AtomicU64::new(0);
static WRITES: AtomicU64 = AtomicU64::new(0);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Account {
    balance: u64,
    notes: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Change {
    Add(u64),
    Divide(u64),
    /// Adds notes of this size.
    Fill(usize),
    Hang,
}

impl Service for Account {
    type Command = Change;
    type Reply = u64;

    fn apply(&mut self, change: Change, _: &Context) -> u64 {
        match change {
            Change::Add(amount) => self.balance += amount,
            Change::Divide(0) if env::var_os(FAULTY).is_none() => {}
            Change::Divide(by) => self.balance /= by,
            Change::Fill(bytes) => self.notes = "x".repeat(bytes),
            Change::Hang => thread::sleep(Duration::MAX),
        }
        self.balance
    }
}

impl Placeable for Account {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.balance
    }
}

pub(super) type Tenant = Placed<Served<Account>>;

pub(super) fn with_accounts(directory: PathBuf) -> HostBuilder {
    Host::builder(directory)
        .min_free_bytes(0)
        .kind("account", |_| Served::new(Account::default()))
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) name: String,
    pub(super) directory: PathBuf,
    pub(super) socket: PathBuf,
    pub(super) cluster: Vec<String>,
    pub(super) joins: bool,
    /// A backup to restore, and the other members.
    pub(super) restore: Option<(PathBuf, Vec<String>)>,
    /// The time after which hosts and replicas are replaced.
    pub(super) replace_after: Duration,
    pub(super) election_timeout: Duration,
}

/// Accounts have their numbers as names.
#[derive(Clone, Serialize, Deserialize)]
pub(super) enum Request {
    /// Enables placement, and adds these learners.
    Prepare(Vec<String>),
    /// Creates this number of accounts, and puts its number into each.
    Create(usize),
    Call(Vec<usize>, Change),
    Balances(Vec<usize>),
    /// Keeps writing to this number of accounts. The first ones form a chain, which gets one write
    /// after the other.
    Load(usize),
    LongestWait,
    /// Keeps writing to these accounts from 64 threads.
    Spread(Range<usize>),
    /// The number of these writes.
    Writes,
    CanStop(Vec<String>),
    Ready,
    /// Whether all groups are confirmed, and the number of the compared placed ones.
    Verify,
    Status,
    Report,
    Recover(Vec<String>),
    Backup(PathBuf),
    /// Replaces an account by its copy in a backup.
    RestoreOne(PathBuf, usize),
}

type Failure = Box<dyn Error + Send + Sync>;

/// Calls `work` for each account, on some threads.
fn for_each(
    accounts: &[usize],
    work: impl Fn(usize) -> Result<u64, Failure> + Sync,
) -> Result<Value, Failure> {
    let part = |part: &[usize]| {
        part.iter()
            .map(|&it| work(it))
            .collect::<Result<Vec<_>, _>>()
    };
    thread::scope(|scope| {
        let parts = accounts.chunks(accounts.len().div_ceil(32).max(1));
        let threads = Vec::from_iter(parts.map(|it| scope.spawn(|| part(it))));
        let results: Result<Vec<_>, _> = threads.into_iter().map(|it| it.join().unwrap()).collect();
        Ok(json!(results?.concat()))
    })
}

fn call(host: &Replicated<()>, account: usize, change: Change) -> Result<u64, Failure> {
    let tenant: Tenant = block_on(host.placement().group(&account.to_string()))?;
    Ok(block_on(tenant.call(change))?)
}

fn start_load(host: &Replicated<()>, accounts: usize) {
    let chained = host.clone();
    thread::spawn(move || {
        for account in (0..CHAIN).cycle() {
            let start = Instant::now();
            call(&chained, account, Change::Add(1)).unwrap();
            LONGEST_WAIT.fetch_max(start.elapsed().as_millis() as u64, Ordering::Relaxed);
        }
    });
    for writer in 0..4 {
        let host = host.with_timeout(Duration::from_secs(2));
        thread::spawn(move || {
            for account in (CHAIN + writer..accounts).step_by(4).cycle() {
                let start = Instant::now();
                drop(call(&host, account, Change::Add(0)));
                LONGEST_WAIT.fetch_max(start.elapsed().as_millis() as u64, Ordering::Relaxed);
            }
        });
    }
}

fn spread_writes(host: &Replicated<()>, accounts: Range<usize>) -> Result<(), Failure> {
    let find = |it: usize| block_on(host.placement().group(&it.to_string()));
    let tenants: Vec<Tenant> = accounts.map(find).collect::<Result<_, _>>()?;
    for own in tenants
        .chunks(tenants.len().div_ceil(64))
        .map(<[_]>::to_vec)
    {
        thread::spawn(move || {
            for tenant in own.iter().cycle() {
                block_on(tenant.call(Change::Add(0))).unwrap();
                WRITES.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    Ok(())
}

fn answer(host: &Replicated<()>, request: Request) -> Result<Value, Failure> {
    let placement = host.placement();
    Ok(match request {
        Request::Prepare(learners) => {
            block_on(placement.enable())?;
            learners
                .iter()
                .try_for_each(|it| block_on(host.add_learner(it)))?;
            Value::Null
        }
        Request::Create(count) => for_each(&Vec::from_iter(0..count), |account| {
            let tenant: Tenant =
                block_on(placement.create("account", &account.to_string(), Policy::replicas(3)))?;
            Ok(block_on(tenant.call(Change::Add(account as u64)))?)
        })?,
        Request::Call(accounts, change) => {
            for_each(&accounts, |it| call(host, it, change.clone()))?
        }
        Request::Balances(accounts) => for_each(&accounts, |account| {
            let tenant: Tenant = block_on(placement.group(&account.to_string()))?;
            Ok(block_on(tenant.query(()))?)
        })?,
        Request::Load(accounts) => json!(start_load(host, accounts)),
        Request::LongestWait => json!(LONGEST_WAIT.swap(0, Ordering::Relaxed)),
        Request::Spread(accounts) => json!(spread_writes(host, accounts)?),
        Request::Writes => json!(WRITES.load(Ordering::Relaxed)),
        Request::CanStop(members) => json!(block_on(host.can_stop(members))?),
        Request::Ready => json!(block_on(
            host.with_timeout(Duration::from_secs(1)).ready_all()
        )?),
        Request::Verify => {
            let found = block_on(host.verify_all())?;
            let placed = found.compared.iter().filter(|it| it.group_name.is_some());
            json!((found.is_confirmed(), placed.count()))
        }
        Request::Status => json!(host.status()),
        Request::Report => json!(block_on(placement.report())?),
        Request::Recover(lost) => {
            let plan = block_on(host.plan_recovery(lost))?;
            json!(block_on(host.apply_recovery(plan))?)
        }
        Request::Backup(path) => json!(host.cluster_backup().save(path)?.groups.len()),
        Request::RestoreOne(path, account) => {
            let (backup, name, file) = (
                BackupFile::open(&path)?,
                account.to_string(),
                path.with_extension(account.to_string()),
            );
            let saved = backup.summary().group(&name);
            let id = saved.ok_or("the backup lacks this group")?.id;
            assert!(
                backup.extract(id, &path).is_err(),
                "a group replaces its own backup"
            );
            backup.extract(id, &file)?;
            // An attempt with too few hosts has deleted it already.
            if block_on(placement.names())?.contains(&name) {
                block_on(placement.delete(&name))?;
            }
            let tenant: Tenant =
                block_on(placement.restore("account", &name, Policy::replicas(3), &file))?;
            json!(tenant.id())
        }
    })
}

fn serve(host: &Replicated<()>, mut stream: &UnixStream) -> Result<(), Failure> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line)?;
    let result = answer(host, serde_json::from_str(&line)?).map_err(|it| it.to_string());
    Ok(stream.write_all(&serde_json::to_vec(&result)?)?)
}

fn open(setup: &Setup) -> Result<Replicated<()>, Failure> {
    // The test keeps the port while the host is stopped.
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut builder = with_accounts(setup.directory.clone())
        .name(&setup.name)
        .listener(listener)
        .cluster(&setup.cluster)
        .election_timeout(setup.election_timeout)
        .replace_after(setup.replace_after)
        .repair_after(setup.replace_after);
    if setup.joins {
        builder = builder.join();
    }
    Ok(match &setup.restore {
        Some((path, members)) => builder
            .cluster_restore(&BackupFile::open(path)?)
            .members(members)
            .open(())?,
        None => builder.open(())?,
    })
}

#[test]
#[ignore = "the other tests start this as a process"]
fn run() {
    let Ok(setup) = env::var(SETUP) else { return };
    let (setup, parent): (Setup, _) = (serde_json::from_str(&setup).unwrap(), parent_id());
    thread::spawn(move || {
        while parent_id() == parent {
            thread::sleep(Duration::from_millis(500));
        }
        process::exit(1);
    });
    let host = open(&setup).map_err(|it| it.to_string());
    for stream in UnixListener::bind(&setup.socket).unwrap().incoming() {
        let (host, mut stream) = (host.clone(), stream.unwrap());
        thread::spawn(move || match host {
            Ok(host) => drop(serve(&host, &stream)),
            Err(error) => {
                drop(BufReader::new(&stream).read_line(&mut String::new()));
                drop(stream.write_all(json!({ "Err": error }).to_string().as_bytes()));
            }
        });
    }
}
