//! TCP without delay. Appends share one connection, and do not wait for earlier answers. Each other
//! request has its own connection.

use std::io;
use std::pin::pin;

use futures_util::future::{BoxFuture, ready};
use futures_util::stream::{self, BoxStream};
use futures_util::{SinkExt, Stream, StreamExt};
use openraft::BasicNode;
use openraft::alias::{SnapshotMetaOf, VoteOf};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult, VoteRequest,
    VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::machine::Snapshot;
use crate::{Raft, Types};

type Connection = Framed<TcpStream, LengthDelimitedCodec>;
type Appended = Result<StreamAppendResult<Types>, RPCError<Types>>;

/// The first frame on a connection.
#[derive(Serialize, Deserialize)]
enum Request {
    Appends,
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, SnapshotMetaOf<Types>, Vec<u8>),
}

fn framed(stream: TcpStream) -> io::Result<Connection> {
    stream.set_nodelay(true)?;
    let mut codec = LengthDelimitedCodec::builder();
    Ok(codec.max_frame_length(64 << 20).new_framed(stream))
}

fn encode(value: &impl Serialize) -> bytes::Bytes {
    postcard::to_stdvec(value)
        .expect("it has no custom encoding")
        .into()
}

fn decode<T: DeserializeOwned>(frame: Option<io::Result<bytes::BytesMut>>) -> io::Result<T> {
    postcard::from_bytes(&frame.ok_or(io::ErrorKind::UnexpectedEof)??).map_err(io::Error::other)
}

fn unreachable<E: From<Unreachable<Types>>>(error: io::Error) -> E {
    Unreachable::new(&error).into()
}

pub(crate) async fn serve(listener: TcpListener, raft: Raft) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(answer(stream, raft.clone()));
    }
}

async fn answer(stream: TcpStream, raft: Raft) -> io::Result<()> {
    let (mut out, mut frames) = framed(stream)?.split();
    let answer = match decode(frames.next().await)? {
        Request::Append(request) => encode(
            &raft
                .append_entries(request)
                .await
                .map_err(io::Error::other)?,
        ),
        Request::Vote(request) => encode(&raft.vote(request).await.map_err(io::Error::other)?),
        Request::Snapshot(vote, meta, snapshot) => {
            let installed = raft.install_full_snapshot(vote, Snapshot { meta, snapshot });
            encode(&installed.await.map_err(io::Error::other)?)
        }
        Request::Appends => {
            let requests = frames.scan((), |(), frame| ready(decode(Some(frame)).ok()));
            let answers = raft.stream_append(requests);
            let answers = answers.map(|it| it.map(|it| encode(&it)).map_err(io::Error::other));
            return out.send_all(&mut pin!(answers)).await;
        }
    };
    out.send(answer).await
}

pub(crate) struct Network;

impl RaftNetworkFactory<Types> for Network {
    type Network = Client;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> Client {
        Client {
            address: node.addr.clone(),
            appends: None,
        }
    }
}

pub(crate) struct Client {
    address: String,
    /// The connection for appends, while no answer is outstanding on it.
    appends: Option<Connection>,
}

impl Client {
    async fn connect(&self, request: &Request) -> io::Result<Connection> {
        let mut connection = framed(TcpStream::connect(&self.address).await?)?;
        connection.send(encode(request)).await?;
        Ok(connection)
    }

    async fn ask<T: DeserializeOwned>(&self, request: Request) -> io::Result<T> {
        decode(self.connect(&request).await?.next().await)
    }
}

/// One stream of appends.
struct Session<'a, S> {
    client: &'a mut Client,
    /// The connection while answers are outstanding, and their number.
    busy: Option<(Connection, usize)>,
    requests: stream::Fuse<S>,
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Session<'_, S> {
    async fn send(&mut self, request: &AppendEntriesRequest<Types>) -> io::Result<()> {
        let (mut connection, count) = match (self.busy.take(), self.client.appends.take()) {
            (Some(busy), _) => busy,
            (None, Some(idle)) => (idle, 0),
            (None, None) => (self.client.connect(&Request::Appends).await?, 0),
        };
        connection.send(encode(request)).await?;
        self.busy = Some((connection, count + 1));
        Ok(())
    }

    /// Sends requests until an answer arrives. Returns `None` when all requests are answered.
    async fn next(&mut self) -> io::Result<Option<StreamAppendResult<Types>>> {
        loop {
            let request = match &mut self.busy {
                None => self.requests.next().await,
                Some((connection, count)) => tokio::select! {
                    Some(request) = self.requests.next() => Some(request),
                    frame = connection.next() => {
                        let answer: StreamAppendResult<Types> = decode(frame)?;
                        *count -= 1;
                        // After a refusal, the other node ends its stream.
                        let idle = self.busy.take_if(|it| it.1 == 0 || answer.is_err());
                        self.client.appends = idle.filter(|_| answer.is_ok()).map(|it| it.0);
                        return Ok(Some(answer));
                    }
                },
            };
            match request {
                Some(request) => self.send(&request).await?,
                None => return Ok(None),
            }
        }
    }
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = Vec<u8>;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        self.ask(Request::Append(request))
            .await
            .map_err(unreachable)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let session = Session {
            client: self,
            busy: None,
            requests: requests.fuse(),
        };
        let answers = stream::try_unfold(session, |mut session| async move {
            let answer = session
                .next()
                .await
                .map_err(unreachable::<RPCError<Types>>)?;
            Ok(answer.map(|it| (it, session)))
        });
        Box::pin(ready(Ok(answers.boxed())))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.ask(Request::Vote(request)).await.map_err(unreachable)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        Snapshot { meta, snapshot }: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        self.ask(Request::Snapshot(vote, meta, snapshot))
            .await
            .map_err(unreachable)
    }
}
