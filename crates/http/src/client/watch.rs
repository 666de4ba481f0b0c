//! A watch that changes to another host by itself.

use std::fmt;
use std::time::Duration;

use almadia_host::Placeable;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use bytes::{Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, timeout_at};

use super::connection::{MAX_RESULT_BYTES, broken};
use super::{FIRST_PAUSE, RemoteGroup, decode};
use crate::error::{Error, ErrorKind};

/// A connection without any bytes for this time is dead. Hosts of every release send a comment at
/// least once in a minute.
const SILENCE: Duration = Duration::from_secs(75);

/// Delivers the answer to a query whenever it changes. [`RemoteGroup::watch`] returns it.
///
/// Like a [`Watch`](almadia_host::Watch), it never goes back in time, and can miss an answer that
/// lasts only for a moment. It notices a host that has vanished without a sign after 75 seconds.
#[must_use = "nothing is watched before `next`"]
pub struct RemoteWatch<S> {
    group: RemoteGroup<S>,
    question: Result<Bytes, Error>,
    events: Option<Events>,
    last: Option<Vec<u8>>,
}

impl<S> fmt::Debug for RemoteWatch<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("RemoteWatch").field(&self.group).finish()
    }
}

/// The server-sent events on one connection. The data of each one is a single line.
struct Events {
    host: usize,
    body: Incoming,
    buffer: BytesMut,
    /// The number of bytes in the buffer that contain no end of a line.
    searched: usize,
    /// The end of the [`SILENCE`]. It outlasts a future that is dropped.
    deadline: Instant,
}

impl Events {
    fn new(host: usize, body: Incoming) -> Self {
        Self {
            host,
            body,
            buffer: BytesMut::new(),
            searched: 0,
            deadline: Instant::now() + SILENCE,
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
                .ok_or_else(|| Error::unavailable("the host has ended the watch"))?;
            let data = frame.map_err(|it| broken(&it))?.into_data();
            self.buffer.extend_from_slice(&data.unwrap_or_default());
        }
    }

    async fn next(&mut self) -> Result<Vec<u8>, Error> {
        loop {
            let line = self.next_line().await?;
            if let Some(data) = line.strip_prefix(b"data:").map(<[u8]>::trim_ascii) {
                let unknown = |_| Error::new(ErrorKind::Failed, "an event cannot be decoded");
                // A problem is JSON, which is never valid base64.
                let problem = |_| serde_json::from_slice(data).unwrap_or_else(unknown);
                return BASE64_STANDARD.decode(data).map_err(problem);
            }
        }
    }
}

impl<S: Placeable> RemoteWatch<S> {
    pub(super) const fn new(group: RemoteGroup<S>, question: Result<Bytes, Error>) -> Self {
        Self {
            group,
            question,
            events: None,
            last: None,
        }
    }

    /// Returns the answer as soon as it differs from the last one. The first call does not wait for
    /// a change.
    ///
    /// You can drop the future, and can call again after an error.
    ///
    /// # Errors
    ///
    /// The same errors as [`RemoteGroup::query`]. The timeout applies only while the watch has no
    /// host.
    pub async fn next(&mut self) -> Result<S::Answer, Error> {
        loop {
            let answer = match &mut self.events {
                Some(events) => events.next().await.map_err(|it| (events.host, it)),
                None => {
                    let (events, first) =
                        Self::connect(&self.group, &self.question.clone()?).await?;
                    self.events = Some(events);
                    Ok(first)
                }
            };
            match answer {
                Ok(answer) if self.last.as_ref() == Some(&answer) => {}
                Ok(answer) => return decode(self.last.insert(answer)),
                Err((host, error)) => {
                    self.events = None;
                    if error.kind() != ErrorKind::Unavailable {
                        return Err(error);
                    }
                    self.group.client.leave(host);
                    sleep(FIRST_PAUSE).await;
                }
            }
        }
    }

    /// A host can refuse a watch with an event in place of a status. So an attempt succeeds only
    /// with the first answer.
    async fn connect(group: &RemoteGroup<S>, question: &Bytes) -> Result<(Events, Vec<u8>), Error> {
        let connected = group.client.persist(&group.path, |host, _| async move {
            let request = group.request("watch", question);
            let response = group.client.0.connector.send(host, request).await?;
            let mut events = Events::new(host, response.into_body());
            let first = events.next().await?;
            Ok((events, first))
        });
        connected.await.map_err(Error::unapplied)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::Ordering::Relaxed;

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
        let (mut events, _) = RemoteWatch::connect(&group, &Bytes::new()).await.unwrap();
        let (wait, mut count) = (Duration::from_millis(10), 0);
        events.deadline = Instant::now() + 5 * wait;
        while timeout(wait, events.next()).await.is_err() {
            count += 1;
            assert!(count < 10, "the silence has begun again");
        }
    }
}
