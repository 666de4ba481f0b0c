//! The server-sent events of a watch or a subscription, from one host after the other.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::BytesMut;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, timeout_at};

use super::connection::{MAX_RESULT_BYTES, Request, broken};
use super::{FIRST_PAUSE, RemoteGroup};
use crate::error::{Error, ErrorKind};

/// A connection without any bytes for this time is dead. Hosts of every release send a comment at
/// least once in a minute.
const SILENCE: Duration = Duration::from_secs(75);

/// An event has an id, data, or both.
pub(super) struct Message {
    pub(super) id: Option<BytesMut>,
    pub(super) data: Option<Vec<u8>>,
}

/// The server-sent events on one connection. The data of each one is a single line.
pub(super) struct Events {
    host: usize,
    body: Incoming,
    buffer: BytesMut,
    /// The number of bytes in the buffer that contain no end of a line.
    searched: usize,
    /// The end of the [`SILENCE`]. It outlasts a future that is dropped.
    deadline: Instant,
    /// The id of the message that has begun.
    id: Option<BytesMut>,
}

impl Events {
    fn new(host: usize, body: Incoming) -> Self {
        Self {
            host,
            body,
            buffer: BytesMut::new(),
            searched: 0,
            deadline: Instant::now() + SILENCE,
            id: None,
        }
    }

    async fn next_line(&mut self) -> Result<BytesMut, Error> {
        loop {
            if let Some(end) = self.buffer[self.searched..]
                .iter()
                .position(|&it| it == b'\n')
            {
                return Ok(self
                    .buffer
                    .split_to(std::mem::take(&mut self.searched) + end + 1));
            }
            self.searched = self.buffer.len();
            if self.searched > MAX_RESULT_BYTES {
                return Err(Error::new(ErrorKind::Failed, "an event is too large"));
            }
            let frame = timeout_at(self.deadline, self.body.frame()).await;
            self.deadline = Instant::now() + SILENCE;
            let frame = frame
                .ok()
                .flatten()
                .ok_or_else(|| Error::unavailable("the host has ended its events"))?;
            let data = frame.map_err(|it| broken(&it))?.into_data();
            self.buffer.extend_from_slice(&data.unwrap_or_default());
        }
    }

    async fn next(&mut self) -> Result<Message, Error> {
        let data = loop {
            let mut line = self.next_line().await?;
            if line.starts_with(b"id:") {
                self.id = Some(line.split_off("id:".len()));
            } else if let Some(data) = line.strip_prefix(b"data:").map(<[u8]>::trim_ascii) {
                let unknown = |_| Error::new(ErrorKind::Failed, "an event cannot be decoded");
                // A problem is JSON, which is never valid base64.
                let problem = |_| serde_json::from_slice(data).unwrap_or_else(unknown);
                break Some(BASE64_STANDARD.decode(data).map_err(problem)?);
            } else if self.id.is_some() && line.trim_ascii().is_empty() {
                break None;
            }
        };
        let id = self.id.take();
        Ok(Message { id, data })
    }

    /// Returns the next message of the `current` connection. Without one, or if its host is
    /// unavailable, sends `request` to the next host.
    pub(super) async fn follow<S>(
        current: &mut Option<Self>,
        group: &RemoteGroup<S>,
        request: impl Fn() -> Request,
    ) -> Result<Message, Error> {
        if let Some(events) = current {
            let (host, error) = match events.next().await {
                Ok(message) => return Ok(message),
                Err(error) => (events.host, error),
            };
            *current = None;
            if error.kind() != ErrorKind::Unavailable {
                return Err(error);
            }
            group.client.leave(host);
            sleep(FIRST_PAUSE).await;
        }
        let (events, first) = Self::connect(group, request).await?;
        *current = Some(events);
        Ok(first)
    }

    /// A host can refuse a request with an event in place of a status. So an attempt succeeds only
    /// with the first message.
    async fn connect<S>(
        group: &RemoteGroup<S>,
        request: impl Fn() -> Request,
    ) -> Result<(Self, Message), Error> {
        let connected = group.client.persist(&group.path, |host, _| {
            let request = request();
            async move {
                let response = group.client.0.connector.send(host, request).await?;
                let mut events = Self::new(host, response.into_body());
                let first = events.next().await?;
                Ok((events, first))
            }
        });
        connected.await.map_err(Error::unapplied)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

    use almadia_host::Placeable;
    use bytes::Bytes;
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
        let (mut events, _) = Events::connect(&group, || group.request("watch", &Bytes::new()))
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
