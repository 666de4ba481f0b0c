//! The server-sent events of a watch or a subscription, from one host after the other.

use std::mem;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Buf, Bytes};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use memchr::memchr;
use tokio::time::{Instant, sleep, timeout_at};

use super::connection::{MAX_RESULT_BYTES, Request, broken};
use super::{FIRST_PAUSE, RemoteGroup};
use crate::error::{Error, ErrorKind};

/// A connection without any bytes for this time is dead. Hosts of every release send a comment at
/// least once in a minute.
const SILENCE: Duration = Duration::from_secs(75);

/// An event has an id, data, or both.
pub(super) struct Message<'a> {
    pub(super) id: &'a [u8],
    pub(super) data: Option<&'a [u8]>,
}

/// The server-sent events on one connection. The data of each one is a single line.
pub(super) struct Events {
    host: usize,
    body: Incoming,
    /// The received bytes that follow `line`.
    chunk: Bytes,
    /// The beginning of a line that spans chunks.
    line: Vec<u8>,
    /// The end of the [`SILENCE`]. It outlasts a future that is dropped.
    deadline: Instant,
    /// The fields of the last message, or of the one that has begun.
    id: Vec<u8>,
    data: Vec<u8>,
    has_data: bool,
    is_complete: bool,
}

impl Events {
    fn new(host: usize, body: Incoming) -> Self {
        Self {
            host,
            body,
            chunk: Bytes::new(),
            line: Vec::new(),
            deadline: Instant::now() + SILENCE,
            id: Vec::new(),
            data: Vec::new(),
            has_data: false,
            is_complete: false,
        }
    }

    fn message(&self) -> Message<'_> {
        Message {
            id: &self.id,
            data: self.has_data.then_some(&self.data),
        }
    }

    /// Reads the received lines until a message is complete, and returns whether one is.
    fn parse(&mut self) -> Result<bool, Error> {
        if mem::take(&mut self.is_complete) {
            self.id.clear();
            self.has_data = false;
        }
        while !self.is_complete {
            let Some(end) = memchr(b'\n', &self.chunk) else {
                self.line.extend_from_slice(&mem::take(&mut self.chunk));
                return Ok(false);
            };
            let mut line = &self.chunk[..end];
            if !self.line.is_empty() {
                self.line.extend_from_slice(line);
                line = &self.line;
            }
            if let Some(id) = line.strip_prefix(b"id:") {
                self.id.extend_from_slice(id);
            } else if let Some(data) = line.strip_prefix(b"data:").map(<[u8]>::trim_ascii) {
                let unknown = |_| Error::new(ErrorKind::Failed, "an event cannot be decoded");
                // A problem is JSON, which is never valid base64.
                let problem = |_| serde_json::from_slice(data).unwrap_or_else(unknown);
                self.data.clear();
                (BASE64_STANDARD.decode_vec(data, &mut self.data)).map_err(problem)?;
                self.has_data = true;
            } else if line.trim_ascii().is_empty() {
                self.is_complete = self.has_data || !self.id.is_empty();
            }
            self.line.clear();
            self.chunk.advance(end + 1);
        }
        Ok(true)
    }

    /// Waits until the next message is complete.
    async fn next(&mut self) -> Result<(), Error> {
        while !self.parse()? {
            if self.line.len() > MAX_RESULT_BYTES {
                return Err(Error::new(ErrorKind::Failed, "an event is too large"));
            }
            let frame = timeout_at(self.deadline, self.body.frame()).await;
            self.deadline = Instant::now() + SILENCE;
            let ended = || Error::unavailable("the host has ended its events");
            let frame = frame.ok().flatten().ok_or_else(ended)?;
            let data = frame.map_err(|it| broken(&it))?.into_data();
            self.chunk = data.unwrap_or_default();
        }
        Ok(())
    }

    /// Returns the next message of the `current` connection. Without one, or if its host is
    /// unavailable, sends `request` to the next host.
    pub(super) async fn follow<'a, S>(
        current: &'a mut Option<Self>,
        group: &RemoteGroup<S>,
        request: impl Fn() -> Request,
    ) -> Result<Message<'a>, Error> {
        if let Some(events) = current {
            if let Err(error) = events.next().await {
                let host = events.host;
                *current = None;
                if error.kind() != ErrorKind::Unavailable {
                    return Err(error);
                }
                group.client.leave(host);
                sleep(FIRST_PAUSE).await;
            }
        }
        Ok(match current {
            Some(events) => events.message(),
            // The future is large, and seldom needed.
            None => (current.insert(Box::pin(Self::connect(group, request)).await?)).message(),
        })
    }

    /// A host can refuse a request with an event in place of a status. So an attempt succeeds only
    /// with the first message.
    async fn connect<S>(
        group: &RemoteGroup<S>,
        request: impl Fn() -> Request,
    ) -> Result<Self, Error> {
        let connected = group.client.persist(&group.path, |host, _| {
            let request = request();
            async move {
                let response = group.client.0.connector.send(host, request).await?;
                let mut events = Self::new(host, response.into_body());
                events.next().await?;
                Ok(events)
            }
        });
        connected.await.map_err(Error::unapplied)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use almadia_host::Placeable;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;
    use crate::Client;

    struct Silent;

    impl Placeable for Silent {
        type Question = ();
        type Answer = ();

        fn answer(&self, (): ()) {}
    }

    /// The answer `()`, between comments and other fields.
    const ANSWER: &str = ": hello\r\n\r\nretry: 1000\n\ndata: wA==\n\n:\n\n";
    const PROBLEM: &str = ":\n\nevent: problem\ndata: {\"kind\":\"unavailable\",\"detail\":\"busy\",\"may_be_applied\":false}\n\n";

    /// Returns the URL of a host that sends these events on each connection, and then nothing.
    async fn host(events: &'static str) -> String {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", socket.local_addr().unwrap());
        tokio::spawn(async move {
            let mut streams = Vec::new();
            while let Ok((mut stream, _)) = socket.accept().await {
                let response = format!("HTTP/1.1 200 OK\r\n\r\n{events}");
                if stream.read_u8().await.is_ok() {
                    drop(stream.write_all(response.as_bytes()).await);
                }
                streams.push(stream);
            }
        });
        url
    }

    #[tokio::test]
    async fn a_watch_leaves_hosts_that_send_no_answer() {
        let urls = [host(PROBLEM).await, host(":\n\n").await, host(ANSWER).await];
        let client = Client::builder(urls).attempt_timeout(Duration::from_millis(300));
        let client = client.build().unwrap();
        client.0.current.store(0, Relaxed);
        assert_eq!(client.group::<Silent>("a").watch(()).next().await, Ok(()));
    }

    #[tokio::test]
    async fn problems_in_events_do_not_extend_the_time_limit() {
        let client = Client::builder([host(PROBLEM).await]).timeout(Duration::from_millis(500));
        let mut watch = client.build().unwrap().group::<Silent>("a").watch(());
        let result = timeout(Duration::from_secs(30), watch.next()).await;
        assert_eq!(result.unwrap().unwrap_err().kind(), ErrorKind::Unavailable);
    }

    #[tokio::test]
    async fn short_waits_add_up_to_the_silence() {
        let group = Client::new([host(ANSWER).await])
            .unwrap()
            .group::<Silent>("a");
        let mut events = Events::connect(&group, || group.request("watch", &Bytes::new()))
            .await
            .unwrap();
        let (wait, mut count) = (Duration::from_millis(10), 0);
        events.deadline = Instant::now() + 5 * wait;
        while timeout(wait, events.next()).await.is_err() {
            count += 1;
            assert!(count < 10, "the silence has begun again");
        }
    }
}
