//! Tokens, TLS, and pages of other sites.

use std::fs;

use almadia_http::{Access, Client, ErrorKind, Limits, ServerConfig};
use tempfile::TempDir;

use crate::single::{Address, JSON, Single, as_operator, at_home, until};
use crate::tenants::bearer;
use crate::wallet::{Command, Reply, Wallet};

pub(crate) const CALLER: &str = "the-token-of-a-caller";
pub(crate) const OPERATOR: &str = "the-token-of-an-operator";

/// One file is saved as Windows does it.
pub(crate) fn with_tokens(config: &mut ServerConfig, folder: &TempDir) {
    let [callers, operators] = ["callers", "operators"].map(|it| folder.path().join(it));
    let wide = format!("\u{feff}\r\nanother-token-of-a-caller\r\n{CALLER} \r\n");
    fs::write(
        &callers,
        Vec::from_iter(wide.encode_utf16().flat_map(u16::to_le_bytes)),
    )
    .unwrap();
    fs::write(&operators, OPERATOR).unwrap();
    (config.caller_tokens, config.operator_tokens) = (Some(callers), Some(operators));
}

/// Returns the method and the path of each route.
async fn routes(server: &Address, header: &str) -> Vec<String> {
    let document = server.send("GET /openapi.json", &[header], "").await.json();
    let mut lines = Vec::new();
    for (path, methods) in document["paths"].as_object().unwrap() {
        let methods = methods.as_object().unwrap().keys();
        lines.extend(
            methods.map(|it| format!("{} {}", it.to_uppercase(), path.replace("{name}", "acme"))),
        );
    }
    lines
}

