//! A faster way to answer JSON-RPC calls in the form that most programs send: a short request with few headers.
//!
//! The HTTP library would spend more time on such a call than the database does. So this module answers these calls without the
//! library. When any other request arrives, the library takes over the connection.

use std::io::{self, Write as _};
use std::ops::Range;
use std::time::SystemTime;

use bytes::{Buf as _, BytesMut};
use httparse::{EMPTY_HEADER, Request, Status};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use super::{BODY, IDLE};
use crate::Database;
use crate::api::Api;
use crate::tls::Socket;

/// This module answers only requests whose body has at most this number of bytes. Larger bodies are also allowed, up to
/// `MAX_BODY_BYTES`, but then the HTTP library processes the request.
const MAX_BYTES: usize = 64 << 10;
/// Before each read from a connection, the buffer has free space for at least this number of bytes.
const READ_BYTES: usize = 4096;
/// The headers that do not change how a request is read or answered.
const HARMLESS: [&str; 6] = [
    "host",
    "user-agent",
    "accept",
    "accept-encoding",
    "accept-language",
    "content-type",
];
/// This module answers only requests with at most this number of headers. The HTTP library answers requests with more headers.
const MAX_HEADERS: usize = 16;

/// The kind of the data that a connection has received.
#[derive(Debug, PartialEq)]
enum Received {
    /// A complete call. The range is the position of its body in the data.
    Call(Range<usize>),
    /// The beginning of a call, whose rest has yet to arrive.
    Beginning,
    /// Any other data, which the HTTP library has to read.
    Other,
}

fn look_at(received: &[u8]) -> Received {
    let mut headers = [EMPTY_HEADER; MAX_HEADERS];
    let mut request = Request::new(&mut headers);
    let Ok(Status::Complete(start)) = request.parse(received) else {
        return Received::Other;
    };
    let is_call =
        (request.method, request.path, request.version) == (Some("POST"), Some("/rpc"), Some(1));
    let mut length = None;
    for header in request.headers.iter() {
        let is = |name: &str| header.name.eq_ignore_ascii_case(name);
        // Connections are kept open anyway.
        let is_kept = is("connection") && header.value.eq_ignore_ascii_case(b"keep-alive");
        if length.is_none() && is("content-length") && header.value.iter().all(u8::is_ascii_digit) {
            length = std::str::from_utf8(header.value).ok();
        } else if !is_kept && !HARMLESS.into_iter().any(is) {
            return Received::Other;
        }
    }
    let length = length.and_then(|length| length.parse::<usize>().ok());
    match length.filter(|&length| is_call && length <= MAX_BYTES) {
        Some(length) if received.len() < start + length => Received::Beginning,
        Some(length) => Received::Call(start..start + length),
        None => Received::Other,
    }
}

