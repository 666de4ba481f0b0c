//! The watches of callers, as server-sent events.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use almadia_host::Admin;
use axum::body::Body;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderName, Method};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::format::{Encoded, Format};
use super::gate::Gate;
use super::refusal::Refusal;
use super::routes::{Outcome, caught, query, until};
use super::services::{Answers, Group, Services};
use super::stopping::Phase;
use super::tenants::{Attempt, Operation};
use crate::error::Error;

pub(super) const EVENTS: &str = "text/event-stream";
/// A silent watch gets a comment after this time. Load balancers close a response after 30 or 60
/// seconds of silence.
const KEEP_ALIVE: Duration = Duration::from_secs(25);

pub(super) struct Watches {
    gate: Arc<Gate>,
    services: Arc<Services>,
    room: Arc<Semaphore>,
    admin: Admin,
    /// Asks all watches to check their groups. The first watch starts the task that does this.
    doubts: Notify,
    doubter: Once,
}

struct Running {
    all: Arc<Watches>,
    attempt: Attempt,
    group: Arc<dyn Group>,
    question: Encoded,
    answers: Answers,
    _permit: OwnedSemaphorePermit,
}

/// A host that is cut off or unhealthy learns of no change. Its watches have to end, so that their
/// callers go to another host.
async fn doubt_while_behind(watches: Weak<Watches>, period: Duration) {
    loop {
        tokio::time::sleep(period).await;
        let Some(all) = watches.upgrade() else {
            return;
        };
        // The permit of each watch shares the semaphore.
        let has_watches = Arc::strong_count(&all.room) > 1;
        if has_watches
            && (all.admin.status().leader.is_none() || all.admin.can_serve().await.is_err())
        {
            all.doubts.notify_waiters();
        }
    }
}

fn question_in(request: &Parts) -> Result<Body, Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        question: Option<String>,
    }
    let given: Given = query(request)?;
    Ok(given.question.map_or("null".into(), Body::from))
}

/// An EventSource connects again after the end of a stream, but never after another status
/// than 200.
pub(super) fn is_event_source(request: &Parts) -> bool {
    let headers = request.headers.get_all(ACCEPT).iter();
    let mut types = headers.flat_map(|it| it.to_str().unwrap_or_default().split([',', ';']));
    request.method == Method::GET && types.any(|it| it.trim().eq_ignore_ascii_case(EVENTS))
}

/// The second header lets nginx pass on each event at once.
pub(super) fn respond(events: Body) -> Response {
    let buffering = HeaderName::from_static("x-accel-buffering");
    ([(CONTENT_TYPE, EVENTS), (buffering, "no")], events).into_response()
}

/// Returns the last event of a watch. `retry` lets a browser connect again after a second.
pub(super) fn problem(error: Error) -> Bytes {
    format!(
        "event: problem\ndata: {}\nretry: 1000\n\n",
        error.unapplied().to_json()
    )
    .into()
}

impl Running {
    fn event(&self, mut answer: Vec<u8>) -> Result<Bytes, Error> {
        match self.question.format {
            // A raw value can contain line breaks.
            Format::Json => answer.retain(|it| !b"\r\n".contains(it)),
            Format::MessagePack => answer = BASE64_STANDARD.encode(answer).into(),
        }
        let event = [b"data: ", &answer[..], b"\n\n"].concat();
        self.all.gate.memory.for_result(event)
    }

    async fn next_event(&mut self) -> Result<Bytes, Error> {
        let (Watches { gate, doubts, .. }, group, question) =
            (&*self.all, &self.group, &self.question);
        // A placed group can work while the first one has no leader.
        let failure = async {
            loop {
                if let Either::Right(_) = select(
                    pin!(doubts.notified()),
                    pin!(gate.stop.reached(Phase::Closed)),
                )
                .await
                {
                    return Refusal::Stopping.error();
                }
                let deadline = Instant::now() + gate.limits.timeout;
                if let Err(error) = until(deadline, group.query(question)).await {
                    return error;
                }
            }
        };
        let answer = match select(pin!(failure), self.answers.next()).await {
            Either::Left((error, _)) => return Err(error),
            Either::Right((answer, _)) => {
                answer.unwrap_or_else(|| Err(Refusal::Stopping.error()))?
            }
        };
        let event = self.event(answer)?;
        // The token may have been withdrawn.
        self.all.gate.permit(&self.attempt).await.map(|()| event)
    }
}

impl Watches {
    pub(super) fn new(gate: &Arc<Gate>, services: &Arc<Services>, admin: &Admin) -> Arc<Self> {
        Arc::new(Self {
            gate: Arc::clone(gate),
            services: Arc::clone(services),
            room: Arc::new(Semaphore::new(
                gate.limits.watches.min(Semaphore::MAX_PERMITS),
            )),
            admin: admin.with_timeout(gate.limits.timeout),
            doubts: Notify::new(),
            doubter: Once::new(),
        })
    }

    /// The response begins only with the first answer, so that an early error has its status. A
    /// later one is the last event.
    pub(super) async fn watch(self: Arc<Self>, mut request: Parts, body: Option<Body>) -> Outcome {
        let (gate, time) = (&*self.gate, self.gate.limits.timeout);
        let attempt = gate.attempt(&mut request, Operation::Watch).await?;
        gate.permit(&attempt).await?;
        let permit = Arc::clone(&self.room).try_acquire_owned();
        let _permit = permit.map_err(|_| Refusal::Watches.error())?;
        let (format, body) = match body {
            Some(body) => (Format::of(&request.headers)?, body),
            None => (Format::Json, question_in(&request)?),
        };
        let question = Encoded::read(format, body, &gate.limits, Some(&gate.memory)).await?;
        let begin = self.services.with_group(&attempt.group, |group| async {
            let mut answers = group.watch(&question).await?;
            let first = async {
                answers
                    .next()
                    .await
                    .unwrap_or_else(|| Err(Refusal::Stopping.error()))
            };
            let first = group.turns().take(first).await?;
            Ok((first, answers, group))
        });
        let begun = until(Instant::now() + time, begin).await;
        let (first, answers, group) = begun.map_err(Error::unapplied)?;
        let doubter = || doubt_while_behind(Arc::downgrade(&self), time);
        self.doubter.call_once(|| drop(tokio::spawn(doubter())));
        let running = Running {
            all: self,
            attempt,
            group,
            question,
            answers,
            _permit,
        };
        let first = running.event(first)?;
        let later = stream::unfold(Some(running), |running| async {
            let mut running = running?;
            Some(match caught(running.next_event()).await {
                Ok(event) => (event, Some(running)),
                Err(error) => (problem(error), None),
            })
        });
        let events = stream::iter([first]).chain(later).boxed();
        let events = stream::unfold(events, |mut events| async {
            let event = timeout(KEEP_ALIVE, events.next()).await;
            let event = event.unwrap_or(Some(Bytes::from_static(b":\n\n")))?;
            Some((Ok::<_, Infallible>(event), events))
        });
        Ok(respond(Body::from_stream(events)))
    }
}