async fn assert_that_operators_need_a_token(server: &Address) {
    let mut lines = routes(server, JSON).await;
    lines.retain(|it| it.contains(" /admin/") || it == "GET /" || it == "GET /metrics");
    assert!(lines.len() > 25, "{lines:?}");
    for line in lines {
        for header in [JSON, &bearer(""), &bearer(CALLER)] {
            let refusal = server.send(&line, &[header], "").await;
            assert_eq!(refusal.status, 401, "{line} with {header}");
            assert!(refusal.body.contains("~/.almadia-token"));
        }
    }
    let answer = server.post("/groups/acme/query", r#""balance""#).await;
    assert_eq!(answer.status, 200);
}

#[tokio::test]
async fn operators_need_a_token_on_a_server_without_settings() {
    let single = Single::start(|_, _| {}).await;
    assert_that_operators_need_a_token(&single).await;
    let page = single.send("GET /", &[&as_operator()], "").await;
    assert_eq!(page.status, 200);
}

#[tokio::test]
async fn operators_need_a_token_in_the_server_of_the_user() {
    let single = Single::open().await;
    for access in [Access::local(), Access::open()] {
        let access = access.operators([OPERATOR]).unwrap();
        let routes = single.api().router(access, Limits::default());
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = socket.local_addr().unwrap().to_string();
        tokio::spawn(axum::serve(socket, routes).into_future());
        assert_that_operators_need_a_token(&Address { address }).await;
    }
}

#[tokio::test]
async fn the_own_token_is_created_as_soon_as_its_folder_exists_and_again_after_its_deletion() {
    let file = |folder: &TempDir| folder.path().join("later/token");
    let single = Single::start(|config, folder| config.own_token_file = Some(file(folder))).await;
    assert_that_operators_need_a_token(&single).await;
    let file = file(&single.folder);
    let header = || bearer(fs::read_to_string(&file).unwrap_or_default().trim());
    let accepts = async |it: &str| single.send("GET /metrics", &[it], "").await.status == 200;
    fs::create_dir(file.parent().unwrap()).unwrap();
    until("the first token", async || accepts(&header()).await).await;
    let first = header();
    fs::remove_file(&file).unwrap();
    until("the second token", async || accepts(&header()).await).await;
    assert!(!accepts(&first).await);
}

#[tokio::test]
async fn the_function_for_tenants_never_sees_the_own_token() {
    let decide = async |it: almadia_http::Attempt| {
        Ok(it.token.is_none() && !it.headers.contains_key("authorization"))
    };
    let single = Single::start_with(|it| it.authorize(decide), |_, _| {}).await;
    for (header, status) in [(as_operator(), 200), (bearer(CALLER), 403)] {
        let headers = [JSON, &header];
        let answer = single.send("POST /groups/acme/query", &headers, r#""balance""#);
        assert_eq!(answer.await.status, status);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_tool_finds_the_token_only_for_its_user() {
    let single = Single::start(|_, _| {}).await;
    assert_eq!(single.send("GET /live", &[], "").await.status, 200);
    let mut tool = at_home(env!("CARGO_BIN_EXE_almadiactl"));
    tool.args(["status", "--url", &format!("http://{}", single.address)]);
    assert!(tool.output().unwrap().status.success());
    tool.envs(["HOME", "USERPROFILE"].map(|it| (it, single.folder.path())));
    let stranger = tool.output().unwrap();
    assert_eq!(stranger.status.code(), Some(3));
    assert!(String::from_utf8_lossy(&stranger.stderr).contains("--token-file"));
}

#[tokio::test]
async fn each_route_refuses_missing_and_wrong_tokens() {
    let single = Single::start(with_tokens).await;
    let mut lines = routes(&single, &bearer(CALLER)).await;
    lines.push("GET /openapi.json".to_owned());
    assert!(lines.len() > 30, "{lines:?}");
    for line in lines {
        let mut wrong = vec![
            JSON.to_owned(),
            bearer(""),
            bearer(&CALLER[1..]),
            format!("authorization: {OPERATOR}"),
        ];
        match line.split_once(' ').unwrap().1 {
            "/live" | "/ready" | "/caught-up" | "/openapi.json" => {}
            path if path == "/id" || path.starts_with("/groups/") => wrong.push(bearer(OPERATOR)),
            _ => wrong.push(bearer(CALLER)),
        }
        for header in wrong {
            assert_eq!(
                single.send(&line, &[&header], "").await.status,
                401,
                "{line} with {header}"
            );
        }
    }
    // This is "user:" and the token of the operator.
    let basic = "authorization: Basic dXNlcjp0aGUtdG9rZW4tb2YtYW4tb3BlcmF0b3I=";
    assert!(
        single
            .send("GET /", &[basic], "")
            .await
            .body
            .contains("createMap")
    );
    assert!(
        single
            .send("GET /metrics", &[&bearer(OPERATOR)], "")
            .await
            .body
            .contains("almadia_groups")
    );
    assert_eq!(
        single
            .send("GET /ready", &[&bearer(CALLER)], "")
            .await
            .status,
        200
    );
}

#[tokio::test]
async fn only_the_probes_can_be_open() {
    let single = Single::start(|config, folder| {
        with_tokens(config, folder);
        config.open_probes = true;
    })
    .await;
    for (line, status) in [
        ("GET /live", 200),
        ("GET /ready", 200),
        ("GET /openapi.json", 401),
    ] {
        assert_eq!(single.send(line, &[], "").await.status, status);
    }
}

#[tokio::test]
async fn pages_of_other_sites_make_no_calls() {
    let single = Single::start(|_, _| {}).await;
    let operator = as_operator();
    let own = format!("origin: http://{}", single.address);
    let cases = [
        ("origin: http://example.org", 403),
        ("origin: null", 403),
        ("sec-fetch-site: cross-site", 403),
        ("sec-fetch-site: same-site", 403),
        ("host: example.org", 403),
        ("sec-fetch-site: same-origin", 200),
        (&own, 200),
    ];
    for (header, status) in cases {
        let response = single
            .send("POST /admin/upgrade/finish", &[header, &operator], "")
            .await;
        assert_eq!(response.status, status, "{header}");
    }
    let link = [
        "sec-fetch-site: cross-site",
        "sec-fetch-dest: document",
        &operator,
    ];
    assert_eq!(single.send("GET /", &link, "").await.status, 200);
    assert_eq!(
        single.send("GET /admin/backup", &link, "").await.status,
        403
    );
}

#[tokio::test]
async fn a_public_address_needs_tls_and_tokens() {
    let single = Single::open().await;
    let mut config = ServerConfig::new("0.0.0.0:0");
    for _ in 0..2 {
        let refusal = single.api().serve(config.clone()).await.unwrap_err();
        assert!(refusal.to_string().contains("other machines can reach"));
        with_tokens(&mut config, &single.folder);
    }
    assert!(Access::tokens([CALLER], [CALLER]).is_err());
    assert!(Access::tokens(["short"], [OPERATOR]).is_err());
}

#[tokio::test]
async fn an_authority_of_clients_needs_a_certificate_of_the_server() {
    let single = Single::open().await;
    let mut config = ServerConfig::new(&single.address);
    config.tls_client_ca = Some(single.folder.path().join("ca"));
    let refusal = single
        .api()
        .serve_until(config, async {})
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains("set both `tls_certificate`"));
}

#[tokio::test]
async fn an_own_protocol_has_any_path_and_time_but_refuses_other_sites() {
    let limit = std::time::Duration::from_secs(1);
    let slow = move |_, _| async move {
        tokio::time::sleep(2 * limit).await;
        axum::response::Response::new("own".into())
    };
    let extend = |it: almadia_http::Api<_>| it.own_protocol(slow, |_| None);
    let single = Single::start_with(extend, |config, _| config.limits.timeout = limit).await;
    let answer = single.send("GET /ready", &["host: a"], "").await;
    assert_eq!((answer.status, &*answer.body), (200, "own"));
    let page = single.send("GET /ready", &["host: a", "origin: http://a"], "");
    assert_eq!(page.await.status, 403);
    let without_tls = single.send("GET /ready", &["host: a", "accept-language: "], "");
    assert_eq!(without_tls.await.status, 403);
    let node = ["host: a", "accept-language: *", "sec-fetch-mode: cors"];
    assert_eq!(single.send("GET /ready", &node, "").await.status, 200);

    let mut silent = tokio::net::TcpStream::connect(&single.address)
        .await
        .unwrap();
    tokio::time::sleep(2 * limit).await;
    let request = b"GET / HTTP/1.1\r\nhost: a\r\n\r\n";
    tokio::io::AsyncWriteExt::write_all(&mut silent, request)
        .await
        .unwrap();
    let mut status = [0; 12];
    tokio::io::AsyncReadExt::read_exact(&mut silent, &mut status)
        .await
        .unwrap();
    assert_eq!(&status, b"HTTP/1.1 200");

    let post = single.send("POST /rpc", &node[..2], "");
    assert_eq!(post.await.status, 200);

    let local = almadia_http::Access::local().operators([OPERATOR]).unwrap();
    let tokens = almadia_http::Access::tokens([CALLER], [OPERATOR]).unwrap();
    for (access, host, token, status) in [
        (&local, "localhost", "", 200),
        (&local, "a", "", 403),
        (&tokens, "a", CALLER, 200),
        (&tokens, "a", "", 401),
    ] {
        let mut router = extend(single.api()).router(access.clone(), Default::default());
        let request = axum::http::Request::get("/any").header("host", host);
        let request = request.header("authorization", format!("Bearer {token}"));
        let request = request.body(axum::body::Body::empty()).unwrap();
        let response = tower_service::Service::call(&mut router, request).await;
        assert_eq!(response.unwrap().status(), status);
    }
}

#[tokio::test]
#[should_panic(expected = "runs neither `authorize` nor `wrap`")]
async fn an_own_protocol_skips_no_layer_silently() {
    let answer = |_, _| async { axum::response::Response::new("own".into()) };
    let api = Single::open().await.api().wrap(|it| it);
    let access = almadia_http::Access::tokens([CALLER], [OPERATOR]).unwrap();
    drop(
        api.own_protocol(answer, |_| None)
            .router(access, Default::default()),
    );
}

#[tokio::test]
async fn the_client_checks_the_certificate() {
    let single = Single::start(|config, folder| {
        with_tokens(config, folder);
        for name in ["other", "own"] {
            let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
            fs::write(
                folder.path().join(name),
                made.cert.pem().replace('\n', "\r\n"),
            )
            .unwrap();
            fs::write(folder.path().join("key"), made.signing_key.serialize_pem()).unwrap();
        }
        config.tls_certificate = Some(folder.path().join("own"));
        config.tls_key = Some(folder.path().join("key"));
    })
    .await;
    let call = async |authority: &str, token: &str, seconds| {
        let builder = Client::builder([format!("https://{}", single.address)]).token(token);
        let builder = builder.timeout(std::time::Duration::from_secs(seconds));
        let client = builder
            .authority(single.folder.path().join(authority))
            .build()
            .unwrap();
        client
            .group::<Wallet>("acme")
            .call(Command::Deposit(1))
            .await
            .map_err(|it| it.kind())
    };
    assert_eq!(call("other", CALLER, 1).await, Err(ErrorKind::Unavailable));
    assert_eq!(
        call("own", OPERATOR, 30).await,
        Err(ErrorKind::Unauthorized)
    );
    assert_eq!(call("own", CALLER, 30).await, Ok(Reply::Free(1)));
}

#[test]
fn a_client_sends_no_token_to_another_machine_without_encryption() {
    // Building a client sends nothing.
    let builder = |url: &str| Client::builder(["http://127.0.0.1:1", url]);
    for url in [
        "http://wallet.invalid",
        "HTTP://localhost.invalid:1",
        "http://localhost@wallet.invalid",
    ] {
        let refusal = builder(url).token(CALLER).build().unwrap_err();
        assert!(refusal.to_string().contains("`insecure`"), "{url}");
        assert!(builder(url).token(CALLER).insecure().build().is_ok());
        assert!(builder(url).build().is_ok());
    }
    for url in [
        "http://LOCALHOST:1",
        "http://[::1]:1",
        "http://127.0.0.2:1/api",
    ] {
        assert!(builder(url).token(CALLER).build().is_ok(), "{url}");
    }
}

/// The resolver of Linux takes `127.1` for this machine. For the tool, it is a name like any other.
#[tokio::test(flavor = "multi_thread")]
#[cfg(target_os = "linux")]
async fn the_tool_sends_a_token_to_another_machine_only_if_it_is_told_to() {
    let single = Single::open().await;
    let access = Access::open().operators([OPERATOR]).unwrap();
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://127.1:{}", socket.local_addr().unwrap().port());
    tokio::spawn(axum::serve(socket, single.api().router(access, Limits::default())).into_future());
    fs::write(single.folder.path().join(".almadia-token"), OPERATOR).unwrap();
    for (options, code) in [
        ("", 3),
        ("--insecure", 3),
        ("--token-file .almadia-token", 2),
        ("--token-file .almadia-token --insecure", 0),
    ] {
        let mut tool = at_home(env!("CARGO_BIN_EXE_almadiactl"));
        tool.args(["status", "--url", &url])
            .args(options.split_whitespace());
        tool.current_dir(&single.folder)
            .env("HOME", single.folder.path());
        assert_eq!(
            tool.output().unwrap().status.code(),
            Some(code),
            "{options}"
        );
    }
}