/// Answers calls until the connection ends, and then returns `None`. If anything other than a call arrives, returns the
/// received bytes. The HTTP library then processes these bytes.
pub(super) async fn answer_calls(
    stream: &mut impl Socket,
    api: &Api<impl Database>,
) -> io::Result<Option<BytesMut>> {
    loop {
        // An idle connection keeps no large buffer.
        let mut received = BytesMut::with_capacity(READ_BYTES);
        if timeout(IDLE, stream.read_buf(&mut received)).await?? == 0 {
            return Ok(None);
        }
        let mut end = None;
        // The next call may have arrived already.
        while !received.is_empty() {
            let body = match look_at(&received) {
                Received::Call(body) => body,
                Received::Beginning => {
                    let end = *end.get_or_insert_with(|| Instant::now() + BODY);
                    received.reserve(READ_BYTES);
                    if timeout_at(end, stream.read_buf(&mut received)).await?? == 0 {
                        return Ok(None);
                    }
                    continue;
                }
                Received::Other => return Ok(Some(received)),
            };
            let json = api.answer(&received[body.clone()]).await;
            received.advance(body.end);
            end = None;
            let mut answer = Vec::new();
            let date = httpdate::fmt_http_date(SystemTime::now());
            match json {
                Some(json) => {
                    write!(
                        answer,
                        "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\ncontent-length: {}\r\ndate: {date}\r\n\r\n",
                        json.len()
                    )?;
                    answer.extend_from_slice(&json);
                }
                None => write!(answer, "HTTP/1.1 204 No Content\r\ndate: {date}\r\n\r\n")?,
            }
            // A client that stops reading must not keep the answer in memory.
            timeout(IDLE, stream.write_all(&answer)).await??;
            // A TLS stream can keep the end of a long answer in its buffer.
            timeout(IDLE, stream.flush()).await??;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::{Value, json};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufWriter, duplex};

    use super::{MAX_BYTES, Received, Status, answer_calls, look_at};
    use crate::Database;
    use crate::api::{Api, RpcError};
    use crate::keys::{Consistency, Outcome, Pair, ServiceError, Session, Write, invalid};
    use crate::metrics::Region;

    /// A database in which every key has a value of 1 MiB.
    struct Large;

    impl Database for Large {
        const METHODS: &'static [&'static str] = &[];

        fn node(&self) -> u64 {
            1
        }

        async fn write(&self, _: Option<Session>, _: Vec<Write>) -> Result<Outcome, ServiceError> {
            Ok(Outcome::Done)
        }

        async fn get(&self, _: &[u8], _: Consistency) -> Result<Option<Vec<u8>>, ServiceError> {
            Ok(Some(vec![b'a'; 1 << 20]))
        }

        async fn scan(
            self: &Arc<Self>,
            _: Vec<u8>,
            _: Option<Vec<u8>>,
            _: usize,
            _: Consistency,
        ) -> Result<(Vec<Pair>, Option<Vec<u8>>), ServiceError> {
            Err(invalid("no test needs this"))
        }

        async fn call(&self, _: &str, _: &str) -> Result<Value, RpcError> {
            Ok(Value::Null)
        }

        fn problems(&self) -> Vec<String> {
            Vec::new()
        }

        fn regions(&self) -> Vec<Region> {
            Vec::new()
        }
    }

    /// Sends a call to a server, and returns the answer. The server writes the answer into a buffer that is larger than any
    /// answer. So the client receives the answer only if the server flushes this buffer.
    async fn answer(call: &Value) -> Value {
        let api = Api {
            database: Arc::new(Large),
            metrics: Arc::default(),
            host: "a".into(),
        };
        let (mut client, server) = duplex(1 << 20);
        let mut server = BufWriter::with_capacity(1 << 30, server);
        tokio::spawn(async move { answer_calls(&mut server, &api).await });
        let body = call.to_string();
        let headers = format!("Content-Length: {}\r\n", body.len());
        client.write_all(&request(&headers, &body)).await.unwrap();
        let mut received = Vec::new();
        loop {
            received.reserve(1 << 20);
            assert_ne!(client.read_buf(&mut received).await.unwrap(), 0);
            let mut headers = [httparse::EMPTY_HEADER; 8];
            let mut response = httparse::Response::new(&mut headers);
            let Status::Complete(start) = response.parse(&received).unwrap() else {
                continue;
            };
            let length = response
                .headers
                .iter()
                .find(|it| it.name == "content-length");
            let length = std::str::from_utf8(length.unwrap().value).unwrap();
            if received.len() == start + length.parse::<usize>().unwrap() {
                return serde_json::from_slice(&received[start..]).unwrap();
            }
        }
    }

    #[tokio::test]
    async fn a_long_answer_arrives_completely() {
        let get = json!({ "jsonrpc": "2.0", "id": 1, "method": "get", "params": { "key": "a" } });
        let answer = answer(&get).await;
        assert_eq!(answer["result"]["value"].as_str().unwrap().len(), 1 << 20);
    }

    #[tokio::test]
    async fn the_answers_to_a_batch_have_a_limit() {
        let get = json!({ "jsonrpc": "2.0", "id": 1, "method": "get", "params": { "key": "a" } });
        let answers = answer(&vec![get; 100].into()).await;
        let answers = answers.as_array().unwrap();
        let done = answers.iter().take_while(|it| it["error"].is_null());
        assert_eq!((answers.len(), done.count()), (100, 64));
        assert_eq!(answers[64]["error"]["code"], -32000);
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_reading_is_given_up() {
        let api = Api {
            database: Arc::new(Large),
            metrics: Arc::default(),
            host: "a".into(),
        };
        let (mut client, mut server) = duplex(1024);
        let body = r#"{"jsonrpc": "2.0", "id": 1, "method": "get", "params": {"key": "a"}}"#;
        let headers = format!("Content-Length: {}\r\n", body.len());
        client.write_all(&request(&headers, body)).await.unwrap();
        let error = answer_calls(&mut server, &api).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut);
    }

    fn request(headers: &str, body: &str) -> Vec<u8> {
        format!("POST /rpc HTTP/1.1\r\nHost: a\r\n{headers}\r\n{body}").into_bytes()
    }

    #[test]
    fn a_call_is_found_in_any_piece_of_its_request() {
        let whole = request(
            "Content-Length: 4\r\nConnection: keep-alive\r\n",
            "{\"a\"and more",
        );
        let start = whole.len() - "{\"a\"and more".len();
        assert_eq!(look_at(&whole), Received::Call(start..start + 4));
        assert_eq!(look_at(&whole[..start + 3]), Received::Beginning);
        assert_eq!(look_at(&whole[..start - 1]), Received::Other);
    }

    #[test]
    fn what_the_library_has_to_read_is_left_to_it() {
        for headers in [
            "",
            "content-length: 2\r\ncontent-length: 2\r\n",
            "content-length: +2\r\n",
            "content-length: 2\r\ntransfer-encoding: chunked\r\n",
            "content-length: 2\r\norigin: http://other.example\r\n",
            "content-length: 2\r\nconnection: close\r\n",
            "content-length: 2\r\nexpect: 100-continue\r\n",
            &format!("content-length: {}\r\n", MAX_BYTES + 1),
        ] {
            assert_eq!(
                look_at(&request(headers, "{}")),
                Received::Other,
                "{headers}"
            );
        }
        let page = b"GET / HTTP/1.1\r\nhost: a\r\ncontent-length: 0\r\n\r\n";
        assert_eq!(look_at(page), Received::Other);
    }
}
