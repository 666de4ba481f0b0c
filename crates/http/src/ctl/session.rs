//! The requests of one command: which hosts get them, and what the operator sees meanwhile.

use std::io::{self, Write};
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::future::{Either, select};
use futures_util::stream::FuturesOrdered;
use futures_util::{StreamExt, TryStreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::{Method, Response};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::arguments::Options;
use super::terminal;
use crate::chunks;
use crate::client::connection::{Connector, Request, is_on_this_machine, read_all};
use crate::error::{Error, ErrorKind};
use crate::files::{failure, own_token_file, read_tokens};
use crate::protocol::{FAILED, JSON};

const PROGRESS_TIME: Duration = Duration::from_secs(2);
/// A host that does not even return its status within this time counts as unavailable.
const STATUS_TIME: Duration = Duration::from_secs(10);
/// A host answers a probe within 2 seconds.
const PROBE_TIME: Duration = Duration::from_secs(3);

/// How well a host can carry out a command for its cluster. The best condition comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Ready,
    /// It belongs to its cluster, but can be cut off. After the loss of a majority, no host is
    /// better.
    Member,
    /// It waits to join, was removed, or refuses the request.
    Outside,
    Silent,
}

/// A request to a route below `/admin`.
pub(super) struct Call {
    method: Method,
    path: String,
    body: Option<Value>,
    /// Whether the next host may get the call, if one host may have carried it out.
    can_repeat: bool,
    prefers_ready: bool,
}

impl Call {
    pub(super) fn new(method: Method, path: &str, body: Option<Value>) -> Self {
        Self {
            method,
            path: format!("/admin/{path}"),
            body,
            can_repeat: true,
            prefers_ready: true,
        }
    }

    pub(super) const fn once(mut self) -> Self {
        self.can_repeat = false;
        self
    }

    /// Lets the first member get the call, ready or not. The hosts that a recovery excludes may be
    /// the ready ones.
    pub(super) const fn for_recovery(mut self) -> Self {
        self.prefers_ready = false;
        self
    }

    pub(super) fn request(&self, is_json: bool) -> Request {
        let request = Request::new(self.method.clone(), &self.path);
        let request = request.header("accept", if is_json { JSON } else { "text/plain" });
        match &self.body {
            Some(body) => request.with(JSON, body.to_string().into()),
            None => request,
        }
    }
}

/// What a command prints.
pub(super) struct Reply {
    pub(super) body: String,
    pub(super) has_failed: bool,
}

impl Reply {
    async fn read(response: Response<Incoming>) -> Result<Self, Error> {
        let has_failed = response.headers().contains_key(FAILED);
        let body = String::from_utf8_lossy(&read_all(response).await?).into_owned();
        Ok(Self { body, has_failed })
    }

    fn value(&self) -> Result<Value, Error> {
        let wrong = |it| {
            Error::new(
                ErrorKind::Failed,
                format!("the answer is no JSON: {it}. Check --url"),
            )
        };
        serde_json::from_str(&self.body).map_err(wrong)
    }
}

/// Returns the token that the servers of this user have created. It is sent only to addresses of
/// this machine.
/// Without it, the refusal of the server names the remedy.
fn own_token(urls: &[String]) -> Option<String> {
    let file = own_token_file().filter(|_| urls.iter().all(|it| is_on_this_machine(it)))?;
    read_tokens(&file).ok()?.into_iter().next()
}

pub(super) struct Session {
    connector: Connector,
    options: Options,
}

impl Session {
    pub(super) fn new(options: Options) -> Result<Self, Error> {
        let token = match &options.token_file {
            Some(path) => Some(read_tokens(path)?.swap_remove(0)),
            None => std::env::var("ALMADIA_TOKEN")
                .ok()
                .or_else(|| own_token(&options.url)),
        };
        let connector = Connector::new(
            &options.url,
            token.as_deref(),
            options.authority.as_deref(),
            options.insecure,
        )?;
        Ok(Self { connector, options })
    }

