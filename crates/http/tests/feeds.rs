//! Feeds over HTTP, and the example of a coordination service.

mod cache;

use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use almadia_host::{Host, Policy, Served};
use almadia_http::{Api, Client, ErrorKind, Operation, RemoteGroup, ServerConfig};
use almadia_processes::{Process, example};
use tempfile::TempDir;

use crate::single::{Address, as_operator, at_home, free_address, read_until, until};
use crate::store::{Command, Reply, Store};

const EVENTS: &str = "accept: text/event-stream";

/// A host with the placed groups "main" and "other", and the service "first".
async fn serve(
    extend: impl FnOnce(Api<Served<Store>>) -> Api<Served<Store>>,
) -> (Address, TempDir) {
    let folder = TempDir::new().unwrap();
    let builder = Host::builder(folder.path()).min_free_bytes(0);
    let builder = builder.kind("store", |_| Served::new(Store::default()));
    let host = builder.feed::<Served<Store>>().serve(Store::default());
    let host = host.unwrap();
    let placement = host.placement();
    placement.enable().await.unwrap();
    for name in ["main", "other"] {
        let created = placement.create::<Served<Store>>("store", name, Policy::up_to(3));
        created.await.unwrap();
    }
    let api = Api::new(&host).kind_with::<Store>("store", Command::is_public);
    let api = api.service_with("first", &host, Command::is_public);
    let address = free_address();
    let (config, at) = (ServerConfig::new(&address), Address { address });
    at.serve(extend(api.feed::<Store>()), config).await;
    (at, folder)
}

fn group<'a>(all: impl IntoIterator<Item = &'a Address>, name: &str) -> RemoteGroup<Store> {
    let client = Client::builder(all.into_iter().map(|it| format!("http://{}", it.address)));
    let client = client.timeout(Duration::from_secs(120)).build();
    client.unwrap().group(name)
}

fn put(key: &str, value: &str, if_revision: Option<u64>) -> Command {
    Command::Put {
        key: key.to_owned(),
        value: value.to_owned(),
        lease: None,
        if_revision,
    }
}

async fn number(store: &RemoteGroup<Store>, command: Command) -> u64 {
    match store.call(command).await.unwrap() {
        Reply::Revision(number) | Reply::Lease(number) => number,
        refusal @ (Reply::Conflict(_) | Reply::NoSuchLease(_)) => panic!("{refusal:?}"),
    }
}

fn first_after<'a>(text: &'a str, start: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect(text);
    rest.lines().next().unwrap_or_default()
}

