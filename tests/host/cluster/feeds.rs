//! Feeds and histories. The simulator tests them with failovers, moves and splits.

use std::path::Path;
use std::time::Duration;

use almadia_host::{
    BackupFile, Context, Cursor, EventLog, EventStore, Feed, FeedError, History, HostBuilder,
    Placeable, Placed, PlacementError, Policy, Revisions, Served, Service, ServiceHandle,
};
use almadia_host_tests::{builder, sockets};
use pollster::block_on;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::alone;

/// Each command is a list of events. The state is their number.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct Words {
    count: usize,
    revisions: Revisions,
    events: EventLog<String>,
}

impl Default for Words {
    fn default() -> Self {
        Self {
            count: 0,
            revisions: Revisions::default(),
            events: EventLog::new(10_000, Duration::from_secs(60)),
        }
    }
}

impl Service for Words {
    type Command = String;
    type Reply = (u64, History);

    fn apply(&mut self, text: String, context: &Context) -> (u64, History) {
        for word in text.split(' ') {
            self.count += 1;
            self.events.push(word.to_owned(), context);
        }
        (self.revisions.next(context), context.history)
    }
}

impl Placeable for Words {
    type Question = ();
    type Answer = usize;

    fn answer(&self, (): ()) -> usize {
        self.count
    }
}

impl Feed for Words {
    type Event = String;
    type Filter = String;

    fn events(&self) -> &dyn EventStore<String> {
        &self.events
    }

    fn matches(prefix: &String, word: &String) -> bool {
        word.starts_with(prefix)
    }
}

fn with_kind(directory: impl AsRef<Path>) -> HostBuilder {
    alone(directory).kind("words", |_| Served::new(Words::default()))
}

fn open(builder: HostBuilder) -> ServiceHandle<Words> {
    let host = builder.feed::<Served<Words>>().serve(Words::default());
    host.unwrap()
}

fn create(host: &ServiceHandle<Words>) -> Placed<Served<Words>> {
    let placement = host.placement();
    block_on(placement.enable()).unwrap();
    block_on(placement.create("words", "placed", Policy::up_to(3))).unwrap()
}

/// Calls the first group, and a placed one. Their handles have methods with the same names.
macro_rules! on_both {
    ($host:expr, $placed:expr, |$it:ident| $body:expr) => {
        [
            block_on(async {
                let $it = &$host;
                $body
            }),
            block_on(async {
                let $it = &$placed;
                $body
            }),
        ]
    };
}

#[test]
fn a_cursor_continues_inside_a_command_and_after_a_restart() {
    let folder = TempDir::new().unwrap();
    let host = open(with_kind(folder.path()));
    let placed = create(&host);
    let cursors = on_both!(host, placed, |it| {
        it.call("early".into()).await.unwrap();
        let (count, cursor) = it.query_with_cursor(()).await.unwrap();
        let (_, history) = it.call("elm oak elder".into()).await.unwrap();
        assert_eq!((count, cursor.history()), (1, history));
        let (cursor, word) = it.subscribe("e".into(), cursor).next().await.unwrap();
        assert_eq!((&*word, cursor.is_between_commands()), ("elm", false));
        cursor.to_string()
    });
    drop((host, placed));
    let host = open(with_kind(folder.path()));
    let placed: Placed<Served<Words>> = block_on(host.placement().group("placed")).unwrap();
    let mut cursors = cursors.iter().map(|it| it.parse::<Cursor>().unwrap());
    on_both!(host, placed, |it| {
        let impatient = it.with_timeout(Duration::from_secs(2));
        it.ready().await.unwrap();
        let mut words = impatient.subscribe("e".into(), cursors.next().unwrap());
        let (cursor, word) = words.next().await.unwrap();
        assert_eq!((&*word, cursor.is_between_commands()), ("elder", true));
        it.call("ash".into()).await.unwrap();
        assert_eq!(words.next().await, Err(PlacementError::TimedOut.into()));
        it.call("ebony".into()).await.unwrap();
        assert_eq!(words.next().await.unwrap().1, "ebony");
    });
}

#[test]
fn only_a_subscriber_that_does_not_read_loses_its_cursor() {
    let folder = TempDir::new().unwrap();
    let host = open(with_kind(folder.path()));
    let placed = create(&host);
    on_both!(host, placed, |it| {
        let cursor = it.cursor().await.unwrap();
        let mut reader = it.subscribe("z".into(), cursor);
        for _ in 0..10 {
            it.call(["oak"; 50].join(" ")).await.unwrap();
            assert_eq!(reader.next_batch(1000).await, Ok(Vec::new()));
        }
        it.call("zelkova".into()).await.unwrap();
        assert_eq!(reader.next().await.unwrap().1, "zelkova");
        let mut late = it.subscribe("z".into(), cursor);
        let error = late.next().await.unwrap_err();
        assert!(error == FeedError::TooOld && error.ends_feed(), "{error}");
    });
}

