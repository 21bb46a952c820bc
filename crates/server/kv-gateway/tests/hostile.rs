//! Bad requests, half requests and web pages of strangers.

use std::io::{BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use kv_gateway::HttpVersion;

use crate::client::{Served, healthy, serve, serve_with};

fn served() -> Served {
    serve(|| (Some(healthy()), Some(())))
}

/// Returns what arrives until the gateway closes or resets the connection.
#[track_caller]
fn read_until_closed(mut client: TcpStream) -> Vec<u8> {
    let mut received = Vec::new();
    if let Err(error) = client.read_to_end(&mut received) {
        assert_eq!(error.kind(), ErrorKind::ConnectionReset, "the connection stays open");
    }
    received
}

#[test]
fn a_bad_request_gets_an_error() {
    let served = served();
    let long_name = format!("GET / HTTP/1.1\r\nHost: a\r\n{}: 1\r\n\r\n", "x".repeat(1 << 20));
    let cases = [
        ("GET /metrics HTTP/1.1\r\n\r\n", "400"),
        ("GET /metrics HTTP/1.1\r\nHost: a\r\nHost: b\r\n\r\n", "400"),
        ("GET\r\n\r\n", "400"),
        ("GET / HTTP/9.9\r\n\r\n", "400"),
        ("GET /v3/kv/put HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", "405"),
        ("GET /other HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", "404"),
        ("GET /livez/other HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", "404"),
        ("GET /health/ HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", "404"),
        (&long_name, "431"),
    ];

    for (request, status) in cases {
        let mut client = served.connect(HttpVersion::Http1, b"");
        // The gateway may answer and close the connection before it has read everything.
        let _ = client.write_all(request.as_bytes());
        let answer = read_until_closed(client);
        let answer = String::from_utf8_lossy(&answer);
        let shown = &request[..request.len().min(80)];
        assert!(answer.starts_with(&format!("HTTP/1.1 {status} ")), "{shown:?}: {answer:?}");
    }

    assert_eq!(served.get("/health").0, 200);
}

#[test]
fn the_rest_of_a_request_that_never_comes_closes_the_connection() {
    let served = serve_with(Duration::from_millis(50), || (Some(healthy()), Some(())));
    for half in ["GE", "GET /metrics HTTP/1.1\r\nHost: a\r\n", ""] {
        let mut client = served.connect(HttpVersion::Http1, half.as_bytes());
        let mut answer = Vec::new();
        // It ends without an answer, or with "408 Request Timeout".
        client.read_to_end(&mut answer).unwrap();
        assert!(!answer.starts_with(b"HTTP/1.1 200"), "{half:?}");
    }
    served.wait_until_all_closed();
}

#[test]
fn an_idle_connection_stays_open_until_a_request_stalls() {
    let served = serve_with(Duration::from_millis(50), || (Some(healthy()), Some(())));
    let request = b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n";
    let half = b"GET /ver";
    let mut client = BufReader::new(served.connect(HttpVersion::Http1, request));

    for next in [request.as_slice(), half] {
        assert!(client.skip_until(b'}').unwrap() > 0, "the connection was closed");
        // When this one is closed, the timeout has passed.
        served.connect(HttpVersion::Http1, half).read_to_end(&mut Vec::new()).unwrap();
        client.get_mut().write_all(next).unwrap();
    }
    client.read_to_end(&mut Vec::new()).unwrap();
}

#[test]
fn a_body_that_never_comes_delays_no_answer() {
    let served = served();
    let mut client = served.connect(HttpVersion::Http1, b"GET ");
    let head = "/health HTTP/1.1\r\nHost: a\r\nContent-Length: 1000000\r\n\r\nhalf";
    client.write_all(head.as_bytes()).unwrap();

    let mut answer = [0; 15];
    client.read_exact(&mut answer).unwrap();
    assert_eq!(&answer, b"HTTP/1.1 200 OK");
}

#[test]
fn pages_of_other_origins_are_refused() {
    let served = served();
    let page = |host: &str, origin: &str| {
        let close = "Connection: close";
        served.ask(&format!(
            "GET /metrics HTTP/1.1\r\nHost: {host}\r\nOrigin: {origin}\r\n{close}\r\n\r\n"
        ))
    };

    assert!(page("10.0.0.1:9080", "http://10.0.0.1:9080").starts_with("HTTP/1.1 200 "));
    assert!(page("node1.example", "https://node1.example").starts_with("HTTP/1.1 200 "));
    assert!(page("10.0.0.1:9080", "http://evil.example").starts_with("HTTP/1.1 403 "));
    assert!(page("evil.example", "http://evil.example").starts_with("HTTP/1.1 403 "));
}

#[test]
fn pages_of_an_allowed_origin_are_served_and_may_read_the_answer() {
    let served = served();
    for (method, ends_with) in [("OPTIONS", "\r\n\r\n"), ("GET", "\"}")] {
        let answer = served.ask(&format!(
            "{method} /version HTTP/1.1\r\nHost: 10.0.0.1:9080\r\nOrigin: https://admin.example\r\n\
             Connection: close\r\n\r\n"
        ));
        assert!(answer.starts_with("HTTP/1.1 200 ") && answer.ends_with(ends_with), "{answer}");
        assert!(answer.contains("\r\naccess-control-allow-origin: https://admin.example\r\n"));
        assert!(answer.contains("\r\nvary: Origin\r\n"), "{answer}");
    }
}

/// The frames of a request for `/health` in HTTP/2, without a library.
#[test]
fn http_2_is_served_too() {
    let served = served();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let mut client = served.connect(HttpVersion::Http2, preface);
    let frame = |kind: u8, flags: u8, stream: u8, body: &[u8]| {
        let length = u8::try_from(body.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, stream], body].concat()
    };

    // GET and http from the static table, then a path and a host as plain text.
    let mut headers = vec![0x82, 0x86, 0x04, 7];
    headers.extend_from_slice(b"/health");
    headers.extend_from_slice(&[0x01, 8]);
    headers.extend_from_slice(b"10.0.0.1");

    let settings = 4;
    let end_of_headers_and_stream = 0x5;
    client.write_all(&frame(settings, 0, 0, &[])).unwrap();
    client.write_all(&frame(1, end_of_headers_and_stream, 1, &headers)).unwrap();

    loop {
        let mut head = [0; 9];
        client.read_exact(&mut head).unwrap();
        let length = u32::from_be_bytes([0, head[0], head[1], head[2]]);
        let mut body = vec![0; usize::try_from(length).unwrap()];
        client.read_exact(&mut body).unwrap();
        let data = 0;
        if head[3] == data {
            assert_eq!(body, br#"{"health":"true","reason":""}"#);
            break;
        }
    }
}

/// A half request, and connections without one.
#[test]
fn a_stop_ends_every_connection() {
    // Only the stop may close them, and not the timeout for a request's head.
    let served = serve_with(Duration::from_hours(1), || (Some(healthy()), Some(())));
    let half = served.connect(HttpVersion::Http1, b"GET /metr");
    let idle = served.connect(HttpVersion::Http1, b"");
    let http2 = served.connect(HttpVersion::Http2, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");

    served.stop();
    for client in [half, idle, http2] {
        read_until_closed(client);
    }
}
