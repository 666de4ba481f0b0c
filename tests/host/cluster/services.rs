//! Typed services on whole hosts.

use std::collections::HashSet;
use std::io::{self, Read};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use almadia_host::{
    CallError, Command, Config, Context, Divergence, Host, HostBuilder, Machine, OpenError,
    Problem, Replicated, Served, Service, State, StateMachine, Status, WriteError,
};
use pollster::block_on;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::{Counter, TIMEOUT, builder, sockets};

pub(super) struct Three(Vec<TcpListener>, Vec<String>, pub(super) [TempDir; 3]);

impl Three {
    pub(super) fn new() -> Self {
        let (sockets, addresses) = sockets(3);
        Self(
            sockets,
            addresses,
            [(); 3].map(|()| TempDir::new().unwrap()),
        )
    }

    pub(super) fn host(&self, at: usize) -> HostBuilder {
        builder(self.2[at].path(), &self.0[at], &self.1).name(["a", "b", "c"][at])
    }
}

pub(super) fn wait_for<M: Machine>(
    host: &Replicated<M>,
    condition: impl FnMut(&Status) -> bool,
) -> Status {
    let status = block_on(host.with_timeout(TIMEOUT).wait_for_status(condition));
    status.unwrap_or_else(|error| panic!("{error}\n{}", host.status()))
}

fn is_paused(status: &Status) -> bool {
    matches!(status.state, State::Paused(_)) && !status.problems.is_empty()
}

/// With `ERROR` above 0, the program has a fault that the commands 13 and 14 show.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Numbers<const ERROR: u64>(HashSet<u64>);

impl<const ERROR: u64> Service for Numbers<ERROR> {
    type Command = u64;
    type Reply = HashSet<u64>;

    fn apply(&mut self, number: u64, _: &Context) -> HashSet<u64> {
        self.0
            .insert(number + if number == 14 { ERROR * 100 } else { 0 });
        match number {
            13 => [ERROR].into(),
            14 => HashSet::new(),
            _ => self.0.clone(),
        }
    }
}

#[test]
fn a_replica_with_another_reply_stops_and_the_order_of_a_set_does_not_count() {
    let three = Three::new();
    let good = [0, 1].map(|at| three.host(at).serve(Numbers::<0>::default()).unwrap());
    let bad = three.host(2).serve(Numbers::<1>::default()).unwrap();
    (20..60).for_each(|it| assert_eq!(bad.call_blocking(it).unwrap().len() as u64, it - 19));
    let verification = block_on(bad.verify()).unwrap();
    assert!(
        verification.is_confirmed() && verification.same.len() == 2,
        "{verification:?}"
    );
    block_on(bad.transfer_leader("c")).unwrap();
    assert_eq!(bad.status().state, State::Running);

    good[0].call_blocking(13).unwrap();
    // This needs neither a further command nor `verify`.
    let status = wait_for(&bad, is_paused);
    assert!(
        matches!(status.problems[0], Problem::Diverged { first, last, .. } if first <= last && last > verification.index)
    );
    assert_eq!(bad.call_blocking(1), Err(WriteError::Paused.into()));
    assert!(bad.read_stale(|_| ()).is_err() && block_on(bad.ready()).is_err());
    wait_for(&bad, |it| it.leader.is_some() && !it.is_leader);
    assert_eq!(good[1].call_blocking(1).unwrap().len(), 42);
    wait_for(&good[0], |it| {
        it.to_string().contains("c has begun to differ")
    });

    drop(bad);
    let error = three.host(2).serve(Numbers::<0>::default()).unwrap_err();
    assert!(error.to_string().contains("empty directory"), "{error}");
}