#[tokio::test]
async fn a_browser_continues_after_its_last_event() {
    let (at, _folder) = serve(|it| it).await;
    for name in ["main", "first"] {
        let store = group([&at], name);
        number(&store, put("a/0", "", None)).await;
        let query = format!("/groups/{name}/query?with_cursor=true");
        let state = at.post(&query, r#""a/""#).await;
        assert!(state.json()["a/0"].is_object());
        for key in ["a/1", "b/2", "a/3"] {
            number(&store, put(key, "two\nlines", None)).await;
        }
        let cursor = first_after(&state.head, "almadia-cursor: ");
        let line = format!("GET /groups/{name}/feed?filter=%22a/%22&after={cursor}");
        let all = read_until(&mut at.begin(&line, &[EVENTS], b"").await, "a/3").await;
        assert!(all.contains(r#"data: {"key":"a/1","value":"two\nlines""#));
        assert!(!all.contains("a/0") && !all.contains("b/2"), "{all}");

        let last = format!("last-event-id: {}", first_after(&all, "id: "));
        let rest = read_until(&mut at.begin(&line, &[EVENTS, &last], b"").await, "a/3").await;
        assert!(rest.contains("a/3") && !rest.contains("a/1"), "{rest}");
    }
}

#[tokio::test]
async fn a_wrong_cursor_is_an_error_that_a_browser_sees() {
    let (at, _folder) = serve(|it| it).await;
    let cursor = group([&at], "other").cursor().await.unwrap();
    let line = format!("GET /groups/main/feed?filter=%22%22&after={cursor}");
    let refusal = at.send(&line, &[], "").await;
    assert_eq!(refusal.status, 410);
    assert_eq!(refusal.json()["kind"], "other_history");
    let event = at.send(&line, &[EVENTS], "").await;
    assert!(event.status == 200 && event.body.starts_with("event: problem"));
    let event = at.send("GET /groups/deleted/feed", &[EVENTS], "").await;
    assert!(event.status == 200 && event.body.contains("not_found"));
    assert_eq!(
        at.post("/groups/main/feed?after=7", r#""""#).await.status,
        400
    );

    let mut changes = group([&at], "main").subscribe(String::new(), cursor);
    let error = changes.next().await.unwrap_err();
    assert!(error.kind() == ErrorKind::OtherHistory && error.ends_feed());
}

#[tokio::test]
async fn the_error_of_a_wrong_filter_names_it() {
    let (at, _folder) = serve(|it| it).await;
    for line in ["GET /groups/main/feed", "GET /groups/main/feed?filter=a/"] {
        let refusal = at.send(line, &[], "").await;
        assert_eq!(refusal.status, 400);
        assert!(refusal.body.contains("the filter is missing or invalid"));
    }
}

#[tokio::test]
async fn a_subscriber_catches_up_with_small_and_large_events_until_its_cursor_is_too_old() {
    let (at, _folder) = serve(|it| it).await;
    let store = group([&at], "main");
    let (start, sizes) = (
        store.cursor().await.unwrap(),
        [10, 5000, 900_000, 0, 40_000],
    );
    let values = || sizes.iter().cycle().take(40).map(|&it| "x".repeat(it));
    for round in 0..3 {
        let mut changes = store.subscribe(String::new(), store.cursor().await.unwrap());
        for value in values() {
            number(&store, put("key", &value, None)).await;
        }
        for value in values() {
            assert!(
                changes.next().await.unwrap().1.value == Some(value),
                "{round}"
            );
        }
    }
    let error = store.subscribe(String::new(), start).next().await;
    assert_eq!(error.unwrap_err().kind(), ErrorKind::CursorTooOld);
}

/// Some subscribers join late, and some pause until the others have left them behind.
#[tokio::test]
async fn subscribers_with_one_filter_each_get_all_events_at_their_own_pace() {
    const COUNT: usize = 400;
    let (at, _folder) = serve(|it| it).await;
    for name in ["main", "first"] {
        let store = &group([&at], name);
        let start = store.cursor().await.unwrap();
        let write = async {
            for key in 0..COUNT {
                let value = "x".repeat([10, 50_000][key % 2]);
                number(store, put(&format!("a/{key}"), &value, None)).await;
                number(store, put("other", "", None)).await;
                if key == COUNT / 2 {
                    tokio::time::sleep(Duration::from_millis(300)).await;
                }
            }
        };
        let read = async |reader: usize| {
            let mut changes = store.subscribe("a/".to_owned(), start);
            for key in 0..COUNT {
                if key % (1 + reader * 37) == reader && reader > 1 {
                    tokio::time::sleep(Duration::from_millis(40 * reader as u64)).await;
                }
                let (cursor, change) = changes.next().await.unwrap();
                assert_eq!(change.key, format!("a/{key}"));
                if key % 97 == reader {
                    changes = store.subscribe("a/".to_owned(), cursor);
                }
            }
        };
        tokio::join!(write, futures_util::future::join_all((0..8).map(read)));
    }
}

/// Together, the events would need three times the memory for results.
#[tokio::test]
async fn subscribers_that_have_their_events_keep_no_memory() {
    let (at, _folder) = serve(|it| it).await;
    let store = group([&at], "main");
    let mut idle = Vec::new();
    for key in (0..100).map(|it| format!("{it}/")) {
        let cursor = store.cursor().await.unwrap();
        let mut pair = [(); 2].map(|()| store.subscribe(key.clone(), cursor));
        number(&store, put(&key, &"x".repeat(750_000), None)).await;
        for changes in &mut pair {
            assert_eq!(changes.next().await.unwrap().1.key, key);
        }
        number(&store, put(&key, "", None)).await;
        idle.push(pair);
    }
}

#[tokio::test]
async fn a_subscription_ends_with_the_permission_to_query() {
    let may_query = Arc::new(AtomicBool::new(true));
    let permission = Arc::clone(&may_query);
    let (at, _folder) = serve(|api| {
        api.authorize(move |it| {
            let is_allowed = it.operation != Operation::Query || permission.load(Relaxed);
            async move { Ok(is_allowed) }
        })
    })
    .await;
    let store = group([&at], "main");
    let mut changes = store.subscribe(String::new(), store.cursor().await.unwrap());
    number(&store, put("open", "", None)).await;
    assert_eq!(changes.next().await.unwrap().1.key, "open");
    may_query.store(false, Relaxed);
    number(&store, put("secret", "", None)).await;
    for _ in 0..2 {
        let error = changes.next().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unauthorized);
    }
    assert!(store.cursor().await.is_err());
}

#[tokio::test]
async fn a_lock_passes_to_the_next_lease_with_a_higher_token() {
    let (at, _folder) = serve(|it| it).await;
    let store = group([&at], "main");
    let mut changes = store.subscribe("lock".to_owned(), store.cursor().await.unwrap());
    let lock = |lease| Command::Lock {
        key: "lock".to_owned(),
        lease,
    };
    let [first, second] = [600, 600].map(|seconds| number(&store, Command::Grant { seconds }));
    let (first, second) = (first.await, second.await);
    let token = number(&store, lock(first)).await;
    assert_eq!(number(&store, lock(first)).await, token);
    let refusal = store.call(lock(second)).await.unwrap();
    assert!(matches!(refusal, Reply::Conflict(Some(it)) if it.lease == Some(first)));
    number(&store, Command::Revoke(first)).await;
    let short = number(&store, Command::Grant { seconds: 5 }).await;
    let next = number(&store, lock(short)).await;
    assert!(next > token);
    for is_locked in [true, false, true, false] {
        assert_eq!(changes.next().await.unwrap().1.value.is_some(), is_locked);
    }
    let renewal = store.call(Command::Renew(short)).await;
    assert_eq!(renewal, Ok(Reply::NoSuchLease(short)));

    let revision = number(&store, put("key", "new", Some(0))).await;
    let refusal = store.call(put("key", "stale", Some(0))).await;
    assert!(matches!(refusal, Ok(Reply::Conflict(Some(_)))));
    assert!(number(&store, put("key", "next", Some(revision))).await > revision);
}

#[tokio::test]
async fn the_cache_of_the_manual_shows_only_whole_commands() {
    let (at, _folder) = serve(|it| it).await;
    let store = group([&at], "main");
    let lease = number(&store, Command::Grant { seconds: 600 }).await;
    let lock = |key: &str| Command::Lock {
        key: key.to_owned(),
        lease,
    };
    number(&store, lock("a/1")).await;
    let (sender, mut shown) = tokio::sync::mpsc::unbounded_channel();
    let follow = cache::follow(&store, "a/", |it| sender.send(it.len()).unwrap());
    let change = async {
        assert_eq!(shown.recv().await, Some(1));
        for command in [lock("a/2"), lock("b/3"), Command::Revoke(lease)] {
            number(&store, command).await;
        }
        [shown.recv().await, shown.recv().await]
    };
    tokio::select! {
        result = follow => panic!("{result:?}"),
        sizes = change => assert_eq!(sizes, [Some(2), Some(0)]),
    }
}

#[tokio::test]
async fn the_feed_of_the_example_outlasts_its_leader() {
    let (folder, peers) = (TempDir::new().unwrap(), [(); 3].map(|()| free_address()));
    let servers = [(); 3].map(|()| Address {
        address: free_address(),
    });
    let mut hosts = [0, 1, 2].map(|at| {
        let (path, directory) = (folder.path().join(format!("{at}.toml")), folder.path().join(at.to_string()));
        let text = format!(
            "[host]\nname = '{at}'\ndirectory = {directory:?}\nlisten = '{}'\ncluster = {peers:?}\nmin_free_bytes = 0\n[http]\nlisten = '{}'",
            peers[at], servers[at].address
        );
        std::fs::write(&path, text).unwrap();
        let mut command = at_home(example("coordination"));
        Some(Process::start(command.arg(path).stderr(Stdio::null())).unwrap())
    });
    for server in &servers {
        let store = group([server], "main");
        until("the group exists", async || store.cursor().await.is_ok()).await;
    }
    let mut leader = None;
    until("the group has three replicas and a leader", async || {
        let line = "GET /admin/groups/main";
        let report = servers[0].send(line, &[&as_operator()], "").await.json();
        leader = report["leader"].as_str().and_then(|it| it.parse().ok());
        leader.is_some()
            && report["replicas"]
                .as_array()
                .is_some_and(|it| it.len() == 3)
    })
    .await;
    let (leader, store): (usize, _) = (leader.unwrap(), group(&servers, "main"));
    let line = "GET /groups/main/feed?filter=%22%22";
    let mut curl = servers[(leader + 1) % 3].begin(line, &[], b"").await;
    read_until(&mut curl, "id: ").await;
    // One of these clients begins on the host of the leader, unless all choose other ones.
    let cursor = store.cursor().await.unwrap();
    let subscribe = |()| group(&servers, "main").subscribe(String::new(), cursor);
    let mut clients = [(); 12].map(subscribe);
    for key in ["k0", "k1", "k2", "k3"] {
        if key == "k2" {
            hosts[leader] = None;
        }
        number(&store, put(key, "", None)).await;
        for client in &mut clients {
            assert_eq!(client.next().await.unwrap().1.key, key);
        }
    }
    let text = read_until(&mut curl, "k3").await;
    let keys = Vec::from_iter(text.split(r#"{"key":""#).skip(1).map(|it| &it[..2]));
    assert_eq!(keys, ["k0", "k1", "k2", "k3"]);
}
