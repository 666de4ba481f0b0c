//! The access of tenants and of monitors, the routes of the user, and credentials that change.

use std::fs;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use almadia_host::{PlacementError, Policy};
use almadia_http::axum::extract::ConnectInfo;
use almadia_http::axum::middleware::map_response;
use almadia_http::axum::response::Response;
use almadia_http::axum::{Router, routing};
use almadia_http::{Access, Attempt, Client, Error, Operation};

use crate::access::{CALLER, OPERATOR, with_tokens};
use crate::single::{JSON, Single, read_until, until};
use crate::wallet::{Command, Wallet};

const DEPOSIT: &str = r#"{"deposit": 5}"#;
const MONITOR: &str = "the-token-of-a-monitor";

pub(crate) fn bearer(token: &str) -> String {
    format!("authorization: Bearer {token}")
}

async fn status(single: &Single, token: &str, line: &str, body: &str) -> u16 {
    single
        .send(line, &[JSON, &bearer(token)], body)
        .await
        .status
}

#[tokio::test]
async fn a_function_decides_on_each_operation() {
    static IS_BLOCKED: AtomicBool = AtomicBool::new(false);
    let decide = async |it: Attempt| match it.token.as_deref() {
        Some("unsure") => Err(Error::from(PlacementError::TimedOut)),
        Some("reader") => Ok(matches!(it.operation, Operation::Query | Operation::Watch)
            && !IS_BLOCKED.load(Relaxed)),
        Some(OPERATOR) => Ok(true),
        token => Ok(it.is_caller || token == Some(&it.group)),
    };
    let single = Single::start_with(
        |it| {
            it.routes(Router::new().route("/own/{name}/{more}", routing::get(async || "own")))
                .creatable("wallet", Policy::replicas(1))
                .authorize(decide)
        },
        with_tokens,
    )
    .await;
    let (call, query) = ("POST /groups/ada/call", "POST /groups/ada/query");
    for (token, line, body, expected) in [
        ("bob", "PUT /groups/ada", "", 403),
        ("bob", call, DEPOSIT, 403),
        ("ada", call, DEPOSIT, 404),
        ("ada", "PUT /groups/ada?kind=hidden", "", 403),
        ("ada", "PUT /groups/ada", r#"{"replicas": 5}"#, 400),
        ("ada", "PUT /groups/ada", "", 200),
        ("ada", "PUT /groups/ada", "", 409),
        ("first", "PUT /groups/first", "", 409),
        ("ada", call, DEPOSIT, 200),
        ("ada", "POST /groups/acme/call", DEPOSIT, 403),
        ("ada", "GET /groups/acme/watch", "", 403),
        ("ada", "GET /own/ada/1", "", 200),
        ("ada", "GET /own/bob/ada", "", 403),
        ("ada", "DELETE /admin/groups/ada", "", 401),
        ("", call, DEPOSIT, 401),
        (OPERATOR, call, DEPOSIT, 401),
        (CALLER, call, DEPOSIT, 200),
        ("reader", call, DEPOSIT, 403),
        ("reader", query, r#""balance""#, 200),
        ("unsure", call, DEPOSIT, 503),
    ] {
        assert_eq!(
            status(&single, token, line, body).await,
            expected,
            "{token}: {line}"
        );
    }
    let line = "GET /groups/ada/watch?question=%22balance%22";
    let mut watch = single.begin(line, &[&bearer("reader")], b"").await;
    assert!(read_until(&mut watch, "}}").await.contains(r#""free":10"#));
    IS_BLOCKED.store(true, Relaxed);
    assert_eq!(status(&single, "ada", call, DEPOSIT).await, 200);
    let rest = read_until(&mut watch, "\0").await;
    assert!(
        rest.contains("forbidden") && !rest.contains("free"),
        "{rest}"
    );
}

#[test]
fn the_tenants_of_the_wallet_take_few_lines() {
    assert!(
        include_str!("../examples/wallet/tenants.rs")
            .lines()
            .count()
            <= 25
    );
}

#[tokio::test]
async fn own_routes_have_the_checks_the_limits_and_the_layers() {
    let own = Router::new()
        .route("/echo", routing::post(async |text: String| text))
        .route("/slow", routing::get(std::future::pending::<()>))
        .route("/panic", routing::get(async || assert_eq!(Some(1), None)));
    let peer = async |ConnectInfo(peer): ConnectInfo<SocketAddr>| peer.ip().to_string();
    let mark = async |mut response: Response| {
        response.headers_mut().insert("x-own", 1.into());
        response
    };
    let single = Single::start_with(
        |api| {
            let api = api
                .routes(own)
                .open_routes(Router::new().route("/peer", routing::get(peer)));
            api.wrap(move |it| it.layer(map_response(mark)))
        },
        |config, folder| {
            with_tokens(config, folder);
            (config.limits.body_bytes, config.limits.timeout) = (10, Duration::from_secs(2));
        },
    )
    .await;
    for (token, line, body, expected) in [
        (CALLER, "POST /echo", "ten bytes!", 200),
        (CALLER, "POST /echo", "eleven byte", 413),
        (OPERATOR, "POST /echo", "", 401),
        (CALLER, "GET /slow", "", 503),
        (CALLER, "GET /panic", "", 500),
        (CALLER, "GET /live", "", 200),
        (CALLER, "GET /nothing", "", 404),
    ] {
        let response = single.send(line, &[&bearer(token)], body).await;
        assert_eq!(response.status, expected, "{line}");
        assert!(response.head.contains("x-own: 1"), "{line}");
    }
    assert_eq!(single.send("GET /peer", &[], "").await.body, "127.0.0.1");
    let foreign = single.send("GET /peer", &["origin: http://example.org"], "");
    assert_eq!(foreign.await.status, 403);
}

#[tokio::test]
async fn a_monitor_can_only_look() {
    let single = Single::start(|config, folder| {
        with_tokens(config, folder);
        let file = config.monitor_tokens.insert(folder.path().join("monitors"));
        fs::write(file, format!("{MONITOR}  # Prometheus")).unwrap();
    })
    .await;
    let document = single
        .send("GET /openapi.json", &[&bearer(MONITOR)], "")
        .await
        .json();
    let mut open = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        for method in methods.as_object().unwrap().keys() {
            let line = format!(
                "{} {}",
                method.to_uppercase(),
                path.replace("{name}", "acme")
            );
            if status(&single, MONITOR, &line, "").await != 401 {
                open.push(line);
            }
        }
    }
    let reports =
        ["groups", "groups/acme", "health", "ready", "status"].map(|it| format!("admin/{it}"));
    let all = [""]
        .into_iter()
        .chain(reports.iter().map(|it| &**it))
        .chain(["caught-up", "live", "metrics", "ready"]);
    open.sort();
    assert_eq!(open, Vec::from_iter(all.map(|it| format!("GET /{it}"))));
    assert!(
        Access::tokens([CALLER], [OPERATOR])
            .unwrap()
            .monitors([OPERATOR])
            .is_err()
    );
    let access = Access::open().operators([OPERATOR]).unwrap();
    assert!(access.monitors([OPERATOR]).is_err());
}

#[tokio::test]
async fn tokens_change_without_a_restart() {
    const NEW: &str = "the-new-token-of-a-caller";
    let single = Single::start(with_tokens).await;
    let write = |name, text: &str| fs::write(single.folder.path().join(name), text).unwrap();
    let accepts = async |token| status(&single, token, "GET /id", "").await == 200;
    let line = "GET /groups/acme/watch?question=%22balance%22";
    let mut watch = single.begin(line, &[&bearer(CALLER)], b"").await;
    read_until(&mut watch, "}}").await;

    write("operators", "cut");
    write("callers", NEW);
    until("the new token", async || accepts(NEW).await).await;
    assert!(!accepts(CALLER).await);
    assert_eq!(status(&single, OPERATOR, "GET /metrics", "").await, 200);
    status(&single, NEW, "POST /groups/acme/call", DEPOSIT).await;
    assert!(!read_until(&mut watch, "\0").await.contains("free"));

    write("callers", "# none");
    until("the end of the last token", async || !accepts(NEW).await).await;
    assert!(!accepts("").await);
}

#[tokio::test]
async fn the_certificate_changes_without_a_restart() {
    let made =
        [(); 2].map(|()| rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap());
    let single = Single::start(|config, folder| {
        let [certificate, key] = ["certificate", "key"].map(|it| folder.path().join(it));
        fs::write(&certificate, made[0].cert.pem()).unwrap();
        fs::write(&key, made[0].signing_key.serialize_pem()).unwrap();
        (config.tls_certificate, config.tls_key) = (Some(certificate), Some(key));
    })
    .await;
    let path = |name| single.folder.path().join(name);
    let is_served = async |at: usize, seconds| {
        fs::write(path("authority"), made[at].cert.pem()).unwrap();
        let builder =
            Client::builder([format!("https://{}", single.address)]).authority(path("authority"));
        let client = builder
            .timeout(Duration::from_secs(seconds))
            .build()
            .unwrap();
        client
            .group::<Wallet>("acme")
            .call(Command::Deposit(1))
            .await
            .is_ok()
    };
    fs::write(path("certificate"), made[1].cert.pem()).unwrap();
    assert!(!is_served(1, 3).await && is_served(0, 60).await);
    fs::write(path("key"), made[1].signing_key.serialize_pem()).unwrap();
    assert!(is_served(1, 60).await);
}

#[tokio::test]
async fn an_own_route_invites_a_retry_only_if_it_is_safe() {
    let doubt = async || Error::from(PlacementError::TimedOut);
    let refusal = async || Error::from(PlacementError::NoMajority);
    let own = Router::new()
        .route("/doubt", routing::post(doubt).put(doubt))
        .route("/refusal", routing::post(refusal))
        .route("/slow", routing::post(std::future::pending::<()>))
        .route("/panic", routing::post(async || assert_eq!(Some(1), None)));
    let shorten = |config: &mut almadia_http::ServerConfig, _: &_| {
        config.limits.timeout = Duration::from_secs(1);
    };
    let single = Single::start_with(|api| api.routes(own), shorten).await;
    for (line, status, is_invited) in [
        ("POST /doubt", 424, false),
        ("POST /slow", 424, false),
        ("POST /panic", 424, false),
        ("PUT /doubt", 503, false),
        ("POST /refusal", 503, true),
    ] {
        let response = single.send(line, &[], "").await;
        let found = (response.status, response.head.contains("retry-after"));
        assert_eq!(found, (status, is_invited), "{line}");
    }
}

#[tokio::test]
async fn tenants_send_only_the_commands_that_the_program_has_chosen() {
    let extend =
        |api: almadia_http::Api<_>| api.kind::<Wallet>("hidden").authorize(async |_| Ok(true));
    let single = Single::start_with(extend, |_, _| {}).await;
    for group in ["secret", "first"] {
        for command in [r#""expire""#, DEPOSIT] {
            let refusal = single.post(&format!("/groups/{group}/call"), command).await;
            assert!(refusal.status == 403 && refusal.body.contains("kind_with"));
        }
        let query = format!("/groups/{group}/query");
        assert_eq!(
            single.post(&query, r#""balance""#).await.json()["balance"]["free"],
            0
        );
    }
    for (command, status) in [(r#""expire""#, 403), (DEPOSIT, 200)] {
        assert_eq!(
            single.post("/groups/acme/call", command).await.status,
            status
        );
    }
}

#[tokio::test]
async fn a_mistake_in_another_line_keeps_no_revoked_token() {
    const KEPT: &str = "another-token-of-a-caller";
    for mistake in ["short", OPERATOR] {
        let single = Single::start(with_tokens).await;
        let accepts = async |token| status(&single, token, "GET /id", "").await == 200;
        assert!(accepts(CALLER).await);
        let text = format!("{KEPT}\n# {CALLER}\n{mistake}");
        fs::write(single.folder.path().join("callers"), text).unwrap();
        until("the revocation", async || !accepts(CALLER).await).await;
        assert!(accepts(KEPT).await && !accepts(mistake).await);
    }
}