#[test]
fn a_restore_begins_another_history() {
    let folder = TempDir::new().unwrap();
    let host = open(with_kind(folder.path().join("old")));
    let (placed, file) = (create(&host), folder.path().join("backup"));
    let cursors = on_both!(host, placed, |it| {
        it.call("saved".into()).await.unwrap();
        it.cursor().await.unwrap()
    });
    host.admin().backup().save(&file).unwrap();
    let lost = on_both!(host, placed, |it| it.call("lost".into()).await.unwrap());
    drop((host, placed));

    let builder = with_kind(folder.path().join("new")).feed::<Served<Words>>();
    let backup = BackupFile::open(&file).unwrap();
    let restore = builder.cluster_restore(&backup);
    let host = restore.open(Served::new(Words::default())).unwrap();
    let placed: Placed<Served<Words>> = block_on(host.placement().group("placed")).unwrap();
    let policy = block_on(placed.status()).unwrap().policy;
    assert_eq!((policy.replicas, policy.max_replicas), (1, Some(3)));
    let mut earlier = cursors.into_iter().zip(lost);
    on_both!(host, placed, |it| {
        let (old, (lost_revision, _)) = earlier.next().unwrap();
        let mut words = it.subscribe(String::new(), old);
        assert_eq!(words.next().await, Err(FeedError::OtherHistory));
        let (count, cursor) = it.query_with_cursor(()).await.unwrap();
        let (revision, history) = it.call("new".into()).await.unwrap();
        assert!(count == 1 && revision > lost_revision && history == cursor.history());
        let mut words = it.subscribe(String::new(), cursor);
        assert_eq!(words.next().await.unwrap().1, "new");
    });
}

#[test]
fn a_recovery_begins_another_history() {
    let ((sockets, addresses), folder) = (sockets(2), TempDir::new().unwrap());
    let host = |at: usize| {
        builder(
            &folder.path().join(at.to_string()),
            &sockets[at],
            &addresses,
        )
    };
    let hosts = [0, 1].map(|at| open(host(at)));
    let cursor = block_on(hosts[1].cursor()).unwrap();
    hosts[1].call_blocking("oak".into()).unwrap();
    let mut words = hosts[0].subscribe(String::new(), cursor);
    assert_eq!(words.next_blocking().unwrap().1, "oak");
    drop((hosts, words));
    let served = Served::new(Words::default());
    host(0).recover(&addresses[1..], served).unwrap();
    let mut words = open(host(0)).subscribe(String::new(), cursor);
    assert_eq!(words.next_blocking(), Err(FeedError::OtherHistory));
}

#[test]
fn a_later_group_with_the_same_name_has_another_history() {
    let folder = TempDir::new().unwrap();
    let host = open(with_kind(folder.path()));
    let cursor = block_on(create(&host).cursor()).unwrap();
    block_on(host.placement().delete("placed")).unwrap();
    let mut words = create(&host).subscribe(String::new(), cursor);
    assert_eq!(words.next_blocking(), Err(FeedError::OtherHistory));
}

/// The next version of the service. It does not declare since when it has its feed.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct NewWords(Words);

impl Service for NewWords {
    type Command = String;
    type Reply = (u64, History);

    const VERSION: u32 = 2;

    fn apply(&mut self, text: String, context: &Context) -> (u64, History) {
        self.0.apply(text, context)
    }
}

impl Placeable for NewWords {
    type Question = ();
    type Answer = ();

    fn answer(&self, (): ()) {}
}

impl Feed for NewWords {
    type Event = String;
    type Filter = ();

    fn events(&self) -> &dyn EventStore<String> {
        self.0.events()
    }

    fn matches((): &(), _: &String) -> bool {
        true
    }
}

#[test]
fn a_cursor_waits_for_the_version_with_the_feed() {
    let folder = TempDir::new().unwrap();
    for (held, patience) in [(1, 1), (2, 120)] {
        let builder = alone(folder.path()).kind("words", |_| Served::new(NewWords::default()));
        let builder = builder.feed::<Served<NewWords>>().hold_version(held);
        let host = builder.serve(NewWords::default()).unwrap();
        let placement = host.placement();
        block_on(placement.enable()).unwrap();
        drop(block_on(placement.create::<Served<NewWords>>(
            "words",
            "placed",
            Policy::replicas(1),
        )));
        let placed: Placed<Served<NewWords>> = block_on(placement.group("placed")).unwrap();
        on_both!(host, placed, |it| {
            it.query(()).await.unwrap();
            let impatient = it.with_timeout(Duration::from_secs(patience));
            assert_eq!(impatient.cursor().await.is_ok(), held == 2);
        });
    }
}

#[test]
fn a_kind_without_its_feed_names_the_missing_call() {
    let folder = TempDir::new().unwrap();
    let host = with_kind(folder.path()).serve(Words::default()).unwrap();
    let error = block_on(create(&host).cursor()).unwrap_err().to_string();
    assert!(error.contains("HostBuilder::feed"), "{error}");
}

#[test]
fn a_growing_policy_needs_the_end_of_the_upgrade() {
    let folder = TempDir::new().unwrap();
    let host = open(with_kind(folder.path()).compatible_with("0.1.4"));
    let placement = host.placement();
    block_on(placement.enable()).unwrap();
    let created = placement.create::<Served<Words>>("words", "placed", Policy::up_to(3));
    let error = block_on(created).unwrap_err().to_string();
    assert!(error.contains("finalized"), "{error}");
}
