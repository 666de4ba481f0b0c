//! A service with types that the wallet lacks, and input that must not be ignored.

use std::collections::HashSet;
use std::sync::Barrier;
use std::time::Duration;

use almadia_host::{Context, Host, Placeable, Policy, Served, Service};
use almadia_http::{Api, Client, ErrorKind, ServerConfig};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::time::timeout;

use crate::single::{Address, JSON, Single, as_operator, free_address, read_until};
use crate::wallet::Wallet;

const HOUR: Duration = Duration::from_secs(3600);

/// A command waits here twice: until the test has seen it, and until the test lets it continue.
static PAUSE: Barrier = Barrier::new(2);

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Notes(Vec<u8>);

/// The wallet has a type with the same name.
#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
enum Command {
    Set(Vec<u8>),
    Pause,
    Skip(#[serde(skip)] u8, u8),
}

#[derive(PartialEq, Serialize, Deserialize, JsonSchema)]
struct Problem(Vec<u8>, HashSet<u8>);

impl Service for Notes {
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, command: Command, _: &Context) {
        match command {
            Command::Set(all) => self.0 = all,
            Command::Skip(skipped, kept) => self.0 = vec![skipped, kept],
            Command::Pause => (0..2).for_each(|_| _ = PAUSE.wait()),
        }
    }
}

impl Placeable for Notes {
    type Question = usize;
    type Answer = Problem;

    fn answer(&self, from: usize) -> Problem {
        Problem(self.0[from..].to_vec(), (0..20).collect())
    }
}

/// Serves the placed group "notes" and the service "first".
async fn start(keep_keys: Duration, timeout: Duration) -> (Address, TempDir) {
    let (server, folder) = (
        Address {
            address: free_address(),
        },
        TempDir::new().unwrap(),
    );
    let builder = Host::builder(folder.path())
        .min_free_bytes(0)
        .max_log_bytes(0)
        .max_key_bytes(4096)
        .keep_keys(keep_keys);
    let host = builder
        .kind("notes", |_| Served::new(Notes::default()))
        .serve(Notes::default())
        .unwrap();
    let placement = host.placement();
    placement.enable().await.unwrap();
    let created = placement.create::<Served<Notes>>("notes", "notes", Policy::replicas(1));
    created.await.unwrap();
    let api = Api::new(&host)
        .kind::<Notes>("notes")
        .service("first", &host);
    let mut config = ServerConfig::new(&server.address);
    config.limits.timeout = timeout;
    server
        .serve(api.describe::<Wallet>().describe::<Notes>().admin(), config)
        .await;
    (server, folder)
}

