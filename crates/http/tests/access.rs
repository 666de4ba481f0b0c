//! Tokens, TLS, and pages of other sites.

use std::fs;

use almadia_http::{Access, Client, ErrorKind, ServerConfig};
use tempfile::TempDir;

use crate::single::{JSON, Single};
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

#[tokio::test]
async fn each_route_refuses_missing_and_wrong_tokens() {
    let single = Single::start(with_tokens).await;
    let bearer = |token: &str| format!("authorization: Bearer {token}");
    let document = single
        .send("GET /openapi.json", &[&bearer(CALLER)], "")
        .await
        .json();
    let mut lines = vec!["GET /openapi.json".to_owned()];
    for (path, methods) in document["paths"].as_object().unwrap() {
        let methods = methods.as_object().unwrap().keys();
        lines.extend(
            methods.map(|it| format!("{} {}", it.to_uppercase(), path.replace("{name}", "acme"))),
        );
    }
    assert!(lines.len() > 30, "{lines:?}");
    for line in lines {
        let mut wrong = vec![
            JSON.to_owned(),
            bearer(""),
            bearer(&CALLER[1..]),
            format!("authorization: {OPERATOR}"),
        ];
        match line.split_once(' ').unwrap().1 {
            "/live" | "/ready" | "/openapi.json" => {}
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
            .send("POST /admin/upgrade/finish", &[header], "")
            .await;
        assert_eq!(response.status, status, "{header}");
    }
    let link = ["sec-fetch-site: cross-site", "sec-fetch-dest: document"];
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
