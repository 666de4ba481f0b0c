//! Services whose values change in their encoding, cannot be encoded, or take long. Also many
//! timers, and reused keys.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use almadia_host::{
    CallError, Context, Placeable, Policy, Problem, Served, Service, ServiceHandle,
};
use almadia_host_tests::TIMEOUT;
use pollster::block_on;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::services::{Three, wait_for};
use super::{MIB, alone, files};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
enum Verdict {
    #[default]
    Granted,
    Denied,
}

/// Each encoding takes this number of milliseconds.
#[derive(Clone, Debug, PartialEq, Deserialize)]
struct Heavy(u64);

impl Serialize for Heavy {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        std::thread::sleep(Duration::from_millis(self.0));
        self.0.serialize(to)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Odd {
    verdict: Verdict,
    #[expect(clippy::option_option, reason = "it cannot be encoded")]
    patch: Option<Option<u8>>,
    parts: Vec<Heavy>,
    timers: u64,
    #[serde(skip)]
    cache: u8,
}

#[derive(PartialEq, Serialize, Deserialize)]
enum Command {
    Deny,
    Patch,
    Grow,
    Reset,
    SetTimers(u64),
    Ring,
    Pad(String),
    Pay(BTreeMap<String, (u8, u8)>),
    Tag(std::collections::HashSet<u8>),
    Judge(Vec<Verdict>, f64),
}

impl Service for Odd {
    type Command = Command;
    type Reply = (Verdict, f64);

    fn apply(&mut self, command: Command, _: &Context) -> Self::Reply {
        match command {
            Command::Deny => {
                self.verdict = Verdict::Denied;
                return (Verdict::Denied, 0.0);
            }
            Command::Patch => self.patch = Some(None),
            Command::Grow => self.parts = vec![Heavy(20); 40],
            Command::Reset => *self = Self::default(),
            Command::SetTimers(count) => self.timers = count,
            Command::Ring => self.timers -= 1,
            Command::Pad(_) | Command::Pay(_) | Command::Tag(_) | Command::Judge(..) => {}
        }
        (Verdict::Granted, f64::NAN)
    }

    fn next_timer(&self) -> Option<(SystemTime, Command)> {
        (self.timers > 0).then_some((SystemTime::UNIX_EPOCH, Command::Ring))
    }
}

fn pad(host: &ServiceHandle<Odd>, mib: u64) {
    for _ in 0..mib * 8 {
        host.with_timeout(TIMEOUT)
            .call_blocking(Command::Pad("x".repeat(128 << 10)))
            .unwrap();
    }
}

#[test]
fn a_value_that_changes_in_its_encoding_is_reported_and_set_aside_once() {
    let (directory, other) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let host = alone(&directory).serve(Odd::default()).unwrap();
    let error = host.call_blocking(Command::Deny).unwrap_err();
    assert!(
        matches!(&error, CallError::Reply(text) if text.contains("untagged")),
        "{error}"
    );
    wait_for(&host, |it| {
        matches!(it.problems[..], [Problem::Encoding { group: 1, .. }])
    });
    pad(&host, 4);
    let [file] = &files(&directory, "set-aside")[..] else {
        panic!("not exactly one file is set aside");
    };
    assert!(!files(&directory, "snapshot").is_empty());
    let lost = almadia_host::check_backup(file, Odd::default()).unwrap();
    assert_eq!(lost.len(), 1, "the entries no longer bring the value back");
    assert!(
        alone(&other)
            .restore(file, Served::new(Odd::default()))
            .is_ok()
    );
    host.call_blocking(Command::Reset).unwrap();
    wait_for(&host, |it| it.problems.is_empty());
}

#[test]
fn the_supplied_first_state_stays_if_it_has_the_stored_encoding() {
    let directory = TempDir::new().unwrap();
    for cache in [1, 2] {
        let host = alone(&directory)
            .serve(Odd {
                cache,
                ..Odd::default()
            })
            .unwrap();
        host.call_blocking(Command::Pad(String::new())).unwrap();
        assert_eq!(host.read_blocking(|it| it.cache), Ok(cache));
    }
}

#[test]
fn a_state_that_cannot_be_saved_is_reported_early_and_can_be_corrected_late() {
    let three = Three::new();
    let hosts = [0, 1, 2].map(|at| {
        three
            .host(at)
            .max_log_bytes(MIB)
            .serve(Odd::default())
            .unwrap()
    });
    hosts[0].call_blocking(Command::Patch).unwrap();
    for host in &hosts {
        wait_for(host, |it| it.to_string().contains("Some(None)"));
    }
    pad(&hosts[0], 4);
    hosts[1]
        .with_timeout(TIMEOUT)
        .call_blocking(Command::Reset)
        .unwrap();
    wait_for(&hosts[2], |it| {
        it.problems.is_empty() && files(&three.2[2], "kept").is_empty()
    });
}

/// Each of the three passes over the state takes eight election timeouts.
#[test]
fn a_slow_encoding_does_not_count_as_hanging() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).election_timeout(Duration::from_millis(100));
    let host = host.serve(Odd::default()).unwrap();
    host.call_blocking(Command::Grow).unwrap();
    (0..9).for_each(|_| drop(host.call_blocking(Command::Pad("x".repeat(128 << 10)))));
    wait_for(&host, |status| {
        let hangs = |it: &Problem| matches!(it, Problem::MachineHanging { .. });
        assert!(!status.problems.iter().any(hangs), "{status}");
        !files(&directory, "snapshot").is_empty()
    });
}

