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
use crate::protocol::KEEP_ALIVE_SECONDS;

/// A connection without any bytes for this time is dead.
const SILENCE: Duration = Duration::from_secs(KEEP_ALIVE_SECONDS + 15);

/// Delivers the answer to a question whenever it changes. [`RemoteGroup::watch`] returns it.
///
/// Like a [`Watch`](almadia_host::Watch), it never goes back in time, and can miss an answer that lasts only for a moment. It notices a host
/// that has vanished without a sign after 75 seconds.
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

    /// Returns the answer as soon as it differs from the last one. The first call does not wait for a change.
    ///
    /// You can drop the future, and can call again after an error.
    ///
    /// # Errors
    ///
    /// The same errors as [`RemoteGroup::query`]. The time limit applies only while the watch has no host.
    pub async fn next(&mut self) -> Result<S::Answer, Error> {
        loop {
            let events = match &mut self.events {
                Some(events) => events,
                None => self
                    .events
                    .insert(Self::connect(&self.group, &self.question.clone()?).await?),
            };
            match events.next().await {
                Ok(answer) if self.last.as_ref() == Some(&answer) => {}
                Ok(answer) => return decode(self.last.insert(answer)),
                Err(error) => {
                    let host = events.host;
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

    async fn connect(group: &RemoteGroup<S>, question: &Bytes) -> Result<Events, Error> {
        let connected = group.client.persist(&group.path, |host, _| async move {
            let response = group
                .client
                .0
                .connector
                .send(host, group.request("watch", question));
            Ok(Events {
                host,
                body: response.await?.into_body(),
                buffer: BytesMut::new(),
                searched: 0,
                deadline: Instant::now() + SILENCE,
            })
        });
        connected.await.map_err(Error::unapplied)
    }
}

#[cfg(test)]
mod tests {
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

    #[tokio::test]
    async fn short_waits_add_up_to_the_silence() {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([format!("http://{}", socket.local_addr().unwrap())]).unwrap();
        let _host = tokio::spawn(async move {
            let (mut stream, _) = socket.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            stream
        });
        let group = client.group::<Silent>("a");
        let mut events = RemoteWatch::connect(&group, &Bytes::new()).await.unwrap();
        let (wait, mut count) = (Duration::from_millis(10), 0);
        events.deadline = Instant::now() + 5 * wait;
        while timeout(wait, events.next()).await.is_err() {
            count += 1;
            assert!(count < 10, "the silence has begun again");
        }
    }
}