    fn hosts(&self) -> usize {
        self.connector.urls.len()
    }

    /// Shows the effect of a destructive command, and asks.
    pub(super) fn confirm(&self, effect: &str) -> Result<(), Error> {
        terminal::remark(effect);
        if self.options.yes {
            Ok(())
        } else {
            terminal::ask()
        }
    }

    pub(super) fn reply(&self, value: &impl Serialize, text: impl ToString) -> Reply {
        Reply {
            body: if self.options.json {
                json!(value).to_string()
            } else {
                text.to_string()
            },
            has_failed: false,
        }
    }

    async fn ask(&self, at: usize, path: &str) -> Result<Value, Error> {
        let request = Call::new(Method::GET, path, None).request(true);
        let response = self.connector.send(at, request).await?;
        Reply::read(response).await?.value()
    }

    async fn condition(&self, at: usize, call: &Call) -> Condition {
        let mut condition = match timeout(PROBE_TIME, self.ask(at, "status")).await {
            Ok(Ok(status)) => match status["state"]["kind"].as_str() {
                Some("running" | "paused") => Condition::Member,
                Some(_) | None => Condition::Outside,
            },
            Ok(Err(error)) if error.kind() != ErrorKind::Unavailable => Condition::Outside,
            Ok(Err(_)) | Err(_) => Condition::Silent,
        };
        if condition == Condition::Member && call.prefers_ready {
            let probe = self.connector.send(at, Request::new(Method::GET, "/ready"));
            if let Ok(Ok(_)) = timeout(PROBE_TIME, probe).await {
                condition = Condition::Ready;
            }
        }
        condition
    }

    /// Removes and returns the first of the best hosts. One that is cut off would wait for ever, or
    /// answer with outdated data.
    async fn take_best(&self, hosts: &mut Vec<usize>, call: &Call) -> usize {
        let mut found = Vec::new();
        if hosts.len() > 1 {
            let probes = hosts.iter().map(|&at| self.condition(at, call));
            let mut probes = FuturesOrdered::from_iter(probes);
            while let Some(condition) = probes.next().await {
                found.push(condition);
                if condition == Condition::Ready {
                    break;
                }
            }
        }
        let best = (0..found.len()).min_by_key(|&it| found[it]).unwrap_or(0);
        for (&at, &condition) in hosts.iter().zip(&found).take(best) {
            let fault = match condition {
                Condition::Silent => "does not answer",
                Condition::Ready | Condition::Member | Condition::Outside => "is not ready",
            };
            let url = &self.connector.urls[at];
            terminal::remark(&format!("{url} {fault}. Trying the next host"));
        }
        hosts.remove(best)
    }

    /// Shows what a host waits for, until it no longer answers.
    async fn show_progress(&self, at: usize) -> Error {
        let (start, url) = (Instant::now(), &self.connector.urls[at]);
        loop {
            sleep(PROGRESS_TIME).await;
            let Ok(health) = timeout(STATUS_TIME, self.ask(at, "health")).await else {
                return Error::unavailable(format!("{url} does not answer")).maybe_applied(true);
            };
            let first = health.ok().map(|it| it["problems"][0].clone());
            let reason = first
                .as_ref()
                .and_then(Value::as_str)
                .map(|it| format!(": {it}"));
            terminal::remark(&format!(
                "waiting for {} s{}",
                start.elapsed().as_secs(),
                reason.unwrap_or_default()
            ));
        }
    }

