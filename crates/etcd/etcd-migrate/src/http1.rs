//! [`get`]: fetches a page that etcd serves over HTTP/1, such as its metrics.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use kv_client::tls::ClientTls;
use wire::timed::TimedReader;

use crate::http2;

/// Far above the size of etcd's metrics, which are its largest page.
const MAX_RESPONSE_BYTES: u64 = 16 << 20;

/// Far above the number that etcd and a proxy in front of it send.
const MAX_HEADERS: usize = 128;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: String,
}

/// Requests `path` on a new connection. `timeout` applies to each step. Fails unless the server
/// responds with HTTP, whatever the status is.
pub(crate) fn get(
    address: &str,
    tls: Option<&ClientTls>,
    path: &str,
    timeout: Duration,
) -> io::Result<Response> {
    let transport = http2::dial(address, tls, timeout)?;

    // With this version of HTTP, the response is not chunked and ends with the connection.
    let mut stream = &*transport;
    stream.write_all(format!("GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;

    let mut bytes = Vec::new();
    TimedReader::new(stream, timeout).take(MAX_RESPONSE_BYTES).read_to_end(&mut bytes)?;
    Response::parse(&bytes)
}

impl Response {
    fn parse(bytes: &[u8]) -> io::Result<Self> {
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
        let mut head = httparse::Response::new(&mut headers);
        let parsed = head.parse(bytes).map_err(io::Error::other)?;
        let (httparse::Status::Complete(head_bytes), Some(status)) = (parsed, head.code) else {
            return Err(ErrorKind::UnexpectedEof.into());
        };

        Ok(Self { status, body: String::from_utf8_lossy(&bytes[head_bytes..]).into_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_head_of_http_1_is_a_response() {
        let response = Response::parse(b"HTTP/1.0 404 Not Found\r\nA: b\r\n\r\nno\r\n\r\npage");
        assert_eq!(response.unwrap(), Response { status: 404, body: "no\r\n\r\npage".into() });

        // A port that serves only gRPC responds with the settings of HTTP/2.
        for bytes in [&b""[..], b"HTTP/1.0 200 OK\r\nA: b\r\n", b"\0\0\0\x04\0\0\0\0\0"] {
            assert!(Response::parse(bytes).is_err(), "{}", bytes.escape_ascii());
        }
    }
}
