//! The watches and the subscriptions of callers, as server-sent events.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, Once, Weak};
use std::time::Duration;

use almadia_host::{Admin, Cursor};
use axum::body::Body;
use axum::http::header::{ACCEPT, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderName, Method};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::future::{Either, select};
use futures_util::{StreamExt, stream};
use serde::Deserialize;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

use super::channels::Topics;
use super::events::{Messages, next_in};
use super::format::{Encoded, Format};
use super::gate::Gate;
use super::refusal::Refusal;
use super::routes::{Outcome, caught, query, until};
use super::services::{Group, Services};
use super::stopping::Phase;
use super::tenants::{Attempt, Operation};
use crate::error::Error;

pub(super) const EVENTS: &str = "text/event-stream";
pub(super) const LAST_EVENT: &str = "last-event-id";
/// A silent watch gets a comment after this time. Load balancers close a response after 30 or 60
/// seconds of silence.
const KEEP_ALIVE: Duration = Duration::from_secs(25);

pub(super) struct Watches {
    gate: Arc<Gate>,
    services: Arc<Services>,
    topics: Topics,
    room: Arc<Semaphore>,
    admin: Admin,
    /// Asks all watches to check their groups. The first watch starts the task that does this.
    doubts: Notify,
    doubter: Once,
}

/// What a caller follows.
#[derive(Clone, Copy)]
pub(super) enum Subject {
    Answer,
    Feed,
}

struct Running {
    all: Arc<Watches>,
    attempt: Attempt,
    group: Arc<dyn Group>,
    /// A subscription has no question.
    question: Option<Arc<Encoded>>,
    messages: Messages,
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

/// Returns the question or the filter in the URL, and the cursor of a subscriber. A browser that
/// connects again repeats its URL, so the header with its last event comes first.
fn parameters_in(request: &Parts, subject: Subject) -> Result<(Body, Option<Cursor>), Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct OfWatch {
        question: Option<String>,
    }
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct OfFeed {
        filter: Option<String>,
        after: Option<String>,
    }
    let (text, cursor) = match subject {
        Subject::Answer => (query::<OfWatch>(request)?.question, None),
        Subject::Feed => {
            let OfFeed { filter, after } = query(request)?;
            let last = request.headers.get(LAST_EVENT).filter(|it| !it.is_empty());
            let last = last.map(|it| it.to_str().unwrap_or_default());
            (filter, last.or(after.as_deref()).map(str::parse))
        }
    };
    let cursor = cursor.transpose().map_err(Error::invalid)?;
    Ok((text.map_or("null".into(), Body::from), cursor))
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
    async fn next_event(&mut self) -> Result<Bytes, Error> {
        let Watches {
            gate,
            doubts,
            services,
            ..
        } = &*self.all;
        let (group, question) = (&*self.group, &self.question);
        let check = async || match question {
            Some(question) => group.query(question).await.map(drop),
            None => services.feed_of(group)?.ready().await,
        };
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
                if let Err(error) = until(deadline, check()).await {
                    return error;
                }
            }
        };
        let event = match select(pin!(failure), pin!(next_in(&mut self.messages))).await {
            Either::Left((error, _)) => return Err(error),
            Either::Right((event, _)) => event?,
        };
        // The token may have been withdrawn.
        self.all.gate.permit(&self.attempt).await.map(|()| event)
    }
}

impl Watches {
    pub(super) fn new(gate: &Arc<Gate>, services: &Arc<Services>, admin: &Admin) -> Arc<Self> {
        Arc::new(Self {
            gate: Arc::clone(gate),
            services: Arc::clone(services),
            topics: Topics::default(),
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
    pub(super) async fn watch(
        self: Arc<Self>,
        subject: Subject,
        mut request: Parts,
        body: Option<Body>,
    ) -> Outcome {
        let (gate, time) = (&self.gate, self.gate.limits.timeout);
        let operation = match subject {
            Subject::Answer => Operation::Watch,
            Subject::Feed => Operation::Query,
        };
        let attempt = gate.attempt(&mut request, operation).await?;
        gate.permit(&attempt).await?;
        let permit = Arc::clone(&self.room).try_acquire_owned();
        let _permit = permit.map_err(|_| Refusal::Watches.error())?;
        let (in_url, cursor) = parameters_in(&request, subject)?;
        let (format, body) = match body {
            Some(body) => (Format::of(&request.headers)?, body),
            None => (Format::Json, in_url),
        };
        let input = Encoded::read(format, body, &gate.limits, Some(&gate.memory)).await?;
        let input = Arc::new(input);
        let begin = self.services.with_group(&attempt.group, |group| async {
            let mut messages = match subject {
                Subject::Answer => group.watch(&input, gate).await?,
                Subject::Feed => {
                    let feed = self.services.feed_of(&*group)?;
                    let after = match cursor {
                        Some(cursor) => cursor,
                        None => feed.cursor().await?,
                    };
                    let feed = (&*attempt.group, feed);
                    self.topics.subscribe(feed, &input, after, gate).await?
                }
            };
            let first = group.turns().take(next_in(&mut messages)).await?;
            Ok((first, messages, group))
        });
        let begun = until(Instant::now() + time, begin).await;
        let (first, messages, group) = begun.map_err(Error::unapplied)?;
        let doubter = || doubt_while_behind(Arc::downgrade(&self), time);
        self.doubter.call_once(|| drop(tokio::spawn(doubter())));
        let running = Running {
            all: self,
            attempt,
            group,
            question: matches!(subject, Subject::Answer).then_some(input),
            messages,
            _permit,
        };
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
