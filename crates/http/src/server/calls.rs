//! The routes for callers: commands, questions and watches.

use std::convert::Infallible;
use std::future::ready;
use std::pin::pin;
use std::sync::{Arc, Once, Weak};
use std::time::{Duration, Instant};

use almadia_host::{Admin, Machine, Replicated};
use axum::body::Body;
use axum::extract::Query;
use axum::http::header::CONTENT_TYPE;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, Method};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use serde_json::json;
use tokio::sync::{Notify, Semaphore};

use super::access::Role;
use super::config::Limits;
use super::format::{Encoded, Format};
use super::routes::{Outcome, Route, group_name};
use super::services::{Answers, Group, Key, Services};
use crate::error::Error;
use crate::protocol::{AGE, HOST_ID, JSON, KEEP_ALIVE_SECONDS, KEY, LEADER};

const EVENTS: &str = "text/event-stream";

struct Calls {
    host_id: u64,
    services: Arc<Services>,
    limits: Limits,
    watches: Arc<Semaphore>,
    admin: Admin,
    /// Asks all watches to check their groups. The first watch starts the task that does this.
    doubts: Notify,
    doubter: Once,
}

/// A host that is cut off or sick learns of no change. Its watches have to end, so that their callers go to another host.
async fn doubt_while_behind(calls: Weak<Calls>, period: Duration) {
    loop {
        tokio::time::sleep(period).await;
        let Some(calls) = calls.upgrade() else {
            return;
        };
        // The permit of each watch shares the semaphore.
        let has_watches = Arc::strong_count(&calls.watches) > 1;
        if has_watches
            && (calls.admin.status().leader.is_none() || calls.admin.can_serve().await.is_err())
        {
            calls.doubts.notify_waiters();
        }
    }
}

pub(super) fn routes<M: Machine>(
    host: &Replicated<M>,
    services: Arc<Services>,
    limits: &Limits,
) -> Vec<Route> {
    let host_id = host.status().replica;
    let calls = Arc::new(Calls {
        host_id,
        services,
        limits: *limits,
        watches: Arc::new(Semaphore::new(limits.watches.min(Semaphore::MAX_PERMITS))),
        admin: host.admin().with_timeout(limits.timeout),
        doubts: Notify::new(),
        doubter: Once::new(),
    });
    let post = |path| (Method::POST, path, Role::Caller);
    let any = |text| json!({ "description": text, "nullable": true });
    let [call, query, watch, listen] = [(); 4].map(|()| Arc::clone(&calls));
    vec![
        Route::new(
            post("/groups/{name}/call"),
            ("call", "Applies a command, and returns its reply"),
            move |request, body| Arc::clone(&call).call(request, body),
        )
        .takes(JSON, any("The command"))
        .parameter(
            ("header", KEY, false),
            "string",
            "Only the first command with this key is applied",
        )
        .parameter(
            ("header", AGE, false),
            "integer",
            "In a repetition: the time since the first attempt",
        ),
        Route::new(
            post("/groups/{name}/query"),
            ("query", "Returns the answer to a question"),
            move |request, body| Arc::clone(&query).query(request, body),
        )
        .takes(JSON, any("The question")),
        Route::new(
            post("/groups/{name}/watch"),
            (
                "watch",
                "Sends the answer to a question whenever it changes",
            ),
            move |request, body| Arc::clone(&watch).watch(request, Some(body)),
        )
        .takes(JSON, any("The question"))
        .returns(EVENTS),
        Route::new(
            (Method::GET, "/groups/{name}/watch", Role::Caller),
            ("listen", "Like `watch`, for an EventSource"),
            move |request, _| Arc::clone(&listen).watch(request, None),
        )
        .parameter(
            ("query", "question", false),
            "string",
            "The question as JSON. Default: null",
        )
        .returns(EVENTS),
        Route::new(
            (Method::GET, HOST_ID, Role::Caller),
            (
                "id",
                "Returns the id under which `Almadia-Leader` names this host",
            ),
            move |_, _| ready(Ok(host_id.to_string().into_response())),
        )
        .returns("text/plain"),
    ]
}

fn key_in(headers: &HeaderMap) -> Result<Option<Key>, Error> {
    let first = headers.get(AGE).map(|age| {
        let age = age.to_str().ok().and_then(|it| it.parse().ok());
        let first = age.and_then(|it| Instant::now().checked_sub(Duration::from_millis(it)));
        first.ok_or_else(|| Error::invalid(format!("`{AGE}` must be a number of milliseconds")))
    });
    match (headers.get(KEY), first.transpose()?) {
        (Some(key), first) => Ok(Some(Key(Bytes::copy_from_slice(key.as_bytes()), first))),
        (None, Some(_)) => Err(Error::invalid(format!("a repetition needs `{KEY}`"))),
        (None, None) => Ok(None),
    }
}

