//! `almadia-harness play`: serves a web page that shows a cluster of real nodes in slow motion.
//!
//! Owns the command-line arguments and the web server. The server listens only on the loopback
//! address, so other machines cannot reach it.

mod history;
mod scenario;
mod view;
mod world;

use std::cell::RefCell;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::ExitCode;
use std::rc::Rc;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::task::{LocalSet, spawn_local};

use self::history::History;
use self::scenario::Action;
use self::view::View;
use super::NOTHING_DONE;

const PAGE: &str = include_str!("../play/page.html");
const STYLES: [&str; 2] = [
    include_str!("../timeline/page.css"),
    include_str!("../play/page.css"),
];
const SCRIPTS: [&str; 2] = [
    include_str!("../timeline/common.js"),
    include_str!("../play/page.js"),
];
/// The maximum size of a request body, in bytes.
const MAX_BYTES: usize = 4096;

/// Serves a web page that shows five Raft nodes in slow motion.
///
/// On the page, you can propose values, stop nodes, cut them off from the network, and go back in
/// time.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The TCP port of the page. If it is 0, the operating system chooses a free port.
    #[arg(long, default_value_t = 7090)]
    port: u16,
}

pub(crate) fn run(arguments: &Arguments) -> ExitCode {
    let Err(error) = serve(arguments.port);
    eprintln!("error: the page cannot be served: {error}; try another `--port`");
    ExitCode::from(NOTHING_DONE)
}

/// The body of a request from the page. The response contains the state of the cluster at `time`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ViewRequest {
    /// The simulated time to show.
    time: u32,
    /// The index of the scenario to start. `None` continues the current scenario.
    #[serde(default)]
    scenario: Option<usize>,
    /// The action that the user requests, if there is one. It is carried out at the simulated time
    /// `time`, so the response already shows its effect.
    #[serde(default)]
    action: Option<Action>,
}

fn serve(port: u16) -> io::Result<Infallible> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    LocalSet::new().block_on(&runtime, async {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        let address = listener.local_addr()?;
        println!("open http://{address}/ in a browser; press Ctrl-C to stop this program");
        let history = Rc::new(RefCell::new(History::new(0)));
        loop {
            let (stream, _) = listener.accept().await?;
            let history = Rc::clone(&history);
            let service = service_fn(move |request| {
                let history = Rc::clone(&history);
                async move { Ok::<_, Infallible>(answer(address, &history, request).await) }
            });
            let connection = http1::Builder::new().serve_connection(TokioIo::new(stream), service);
            // If the connection fails, the browser connects again.
            spawn_local(async move { drop(connection.await) });
        }
    })
}

type Answer = Response<Full<Bytes>>;

fn respond(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = status;
    let kind = HeaderValue::from_static(kind);
    answer.headers_mut().insert(CONTENT_TYPE, kind);
    answer
}

async fn answer(
    address: SocketAddr,
    history: &RefCell<History>,
    request: Request<Incoming>,
) -> Answer {
    // Reject requests that other web sites send through the user's browser. The check includes the
    // header `Host`, because such a site can use a host name that resolves to this machine.
    let header = |name| request.headers().get(name).and_then(|it| it.to_str().ok());
    let own = [address.to_string(), format!("localhost:{}", address.port())];
    let is_own = |host: &str| own.iter().any(|own| host == own);
    let origin = header(ORIGIN).map(|it| it.strip_prefix("http://").unwrap_or(it));
    if !header(HOST).is_some_and(is_own) || !origin.is_none_or(is_own) {
        let text = format!("open http://{address}/\n");
        return respond(StatusCode::FORBIDDEN, "text/plain", text);
    }
    match (request.uri().path(), request.method()) {
        ("/", &Method::GET) => {
            let page = PAGE
                .replace("{{style}}", &STYLES.join("\n"))
                .replace("{{script}}", &SCRIPTS.join("\n"));
            respond(StatusCode::OK, "text/html; charset=utf-8", page)
        }
        ("/view", &Method::POST) => {
            let body = Limited::new(request.into_body(), MAX_BYTES).collect().await;
            let body = body.map(|it| it.to_bytes()).unwrap_or_default();
            match serde_json::from_slice(&body) {
                Ok(view_request) => show(&mut history.borrow_mut(), view_request),
                Err(error) => respond(StatusCode::BAD_REQUEST, "text/plain", error.to_string()),
            }
        }
        _ => respond(
            StatusCode::NOT_FOUND,
            "text/plain",
            "there is no page at this path; open /\n",
        ),
    }
}

fn show(history: &mut History, view_request: ViewRequest) -> Answer {
    if let Some(scenario) = view_request.scenario {
        *history = History::new(scenario);
    }
    if let Some(action) = view_request.action {
        history.act(view_request.time, action);
    }
    let scenario = history.scenario;
    let view = View::new(scenario, history.at(view_request.time));
    match serde_json::to_vec(&view) {
        Ok(view) => respond(StatusCode::OK, "application/json", view),
        Err(error) => respond(
            StatusCode::INTERNAL_SERVER_ERROR,
            "text/plain",
            error.to_string(),
        ),
    }
}
