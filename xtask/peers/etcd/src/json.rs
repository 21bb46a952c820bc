//! A client of HTTP/1.1 that understands just enough for the responses of etcd's JSON API.

use std::io::Write;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::Result;

/// A connection with one request at a time.
pub struct Client {
    socket: TcpStream,
    buffer: Vec<u8>,
}

impl Client {
    /// Connects to `HOST:PORT`.
    pub async fn connect(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await;
        let socket = socket.map_err(|error| format!("cannot connect to {address}: {error}"))?;
        socket.set_nodelay(true)?;
        Ok(Self { socket, buffer: Vec::with_capacity(4096) })
    }

    /// Returns the response with its head, if it reports success.
    pub async fn post(&mut self, path: &str, body: &str) -> Result<&str> {
        let buffer = &mut self.buffer;
        let length = body.len();

        buffer.clear();
        write!(buffer, "POST {path} HTTP/1.1\r\nHost: 127.0.0.1\r\n")?;
        write!(buffer, "Content-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}")?;
        self.socket.write_all(buffer).await?;

        buffer.clear();
        while !is_complete(str::from_utf8(buffer)?) {
            if self.socket.read_buf(buffer).await? == 0 {
                return Err("the server has closed a connection".into());
            }
        }

        let response = str::from_utf8(buffer)?;
        if response.starts_with("HTTP/1.1 200") { Ok(response) } else { Err(response.into()) }
    }
}

fn is_complete(response: &str) -> bool {
    let Some((head, body)) = response.split_once("\r\n\r\n") else { return false };
    let mut fields = head.lines().filter_map(|line| line.split_once(": "));
    match fields.find(|(name, _)| name.eq_ignore_ascii_case("content-length")) {
        Some((_, length)) => length.parse() == Ok(body.len()),
        // The last chunk is empty, and an empty line follows the trailers.
        None => body.contains("\r\n0\r\n") && body.ends_with("\r\n\r\n"),
    }
}
