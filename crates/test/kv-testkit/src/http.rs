//! HTTP/1 requests, one for each connection.
//!
//! Tests need full control of the headers, and must see a response as it is on the wire. An HTTP
//! library would hide both.

use std::io::{Read, Write};
use std::net::TcpStream;

use serde_json::Value;

use crate::TIMEOUT;
pub use crate::text_format::Page;

/// Returns the status and the body of the response to a GET.
pub fn get(address: &str, path: &str) -> (u16, String) {
    let (status, _, body) = request(address, &format!("GET {path}"), &host(address), "");
    (status, body)
}

/// Posts a body as `curl -d` does. Returns the status and the body of the response.
pub fn post(address: &str, path: &str, body: &str) -> (u16, String) {
    post_with(address, path, "Content-Type: application/x-www-form-urlencoded\r\n", body)
}

/// Like [`post`], with other headers. Each header ends with `\r\n`.
pub fn post_with(address: &str, path: &str, headers: &str, body: &str) -> (u16, String) {
    let (status, _, body) = parse(&read_all(begin_post(address, path, headers, body)));
    (status, body)
}

/// Like [`post_with`], but returns the connection, for a response that streams.
pub fn begin_post(address: &str, path: &str, headers: &str, body: &str) -> TcpStream {
    let headers = format!("{headers}{}", host(address));
    send(address, &encode(&format!("POST {path}"), &headers, body))
}

/// Sends `line`, such as `GET /`, with headers that are separated by `\r\n`. The headers must
/// include `Host`. Returns the status, the head and the body of the response.
pub fn request(address: &str, line: &str, headers: &str, body: &str) -> (u16, String, String) {
    parse(&read_all(send(address, &encode(line, headers, body))))
}

/// Reads and validates a node's metrics.
pub fn metrics(address: &str) -> Page {
    let (status, text) = get(address, "/metrics");
    assert_eq!(status, 200, "{text}");
    Page::read(&text)
}

/// Calls the API of the web console. Returns the status and the body of the response.
pub fn console_call(address: &str, token: Option<&str>, name: &str, body: &Value) -> (u16, Value) {
    let authorization = token.map(|token| format!("Authorization: {token}\r\n"));
    let headers = authorization.unwrap_or_default() + "Content-Type: application/json\r\n";
    let path = format!("/console/api/{name}");

    let (status, body) = post_with(address, &path, &headers, &body.to_string());
    (status, body.parse().unwrap())
}

/// Sends arbitrary text, and returns the connection.
pub fn send(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

fn host(address: &str) -> String {
    format!("Host: {address}")
}

fn encode(line: &str, headers: &str, body: &str) -> String {
    let framing = format!("Content-Length: {}\r\nConnection: close", body.len());
    format!("{line} HTTP/1.1\r\n{headers}\r\n{framing}\r\n\r\n{body}")
}

fn read_all(mut stream: TcpStream) -> String {
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn parse(response: &str) -> (u16, String, String) {
    let (head, body) = response.split_once("\r\n\r\n").expect("a complete response");
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, head.to_owned(), body.to_owned())
}