#[tokio::test]
async fn a_watch_sees_the_order_of_a_vector_and_not_that_of_a_set() {
    let (server, _folder) = start(HOUR, HOUR).await;
    for group in ["notes", "first"] {
        let mut watch = server
            .begin(&format!("POST /groups/{group}/watch"), &[JSON], b"0")
            .await;
        read_until(&mut watch, "]]").await;
        for list in ["[1,2]", "[2,1]"] {
            for _ in 0..3 {
                server
                    .post(
                        &format!("/groups/{group}/call"),
                        &format!(r#"{{"Set": {list}}}"#),
                    )
                    .await;
            }
            let events = read_until(&mut watch, "]]").await;
            assert!(
                events.contains(&format!("data: [{list},")) && events.matches("data:").count() == 1,
                "{events}"
            );
        }
        assert!(
            timeout(Duration::from_millis(500), read_until(&mut watch, "data:"))
                .await
                .is_err()
        );

        let panicked = server.post(&format!("/groups/{group}/query"), "3").await;
        assert_eq!(
            (panicked.status, &panicked.json()["may_be_applied"]),
            (500, &json!(false))
        );
    }
}

/// One test has all cases, because they share the barrier.
#[tokio::test]
async fn a_waiting_call_outlasts_neither_its_key_nor_its_group_and_is_not_repeated_without_a_key() {
    let (server, _folder) = start(Duration::from_secs(6), HOUR).await;
    let meet = async || tokio::task::spawn_blocking(|| PAUSE.wait()).await.unwrap();
    let (call, pause) = ("POST /groups/notes/call", r#""Pause""#);
    let keyed = [JSON, "idempotency-key: 1"];
    let (late, _) = tokio::join!(server.send(call, &keyed, pause), meet());
    meet().await;
    assert_eq!(
        (late.status, &late.json()["may_be_applied"]),
        (503, &json!(true))
    );
    assert_eq!(late.head.matches("retry-after").count(), 1);

    let deletion = async {
        meet().await;
        server
            .begin("DELETE /admin/groups/notes", &[&as_operator()], b"")
            .await
    };
    let (lost, _deletion) = tokio::join!(server.send(call, &[JSON], pause), deletion);
    meet().await;
    assert_eq!(
        (lost.status, &lost.json()["may_be_applied"]),
        (404, &json!(true))
    );

    let (server, _folder) = start(HOUR, Duration::from_secs(3)).await;
    let (unknown, _) = tokio::join!(server.send(call, &[JSON], pause), meet());
    meet().await;
    let problem = unknown.json();
    assert_eq!(
        (unknown.status, &problem["kind"], &problem["may_be_applied"]),
        (424, &json!("outcome_unknown"), &json!(true))
    );
    assert!(!unknown.head.contains("retry-after"));
}

#[tokio::test]
async fn a_route_refuses_input_that_it_does_not_know() {
    let single = Single::start(|_, _| {}).await;
    for (line, body, status) in [
        ("DELETE /admin/groups/acme", r#"{"dry_run": true}"#, 400),
        ("DELETE /admin/groups/acme?dry_run=true", "", 400),
        (
            "POST /groups/acme/call?idempotency-key=1",
            r#"{"deposit": 5}"#,
            400,
        ),
        ("GET /admin/groups/acme?_=17", "", 200),
        ("DELETE /admin/groups/acme", "{ }\n", 200),
    ] {
        assert_eq!(
            single
                .send(line, &[JSON, &as_operator()], body)
                .await
                .status,
            status,
            "{line}"
        );
    }
}

#[tokio::test]
async fn the_document_has_the_types_of_each_service() {
    let (server, _folder) = start(HOUR, HOUR).await;
    let response = server.send("GET /openapi.json", &[], "").await;
    let document = response.json();
    let resolve = |reference: &str| {
        document
            .pointer(&reference[1..])
            .expect(reference)
            .to_string()
    };
    for rest in response.body.split(r#""$ref": ""#).skip(1) {
        resolve(rest.split('"').next().unwrap());
    }
    let types = |route: &str, place: &str| {
        let content = document["paths"][format!("/groups/{{name}}/{route}")]["post"]
            .pointer(place)
            .unwrap();
        let each = content["content"]["application/json"]["schema"]["anyOf"]
            .as_array()
            .unwrap();
        let text = |it: &Value| it["$ref"].as_str().map_or_else(|| it.to_string(), resolve);
        Vec::from_iter(each.iter().map(text))
    };
    for (route, place, words) in [
        ("call", "/requestBody", ["CommandDeposit", "CommandPause"]),
        ("call", "/responses/200", ["ReplyRefused", "null"]),
        ("query", "/requestBody", ["QuestionBalance", "integer"]),
        ("query", "/responses/200", ["AnswerFeed", "uniqueItems"]),
    ] {
        let types = types(route, place);
        assert!(
            types.iter().zip(words).all(|(it, word)| it.contains(word)),
            "{types:?}"
        );
    }
    assert!(resolve("#/components/schemas/CommandHold").contains("seconds"));
    assert!(!response.body.contains("expire") && !response.body.contains(r#""enum": []"#));
    assert!(resolve("#/components/schemas/Problem").contains("may_be_applied"));
}

#[tokio::test]
async fn a_client_releases_only_its_own_keys_and_sends_no_changed_command() {
    let (server, _folder) = start(HOUR, HOUR).await;
    let client = Client::builder([format!("http://{}", server.address)]);
    let client = client.timeout(Duration::from_secs(1)).build().unwrap();
    for name in ["notes", "first"] {
        let (group, set) = (client.group::<Notes>(name), |it| Command::Set(vec![it]));
        let changed = group.call(Command::Skip(1, 2)).await.unwrap_err();
        assert_eq!(changed.kind(), ErrorKind::Invalid);
        group.call_once("own", set(1)).await.unwrap();
        // The memory has room for 34 keys.
        for number in 0..100 {
            group.call(set(number)).await.unwrap();
        }
        let other = group.call_once("own", set(2)).await.unwrap_err();
        assert!(other.kind() == ErrorKind::Conflict && other.may_be_applied());
        let mut number = 0;
        let full = loop {
            number += 1;
            assert!(number < 100, "the group drops keys");
            if let Err(error) = group.call_once(&number.to_string(), set(3)).await {
                break error;
            }
        };
        assert!(full.to_string().contains("max_key_bytes") && !full.may_be_applied());
    }
}