/// With one timer in each tick, this would take 500 seconds.
#[test]
fn equal_timers_fire_without_a_pause() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory)
        .serve(Odd::default())
        .unwrap()
        .with_timeout(TIMEOUT);
    host.call_blocking(Command::SetTimers(20_000)).unwrap();
    block_on(host.wait_until(|it| (it.timers == 0).then_some(()))).unwrap();
}

#[test]
fn a_used_key_refuses_another_command_also_after_a_snapshot() {
    let directory = TempDir::new().unwrap();
    let pay = |accounts| Command::Pay([("rent".to_owned(), accounts)].into());
    let tags = || Command::Tag((0..100).collect());
    for _ in 0..2 {
        let host = alone(&directory).serve(Odd::default()).unwrap();
        assert!(block_on(host.call_once("key", pay((1, 2)))).is_ok());
        let error = block_on(host.call_once("key", pay((2, 1)))).unwrap_err();
        assert!(error == CallError::OtherCommand && error.may_be_applied());
        // Each of these sets has another order.
        assert!((0..3).all(|_| block_on(host.call_once("set", tags())).is_ok()));
        pad(&host, 2);
    }
}

#[test]
fn a_command_that_its_encoding_changes_is_refused() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).serve(Odd::default()).unwrap();
    let changed = host.call_blocking(Command::Judge(vec![Verdict::Denied], 0.0));
    assert!(matches!(changed, Err(CallError::Command(_))), "{changed:?}");
    for number in [0.0, f64::NAN] {
        let command = Command::Judge(vec![Verdict::Granted], number);
        assert!(host.call_blocking(command).is_ok());
    }
}

/// Would take each denial for a grant.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Judge;

impl Service for Judge {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): (), _: &Context) {}
}

impl Placeable for Judge {
    type Question = (Verdict, bool);
    type Answer = Verdict;

    fn answer(&self, (_, denies): (Verdict, bool)) -> Verdict {
        if denies {
            Verdict::Denied
        } else {
            Verdict::Granted
        }
    }
}

#[test]
fn a_question_or_an_answer_that_changes_in_its_encoding_is_an_error() {
    let directory = TempDir::new().unwrap();
    let host = alone(&directory).kind("judge", |_| Served::new(Judge));
    let host = host.serve(Judge).unwrap();
    let placement = host.placement();
    block_on(placement.enable()).unwrap();
    let placed = placement.create::<Served<Judge>>("judge", "judge", Policy::replicas(1));
    let placed = block_on(placed).unwrap();
    assert_eq!(
        placed.query_blocking((Verdict::Granted, false)),
        Ok(Verdict::Granted)
    );
    for (question, what) in [
        ((Verdict::Denied, false), "question"),
        ((Verdict::Granted, true), "answer"),
    ] {
        let results = [
            placed.query_blocking(question.clone()),
            placed.watch(question.clone()).next_blocking(),
            host.watch(question).next_blocking(),
        ];
        for error in results.map(|it| it.unwrap_err().to_string()) {
            assert!(
                error.contains(what) && error.contains("untagged"),
                "{error}"
            );
        }
    }
}