#[test]
fn verify_finds_a_state_that_no_reply_shows_in_any_group() {
    let three = Three::new();
    let hosts = [0, 1, 2].map(|at| three.host(at).open(Counter::default()).unwrap());
    hosts[0].write_blocking("a").unwrap();
    assert!(block_on(hosts[0].verify()).unwrap().is_confirmed());
    let good = [0, 1].map(|at| {
        hosts[at]
            .group_blocking(2, Served::new(Numbers::<0>::default()))
            .unwrap()
    });
    let bad = hosts[2]
        .group_blocking(2, Served::new(Numbers::<1>::default()))
        .unwrap();
    bad.call_blocking(14).unwrap();
    let verification = block_on(good[0].verify()).unwrap();
    assert_eq!(
        (verification.same, verification.different),
        (vec!["b".into()], vec!["c".into()])
    );
    wait_for(&bad, is_paused);
    assert_eq!(hosts[2].write_blocking("x"), Ok(2));
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum OldCommand {
    Add { amount: u64 },
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum NewCommand {
    Add {
        amount: u64,
        #[serde(default)]
        times: u64,
    },
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Old {
    sum: u64,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct New<const VERSION: u32> {
    sum: u64,
    #[serde(default)]
    repetitions: u64,
}

impl Service for Old {
    type Command = OldCommand;
    type Reply = Self;

    fn apply(&mut self, OldCommand::Add { amount }: OldCommand, _: &Context) -> Self {
        self.sum += amount;
        self.clone()
    }
}

impl<const VERSION: u32> Service for New<VERSION> {
    type Command = NewCommand;
    type Reply = Self;

    const VERSION: u32 = VERSION;

    fn apply(&mut self, NewCommand::Add { amount, times }: NewCommand, context: &Context) -> Self {
        let times = if context.version == VERSION { times } else { 0 };
        (self.sum, self.repetitions) = (self.sum + amount * (1 + times), self.repetitions + times);
        self.clone()
    }

    fn needs_version(_: &NewCommand) -> u32 {
        1
    }
}

const TWICE: NewCommand = NewCommand::Add {
    amount: 5,
    times: 1,
};

#[test]
fn a_new_field_without_a_version_pauses_an_old_host_that_still_votes() {
    let three = Three::new();
    let old = three.host(0).serve(Old::default()).unwrap();
    let [first, second] = [1, 2].map(|at| three.host(at).serve(New::<1>::default()).unwrap());
    assert_eq!(
        old.call_blocking(OldCommand::Add { amount: 1 })
            .unwrap()
            .sum,
        1
    );
    block_on(old.transfer_leader("a")).unwrap();
    assert_eq!(first.call_blocking(TWICE).unwrap().sum, 11);
    let status = wait_for(&old, is_paused);
    assert!(
        status
            .to_string()
            .contains("unknown field or value `times`"),
        "{status}"
    );
    assert_eq!(old.read_stale(|it| it.sum), Ok(1));
    wait_for(&old, |it| it.leader.is_some() && !it.is_leader);
    second.shutdown_blocking();
    assert_eq!(first.call_blocking(TWICE).unwrap().sum, 21);
    drop(old);
    let upgraded = three.host(0).serve(New::<1>::default()).unwrap();
    assert_eq!(upgraded.read_blocking(|it| it.sum), Ok(21));
}

#[test]
fn new_fields_with_a_version_stop_no_host() {
    let three = Three::new();
    let old = three.host(0).serve(Old::default()).unwrap();
    let new = [1, 2].map(|at| three.host(at).serve(New::<2>::default()).unwrap());
    assert_eq!(new[0].call_blocking(TWICE).unwrap().sum, 5);
    assert!(block_on(old.verify()).unwrap().is_confirmed());
    assert_eq!(
        (old.status().state, old.status().version),
        (State::Running, Some(1))
    );
    // An old program also reads the state of a new one.
    let (backup, directory) = (three.2[1].path().join("backup"), TempDir::new().unwrap());
    new[0].backup(&backup).unwrap();
    let restored = Host::builder(directory.path()).restore(&backup, Served::new(Old::default()));
    assert_eq!(restored.unwrap().read_blocking(|it| it.sum), Ok(5));

    drop(old);
    let upgraded = three.host(0).serve(New::<2>::default()).unwrap();
    wait_for(&upgraded, |it| it.version == Some(2));
    assert_eq!(upgraded.call_blocking(TWICE).unwrap().sum, 15);
}

/// Knows only commands that begin with a letter, and adds `error` to each result.
struct Letters(Counter, u64, bool);

impl StateMachine for Letters {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.0.apply(command) + self.1
    }

    fn knows(&self, command: &[u8]) -> bool {
        self.2 || command[0].is_ascii_alphabetic()
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        self.0.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.0.restore(from)
    }
}

#[test]
fn a_state_machine_whose_results_differ_stops() {
    let three = Three::new();
    let letters = |error| Letters(Counter::default(), error, true);
    let hosts = [(0, 0), (1, 0), (2, 1)].map(|it| three.host(it.0).open(letters(it.1)).unwrap());
    assert_eq!(hosts[0].write_blocking("a"), Ok(1));
    wait_for(&hosts[2], is_paused);
    assert!(hosts[2].read_blocking(|it| it.0.0).is_err());
    assert_eq!(hosts[0].write_blocking("b"), Ok(2));
}

#[test]
fn a_state_machine_reports_its_divergence_and_pauses_at_an_unknown_command() {
    let three = Three::new();
    let open = |at, error, is_new| {
        let host = three.host(at).on_divergence(Divergence::Report);
        host.open(Letters(Counter::default(), error, is_new))
            .unwrap()
    };
    let hosts = [open(0, 0, true), open(1, 0, true), open(2, 1, false)];
    assert_eq!(hosts[0].write_blocking("a"), Ok(1));
    wait_for(&hosts[2], |it| {
        matches!(it.problems[..], [Problem::Diverged { .. }])
    });
    assert_eq!(hosts[2].write_blocking("b"), Ok(3));
    assert_eq!(hosts[2].write_blocking("7"), Err(WriteError::HasPaused));
    assert_eq!(hosts[0].write_blocking("c"), Ok(4));
    assert_eq!(hosts[2].read_stale(|it| it.0.0), Ok(2));
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Chain(Option<Box<Link>>);

#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Link {
    next: Chain,
}

impl Chain {
    fn of(links: u64) -> Self {
        (0..links).fold(Self(None), |next, _| Self(Some(Box::new(Link { next }))))
    }
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Excess {
    Carry(Chain, String),
    Reply(u64, usize),
    Become(u64),
    Unreadable(Renamed),
}

#[derive(PartialEq, Serialize, Deserialize)]
struct Renamed {
    #[serde(rename(serialize = "other"))]
    field: u8,
}

impl Service for Chain {
    type Command = Excess;
    type Reply = (Self, String);

    fn apply(&mut self, command: Excess, _: &Context) -> (Self, String) {
        match command {
            Excess::Reply(links, bytes) => return (Self::of(links), "x".repeat(bytes)),
            Excess::Become(links) => *self = Self::of(links),
            Excess::Carry(..) | Excess::Unreadable(_) => {}
        }
        Default::default()
    }
}

#[test]
fn values_beyond_the_limits_give_errors_and_stop_no_host() {
    let directory = TempDir::new().unwrap();
    let host = Host::builder(directory.path())
        .serve(Chain::default())
        .unwrap();
    let error = |command| host.call_blocking(command).err().unwrap();
    for command in [
        Excess::Carry(Chain::of(1000), String::new()),
        Excess::Unreadable(Renamed { field: 1 }),
    ] {
        assert!(matches!(error(command), CallError::Command(_)));
    }
    assert!(matches!(
        error(Excess::Carry(Chain(None), "x".repeat(17 << 20))),
        CallError::Write(WriteError::TooLarge(_))
    ));
    for (command, text) in [
        (Excess::Reply(100_000, 0), "128 levels"),
        (Excess::Reply(0, 17 << 20), "bytes"),
    ] {
        let error = error(command);
        assert!(
            error.may_be_applied() && error.to_string().contains(text),
            "{error}"
        );
    }
    assert_eq!(
        block_on(host.call_once("", Excess::Become(0))).err(),
        Some(CallError::Key)
    );
    assert!(host.call_blocking(Excess::Become(100_000)).is_ok());
    assert!(block_on(host.verify()).is_ok());
    let error = host.backup(directory.path().join("backup")).unwrap_err();
    assert!(error.to_string().contains("128 levels"), "{error}");
    assert!(host.call_blocking(Excess::Become(10)).is_ok());
    host.backup(directory.path().join("backup")).unwrap();
}

/// Whether the encoding of a backup has begun, and whether it may end.
static IS_ENCODING: AtomicBool = AtomicBool::new(false);
static MAY_END: AtomicBool = AtomicBool::new(false);

#[derive(Clone, Default, PartialEq, Deserialize)]
struct Slow(u64);

impl Serialize for Slow {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Only the threads of the host have names.
        if std::thread::current().name().is_none() {
            IS_ENCODING.store(true, Relaxed);
            while !MAY_END.load(Relaxed) {
                sleep(Duration::from_millis(5));
            }
        }
        self.0.serialize(serializer)
    }
}

impl Service for Slow {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): (), _: &Context) -> u64 {
        self.0 += 1;
        self.0
    }
}

#[test]
fn commands_are_applied_while_a_snapshot_is_encoded_and_keys_are_in_it() {
    let (directory, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let (host, path) = (
        Host::builder(directory.path()).serve(Slow(0)).unwrap(),
        directory.path().join("backup"),
    );
    assert_eq!(block_on(host.call_once("first", ())), Ok(1));
    std::thread::scope(|threads| {
        threads.spawn(|| host.backup(&path).unwrap());
        while !IS_ENCODING.load(Relaxed) {
            sleep(Duration::from_millis(5));
        }
        let second = host.with_timeout(TIMEOUT).call_blocking(());
        MAY_END.store(true, Relaxed);
        assert_eq!(second, Ok(2));
    });
    let builder = Host::builder(other.path()).keep_keys(Duration::ZERO);
    let restored = builder.restore(&path, Served::new(Slow(0))).unwrap();
    assert_eq!(block_on(restored.call_once("first", ())), Ok(1));
    assert_eq!(block_on(restored.call_once("second", ())), Ok(2));
    drop(host);
    let error = Host::builder(directory.path())
        .open(Counter::default())
        .unwrap_err();
    assert!(
        error.to_string().contains("another kind of state machine"),
        "{error}"
    );
}

#[test]
fn calls_wait_for_conditions_and_end_at_their_time_limit() {
    let three = Three::new();
    let open = |at| three.host(at).serve(Old::default()).unwrap();
    let first = open(0);
    let short_timeout = first.with_timeout(Duration::from_millis(50));
    assert!(block_on(short_timeout.ready()).unwrap_err().is_timed_out());
    assert!(
        short_timeout
            .read_blocking(|_| ())
            .unwrap_err()
            .is_timed_out()
    );
    let error = short_timeout
        .call_blocking(OldCommand::Add { amount: 0 })
        .err()
        .unwrap();
    assert!(error == WriteError::TimedOut.into() && error.may_be_applied());

    let others = [open(1), open(2)];
    block_on(first.ready()).unwrap();
    std::thread::scope(|threads| {
        let found =
            threads.spawn(|| block_on(first.wait_until(|it| Some(it.sum).filter(|&it| it > 1))));
        let never = threads.spawn(|| block_on(first.wait_until(|_| None::<()>)));
        let stopped = threads.spawn(|| block_on(first.stopped()));
        assert!(
            others[0]
                .call_blocking(OldCommand::Add { amount: 2 })
                .is_ok()
        );
        assert_eq!(found.join().unwrap(), Ok(2));
        block_on(first.transfer_leader("b")).unwrap();
        let status = wait_for(&first, |it| {
            it.leader.and_then(|id| it.name_of(id)) == Some("b")
        });
        let json = serde_json::to_value(&status).unwrap();
        assert_eq!(
            [&json["name"], &json["leader"], &json["state"]["kind"]],
            ["a", "b", "running"]
        );
        assert!(
            status.to_string().starts_with("a: running\nleader: b") && !first.is_leader(),
            "{status}"
        );
        first.shutdown_blocking();
        assert!(never.join().unwrap().is_err());
        assert_eq!(stopped.join().unwrap(), State::Closed);
    });
}

#[test]
fn settings_come_from_toml_and_from_the_environment() {
    let text = "\u{feff}directory = 'data'\r\ncluster = ['a:1', 'b:1']\r\nelection_timeout = '1m 30s'\r\njoin = true\r\non_divergence = 'report'\r\nmax_log_bytes = ' 256 MiB'\r\nscrub_bytes_per_second = '2MiB'\r\nmax_key_bytes = 1000\r\nmin_free_bytes = '1.5GB'";
    let config: Config = toml::from_str(text).unwrap();
    assert_eq!(config.election_timeout, Some(Duration::from_secs(90)));
    let variables = [
        ("DIRECTORY", "data"),
        ("CLUSTER", "a:1,b:1"),
        ("ELECTION_TIMEOUT", "90s"),
        ("JOIN", "true"),
        ("ON_DIVERGENCE", "REPORT"),
        ("MAX_LOG_BYTES", "256mib"),
        ("SCRUB_BYTES_PER_SECOND", "2097152"),
        ("MAX_KEY_BYTES", "1000"),
        ("MIN_FREE_BYTES", "1500000000\r"),
    ];
    assert_eq!(
        envy::from_iter(variables.map(|(name, value)| (name.to_owned(), value.to_owned()))),
        Ok(config)
    );
    let error = |line: &str| {
        toml::from_str::<Config>(&format!("directory = 'data'\n{line}"))
            .unwrap_err()
            .to_string()
    };
    assert!(error("lisen = 'a:1'").contains("unknown field `lisen`"));
    assert!(error("keep_keys = '30'").contains("not a duration such as \"30s\""));
    for wrong in ["''", "'-1'", "-1", "'256 apples'", "'1,5 GB'"] {
        assert!(
            error(&format!("max_log_bytes = {wrong}")).contains("256MiB"),
            "{wrong}"
        );
    }
    let blank = "directory = 'data'\nlisten = ' 127.0.0.1:0 '\ncluster = ['', ' ']";
    let blank = Host::from_config(toml::from_str(blank).unwrap()).serve(Old::default());
    assert!(matches!(blank, Err(OpenError::BlankAddresses)));
    for files in [
        "tls_key = 'key'",
        "tls_key = ''\ntls_certificate = ''\ntls_authority = ''",
    ] {
        let config = toml::from_str(&format!("directory = 'data'\n{files}")).unwrap();
        let started = Host::from_config(config).serve(Old::default());
        assert!(matches!(started, Err(OpenError::IncompleteTls)));
    }
}

/// Its timer stays due until a call clears it.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Alarm(bool);

impl Service for Alarm {
    type Command = bool;
    type Reply = ();

    fn apply(&mut self, clears: bool, _: &Context) {
        self.0 &= !clears;
    }

    fn next_timer(&self) -> Option<(SystemTime, bool)> {
        self.0.then_some((SystemTime::UNIX_EPOCH, false))
    }
}

#[test]
fn a_timer_that_stays_due_is_reported() {
    let directory = TempDir::new().unwrap();
    let host = Host::builder(directory.path()).election_timeout(Duration::from_millis(100));
    let alarm = host
        .on_divergence(Divergence::Ignore)
        .serve(Alarm(true))
        .unwrap();
    wait_for(&alarm, |it| {
        matches!(it.problems[..], [Problem::Timer { group: 1, .. }])
    });
    alarm.call_blocking(true).unwrap();
    wait_for(&alarm, |it| it.problems.is_empty());
    assert_eq!(block_on(alarm.verify()), Err(WriteError::NotCompared));
}

#[test]
fn an_empty_directory_and_a_duration_without_a_unit_are_refused() {
    for (settings, advice) in [
        ("directory = ''", "is empty"),
        ("directory = 'a'\nreplace_after = 30", "\"30s\""),
    ] {
        let error = toml::from_str::<Config>(settings).unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
    }
}
