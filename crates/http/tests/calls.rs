//! Commands, questions and watches, in JSON and with the Rust client.

use std::time::Duration;

use almadia_host::{Policy, Served};
use almadia_http::{Api, Client, ErrorKind, ServerConfig};
use serde_json::json;

use crate::single::{JSON, Single, read_until};
use crate::wallet::{Answer, Command, Question, Reply, Wallet};

const DEPOSIT: &str = r#"{"deposit": 5}"#;

const fn balance(free: u64, held: u64) -> Answer {
    Answer::Balance {
        free,
        held,
        on_its_way: 0,
    }
}

#[tokio::test]
async fn transfers_that_cannot_arrive_block_no_later_one() {
    let single = Single::start(|_, _| ()).await;
    let placement = single.host.placement();
    let runner = placement.effects::<almadia_host::Served<Wallet>>("wallet");
    tokio::spawn(runner.run(move |work| crate::wallet::deliver(placement.clone(), work)));
    single
        .post("/groups/acme/call", r#"{"deposit": 301}"#)
        .await;
    for to in ["missing"; 300].into_iter().chain(["acme"]) {
        let transfer = format!(r#"{{"transfer": {{"to": "{to}", "amount": 1}}}}"#);
        assert_eq!(
            single.post("/groups/acme/call", &transfer).await.status,
            200
        );
    }
    let mut watch = single
        .begin("POST /groups/acme/watch", &[JSON], br#""balance""#)
        .await;
    let arrived = r#""free":1,"held":0,"on_its_way":300"#;
    assert!(read_until(&mut watch, arrived).await.contains(arrived));
}

#[tokio::test]
async fn json_reaches_placed_and_other_services() {
    let single = Single::start(|_, _| {}).await;
    for group in ["acme", "first"] {
        let (call, keyed) = (
            format!("POST /groups/{group}/call"),
            [JSON, "idempotency-key: 17"],
        );
        for _ in 0..2 {
            assert_eq!(
                single.send(&call, &keyed, DEPOSIT).await.json(),
                json!({ "free": 5 })
            );
        }
        let repeated = |age| [JSON, "idempotency-key: 17", age];
        let soon = single
            .send(&call, &repeated("almadia-repeats-after-ms: 1000"), DEPOSIT)
            .await;
        assert_eq!(soon.json(), json!({ "free": 5 }));
        let late = single
            .send(
                &call,
                &repeated("almadia-repeats-after-ms: 300000"),
                DEPOSIT,
            )
            .await;
        assert_eq!(
            (late.status, &late.json()["may_be_applied"]),
            (410, &json!(true))
        );
        let answer = single
            .post(&format!("/groups/{group}/query"), r#""balance""#)
            .await;
        assert_eq!(answer.json()["balance"]["free"], 5);
    }
}

#[tokio::test]
async fn errors_are_problems_and_apply_nothing() {
    let single = Single::start(|_, _| {}).await;
    let call = "POST /groups/acme/call";
    let cases = [
        (
            call,
            JSON,
            r#"{"transfer": {"to": "b", "amount": 1, "memo": 2}}"#,
            400,
            "unknown field",
        ),
        (call, JSON, r#"{"steal": 5}"#, 400, "unknown variant"),
        (call, JSON, r#""expire""#, 403, "may not send"),
        (
            call,
            "content-type: text/plain",
            DEPOSIT,
            415,
            "Content-Type",
        ),
        ("POST /groups/secret/call", JSON, DEPOSIT, 404, "no group"),
        (
            "POST /groups/%0d%0ax:y/call",
            JSON,
            DEPOSIT,
            404,
            r#""\r\nx:y""#,
        ),
        ("POST /groups/%ff/call", JSON, DEPOSIT, 400, "UTF-8"),
        ("GET /groups/acme/call", JSON, "", 405, "method"),
        ("GET /nothing", JSON, "", 404, "route"),
    ];
    for (line, header, body, status, detail) in cases {
        let response = single.send(line, &[header], body).await;
        let problem = response.json();
        assert!(
            response
                .head
                .contains("content-type: application/problem+json")
        );
        assert_eq!(
            (response.status, &problem["status"]),
            (status, &json!(status)),
            "{problem}"
        );
        assert!(
            problem["detail"].as_str().unwrap().contains(detail),
            "{problem}"
        );
        assert_eq!(problem["may_be_applied"], false);
    }
    let feed = single
        .post("/groups/acme/query", r#"{"feed": {"after": 0}}"#)
        .await;
    assert_eq!(feed.json(), json!({ "feed": [] }));
}

#[tokio::test]
async fn events_follow_the_answer_until_the_group_is_deleted() {
    let single = Single::start(|_, _| {}).await;
    let mut events = single
        .begin("GET /groups/acme/watch?question=%22balance%22", &[], b"")
        .await;
    assert!(
        read_until(&mut events, r#"data: {"balance":{"free":0"#)
            .await
            .contains("text/event-stream")
    );
    single.post("/groups/acme/call", DEPOSIT).await;
    assert!(read_until(&mut events, "}}").await.contains(r#""free":5"#));

    let placement = single.host.placement();
    placement.delete("acme").await.unwrap();
    assert!(
        read_until(&mut events, "\0")
            .await
            .contains("event: problem")
    );
    placement
        .create::<Served<Wallet>>("wallet", "acme", Policy::replicas(1))
        .await
        .unwrap();
    assert_eq!(
        single.post("/groups/acme/call", DEPOSIT).await.json(),
        json!({ "free": 5 })
    );
}

#[tokio::test]
async fn the_client_calls_asks_and_watches() {
    let single = Single::start(|_, _| {}).await;
    let name = "../a b/ü?#%";
    single
        .host
        .placement()
        .create::<Served<Wallet>>("wallet", name, Policy::replicas(1))
        .await
        .unwrap();
    let client = Client::new([format!("HTTP://{}/", single.address)]).unwrap();
    for group in [name, "first"].map(|it| client.group::<Wallet>(it)) {
        let mut watch = group.watch(Question::Balance);
        assert_eq!(watch.next().await, Ok(balance(0, 0)));
        assert_eq!(group.call(Command::Deposit(9)).await, Ok(Reply::Free(9)));
        assert_eq!(watch.next().await, Ok(balance(9, 0)));
        group.call(Command::Deposit(0)).await.unwrap();
        assert!(
            tokio::time::timeout(Duration::from_millis(200), watch.next())
                .await
                .is_err()
        );

        let hold = Command::Hold {
            name: "h".to_owned(),
            amount: 4,
            seconds: 3,
        };
        assert_eq!(group.call(hold).await, Ok(Reply::Free(5)));
        assert_eq!(watch.next().await, Ok(balance(5, 4)));
        assert_eq!(watch.next().await, Ok(balance(9, 0)));
        assert_eq!(group.query(Question::Balance).await, Ok(balance(9, 0)));
    }
    let refused = client
        .group::<Wallet>(name)
        .call(Command::Expire)
        .await
        .unwrap_err();
    assert_eq!(
        (refused.kind(), refused.may_be_applied()),
        (ErrorKind::Forbidden, false)
    );
}

#[tokio::test]
async fn a_kind_that_the_host_lacks_is_reported_at_the_start() {
    let single = Single::open().await;
    let served = Api::new(&single.host)
        .kind::<Wallet>("wallets")
        .serve(ServerConfig::new("127.0.0.1:0"));
    assert!(
        served
            .await
            .unwrap_err()
            .to_string()
            .contains("\"wallets\"")
    );
}

#[tokio::test]
async fn input_beyond_a_limit_is_refused_without_waiting_for_it() {
    let single = Single::start(|config, _| {
        (config.limits.body_bytes, config.limits.watches) = (1000, 1);
        (config.limits.connections, config.limits.timeout) = (3, Duration::from_secs(3600));
    })
    .await;
    let call = "POST /groups/acme/call";
    assert_eq!(
        single
            .send(call, &[JSON, "content-length: 1001"], "")
            .await
            .status,
        413
    );
    let endless = format!("400\r\n{}\r\n", " ".repeat(1024));
    assert_eq!(
        single
            .send(call, &[JSON, "transfer-encoding: chunked"], &endless)
            .await
            .status,
        413
    );
    assert_eq!(
        single.send(call, &[JSON], &"[".repeat(1000)).await.status,
        400
    );
    assert_eq!(
        single
            .send(
                call,
                &[JSON, &format!("idempotency-key: {}", "k".repeat(1025))],
                DEPOSIT
            )
            .await
            .status,
        400
    );

    let watch = "GET /groups/acme/watch?question=%22balance%22";
    let mut first = single.begin(watch, &[], b"").await;
    read_until(&mut first, "data:").await;
    assert!(
        single
            .send(watch, &[], "")
            .await
            .body
            .contains("too many watches")
    );
    let mut idle = Vec::new();
    for _ in 0..3 {
        idle.push(
            tokio::net::TcpStream::connect(&single.address)
                .await
                .unwrap(),
        );
    }
    assert!(
        read_until(&mut idle[2], "\0")
            .await
            .contains("too many connections")
    );

    drop((first, idle));
    let freed = async {
        while !read_until(&mut single.begin(watch, &[], b"").await, "data:")
            .await
            .contains("data:")
        {}
    };
    tokio::time::timeout(Duration::from_secs(60), freed)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_request_that_does_not_arrive_is_ended() {
    let single =
        Single::start(|config, _| config.limits.timeout = Duration::from_millis(500)).await;
    assert_eq!(
        single
            .send("POST /groups/acme/call", &[JSON, "content-length: 9"], "{")
            .await
            .status,
        408
    );
    let mut silent = tokio::net::TcpStream::connect(&single.address)
        .await
        .unwrap();
    assert_eq!(read_until(&mut silent, "\0").await, "");
}