fn question_in(request: &Parts) -> Result<Encoded, Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        question: Option<String>,
    }
    let given = Query::<Given>::try_from_uri(&request.uri);
    let given = given.map_err(|it| Error::invalid(it.body_text()))?.0;
    Ok(Encoded(
        Format::Json,
        given.question.map_or("null".into(), Bytes::from),
    ))
}

fn response(format: Format, body: Vec<u8>) -> Response {
    (
        [(
            CONTENT_TYPE,
            HeaderValue::from_static(format.content_type()),
        )],
        Body::from(body),
    )
        .into_response()
}

fn event(format: Format, answer: Result<Vec<u8>, Error>) -> Event {
    match (answer, format) {
        (Ok(answer), Format::Json) => Event::default().data(String::from_utf8_lossy(&answer)),
        (Ok(answer), Format::MessagePack) => Event::default().data(BASE64_STANDARD.encode(answer)),
        (Err(error), _) => Event::default()
            .event("problem")
            .data(error.unapplied().to_json()),
    }
}

impl Calls {
    async fn in_time<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        let late = |_| {
            let text = "the group has not answered in time. Try another host, or check `almadiactl health`";
            Error::unavailable(text).maybe_applied(true)
        };
        tokio::time::timeout(self.limits.timeout, work)
            .await
            .map_err(late)?
    }

    async fn call(self: Arc<Self>, mut request: Parts, body: Body) -> Outcome {
        let (name, key) = (group_name(&mut request).await?, &key_in(&request.headers)?);
        let command = &Encoded::read(&request.headers, body, &self.limits).await?;
        let call = self.services.with_group(&name, |it| async move {
            Ok((it.call(command, key.as_ref()).await?, it.last_leader()))
        });
        let (reply, leader) = self.in_time(call).await?;
        let mut response = response(command.0, reply);
        if let Some(leader) = leader.filter(|&it| it != self.host_id) {
            response.headers_mut().insert(LEADER, leader.into());
        }
        Ok(response)
    }

    async fn query(self: Arc<Self>, mut request: Parts, body: Body) -> Outcome {
        let name = group_name(&mut request).await?;
        let question = &Encoded::read(&request.headers, body, &self.limits).await?;
        let query = self
            .services
            .with_group(&name, |it| async move { it.query(question).await });
        let answer = self.in_time(query).await.map_err(Error::unapplied)?;
        Ok(response(question.0, answer))
    }

    async fn next_answer(
        &self,
        answers: &mut Answers,
        group: &dyn Group,
        question: &Encoded,
    ) -> Option<Result<Vec<u8>, Error>> {
        // A placed group can work while the first one has no leader.
        let failure = async {
            loop {
                self.doubts.notified().await;
                if let Err(error) = self.in_time(group.query(question)).await {
                    return error;
                }
            }
        };
        match select(answers.next(), pin!(failure)).await {
            Either::Left((answer, _)) => answer,
            Either::Right((error, _)) => Some(Err(error)),
        }
    }

    /// The response begins only with the first answer, so that an early error has its status. A later one is the last event.
    async fn watch(self: Arc<Self>, mut request: Parts, body: Option<Body>) -> Outcome {
        let full = |_| {
            Error::unavailable(
                "this host has too many watches. Use another host, or raise `limits.watches`",
            )
        };
        let permit = Arc::clone(&self.watches)
            .try_acquire_owned()
            .map_err(full)?;
        let name = group_name(&mut request).await?;
        let question = match body {
            Some(body) => Encoded::read(&request.headers, body, &self.limits).await?,
            None => question_in(&request)?,
        };
        let begin = self.services.with_group(&name, |group| async {
            let mut answers = group.watch(&question)?;
            Ok((answers.next().await.transpose()?, answers, group))
        });
        let (first, later, group) = self.in_time(begin).await.map_err(Error::unapplied)?;
        let doubter = || doubt_while_behind(Arc::downgrade(&self), self.limits.timeout);
        self.doubter.call_once(|| drop(tokio::spawn(doubter())));
        // The body can share a large buffer of its connection.
        let question = Encoded(question.0, Bytes::copy_from_slice(&question.1));
        let (format, answers) = (question.0, stream::iter(first.map(Ok)).chain(later).boxed());
        let running = Some((answers, (self, group, question, permit)));
        let events = stream::unfold(running, move |running| async move {
            let (mut answers, own) = running?;
            let answer = own.0.next_answer(&mut answers, &*own.1, &own.2).await?;
            let rest = answer.is_ok().then_some((answers, own));
            Some((Ok::<_, Infallible>(event(format, answer)), rest))
        });
        let keep_alive = KeepAlive::new().interval(Duration::from_secs(KEEP_ALIVE_SECONDS));
        Ok(Sse::new(events).keep_alive(keep_alive).into_response())
    }
}
