//! The settings, the HTTP routes, and the start and the end of a process.

use std::process::{self, id};
use std::{env, fs, time::Duration};

use almadia_host::{CallError, Config, Host, ServiceHandle};
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Json, Router};
#[cfg(unix)]
use tokio::signal::unix::{SignalKind, signal};

use crate::queue::{Command, Queue, Reply};

pub(crate) type Error = Box<dyn std::error::Error>;
type Handle = State<ServiceHandle<Queue>>;
type Answer<T> = Result<T, (StatusCode, String)>;

#[derive(serde::Deserialize)]
struct Settings {
    http: String,
    host: Config,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<(), Error> {
    match env::args().nth(1).as_deref() {
        Some("--local") => run_three(),
        Some(path) => run(path).await.map_err(|it| format!("{path}: {it}").into()),
        None => Err("pass a file with settings, or --local".into()),
    }
}

async fn run(path: &str) -> Result<(), Error> {
    let Settings { http, host } = toml::from_str(&fs::read_to_string(path)?)?;
    #[cfg(unix)]
    let mut terminate = signal(SignalKind::terminate())?;
    #[cfg(windows)]
    let mut terminate = tokio::signal::windows::ctrl_break()?;
    let queue = Host::from_config(host).serve(Queue::default())?;
    let routes = Router::new()
        .route("/", post(call))
        .route("/ready", get(ready))
        .route("/status", get(async |queue: Handle| Json(queue.status())))
        .with_state(queue.with_timeout(Duration::from_secs(20)));
    let listener = tokio::net::TcpListener::bind(&http).await?;
    println!("{path}: process {}, http://{http}", id());
    let stop = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            state = queue.stopped() => eprintln!("{state}"),
        }
        // This passes on the leadership, and ends the calls that wait.
        queue.shutdown().await;
    };
    Ok(axum::serve(listener, routes)
        .with_graceful_shutdown(stop)
        .await?)
}

async fn call(queue: Handle, headers: HeaderMap, command: Json<Command>) -> Answer<Json<Reply>> {
    if matches!(command.0, Command::Take { .. }) {
        // Long polling. The command follows in any case, because it may repeat an earlier one.
        let has_job = queue.wait_until(|queue| queue.free.first().copied());
        has_job.await.ok();
    }
    let reply = match headers.get("idempotency-key") {
        Some(key) => queue.call_once(key, command.0).await,
        None => queue.call(command.0).await,
    };
    reply
        .map(Json)
        .map_err(|error| match error == CallError::Key {
            true => (StatusCode::BAD_REQUEST, format!("{error}\n")),
            false => unavailable(error),
        })
}

async fn ready(queue: Handle) -> Answer<()> {
    let queue = queue.with_timeout(Duration::from_secs(1));
    queue.ready().await.map_err(|_| unavailable(queue.status()))
}

fn unavailable(reason: impl std::fmt::Display) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))
}

/// Writes the settings of three hosts, and runs a process for each. `PORT` changes the ports.
fn run_three() -> Result<(), Error> {
    let port: u32 = env::var("PORT").map_or(Ok(7000), |it| it.parse())?;
    let cluster = [1, 2, 3].map(|it| format!("127.0.0.1:{}", port + it));
    let mut processes = Vec::new();
    fs::create_dir_all("data")?;
    for (number, listen) in (1..).zip(&cluster) {
        let (path, http) = (format!("data/{number}.toml"), port + 1000 + number);
        let http = format!("http = '127.0.0.1:{http}'\n\n[host]\nname = '{number}'");
        let host = format!("directory = 'data/{number}'\nlisten = '{listen}'");
        fs::write(&path, format!("{http}\n{host}\ncluster = {cluster:?}\n"))?;
        let mut command = process::Command::new(env::current_exe()?);
        processes.push(command.arg(path).spawn()?);
    }
    processes
        .iter_mut()
        .try_for_each(|it| it.wait().map(drop))?;
    Ok(())
}