    async fn send(&self, at: usize, request: Request) -> Result<Response<Incoming>, Error> {
        match select(
            pin!(self.connector.send(at, request)),
            pin!(self.show_progress(at)),
        )
        .await
        {
            Either::Left((response, _)) => response,
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Sends a request to one host after the other, until one is available. If none is, returns the
    /// error of the best one.
    pub(super) async fn first_response(
        &self,
        call: &Call,
        request: impl Fn() -> Result<Request, Error>,
    ) -> Result<Response<Incoming>, Error> {
        let (mut hosts, mut first) = (Vec::from_iter(0..self.hosts()), None::<Error>);
        loop {
            let at = self.take_best(&mut hosts, call).await;
            let error = match self.send(at, request()?).await {
                Ok(response) => return Ok(response),
                Err(error) if call.method == Method::GET => error.unapplied(),
                Err(error) => {
                    error.maybe_applied(first.as_ref().is_some_and(Error::may_be_applied))
                }
            };
            if error.kind() != ErrorKind::Unavailable || error.may_be_applied() && !call.can_repeat
            {
                return Err(error);
            }
            let best = first.unwrap_or_else(|| error.clone());
            let best = best.maybe_applied(error.may_be_applied());
            if hosts.is_empty() {
                if best != error {
                    terminal::remark(&error.to_string());
                }
                return Err(best);
            }
            terminal::remark(&format!("{error}. Trying the next host"));
            first = Some(best);
        }
    }

    pub(super) async fn on_any(&self, call: &Call) -> Result<Reply, Error> {
        Reply::read(
            self.first_response(call, || Ok(call.request(self.options.json)))
                .await?,
        )
        .await
    }

    /// Like [`on_any`](Self::on_any), with a large body from the file `source`. `write` can run
    /// once for each host.
    pub(super) async fn upload(
        &self,
        call: &Call,
        source: &Path,
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Clone + Send + 'static,
    ) -> Result<Reply, Error> {
        // An error of the file breaks the connection, which would look like a fault of the host.
        let unreadable = Arc::new(OnceLock::new());
        let check = || {
            unreadable
                .get()
                .map_or(Ok(()), |it| Err(failure(source, it)))
        };
        let request = || {
            check()?;
            let unreadable = Arc::clone(&unreadable);
            let chunks = chunks::of(write.clone())
                .inspect_err(move |error| drop(unreadable.set(error.to_string())));
            let mut request = call.request(self.options.json);
            request.body = StreamBody::new(chunks.map_ok(Frame::data)).boxed_unsync();
            Ok(request)
        };
        let response = self.first_response(call, request).await;
        check()?;
        Reply::read(response?).await
    }

    pub(super) async fn value(&self, call: &Call) -> Result<Value, Error> {
        Reply::read(self.first_response(call, || Ok(call.request(true))).await?)
            .await?
            .value()
    }

    /// Sends a call to all hosts. The JSON has a result or an error for each URL. It is an error
    /// only if all hosts fail.
    pub(super) async fn on_each(&self, call: &Call) -> Result<Reply, Error> {
        let (mut values, mut texts) = (serde_json::Map::new(), Vec::new());
        let (mut has_failed, mut errors) = (false, Vec::new());
        for (at, url) in self.connector.urls.iter().enumerate() {
            let replied =
                async { Reply::read(self.send(at, call.request(self.options.json)).await?).await };
            let (value, text) = match replied.await.map_err(Error::unapplied) {
                Ok(reply) => {
                    has_failed |= reply.has_failed;
                    (reply.value().unwrap_or_default(), reply.body)
                }
                Err(error) => {
                    errors.push(error.clone());
                    (json!({ "error": error }), format!("error: {error}\n"))
                }
            };
            values.insert(url.clone(), value);
            texts.push(if self.hosts() == 1 {
                text
            } else {
                format!("== {url}\n{text}")
            });
        }
        if errors.len() == self.hosts() {
            // A refusal names its cause, which probably applies to all hosts.
            let refusal = errors
                .iter()
                .position(|it| it.kind() != ErrorKind::Unavailable);
            return Err(errors.swap_remove(refusal.unwrap_or(0)));
        }
        Ok(Reply {
            has_failed: has_failed || !errors.is_empty(),
            ..self.reply(&values, texts.concat())
        })
    }
}
