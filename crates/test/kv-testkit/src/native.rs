//! The native protocol, without the retries, redirects and validation of `kv-client`.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use kv_client::{Connection, Deadline};
use kv_proto::{
    ClientHello, Command, Header, Put, Rpc, RpcError, RpcReply, RpcRequest, RpcResponse,
    ServerHello,
};
use wire::frame::FrameReader;

use crate::TIMEOUT;

/// A connection for arbitrary bytes.
#[derive(Debug)]
pub struct RawClient {
    stream: TcpStream,
    reader: FrameReader,
}

impl RawClient {
    pub fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream, reader: FrameReader::new(16 << 20) }
    }

    /// Connects and exchanges a correct hello.
    pub fn greeted(address: &str) -> Self {
        Self::try_greeted(address).expect("a welcome")
    }

    /// Like [`Self::greeted`], but returns `None` if the node does not admit the connection.
    pub fn try_greeted(address: &str) -> Option<Self> {
        let mut client = Self::connect(address);
        let mut hello = Vec::new();
        ClientHello::default().write(&mut hello).unwrap();
        client.send(&hello);

        let response = ServerHello::decode(&client.receive()?).unwrap();
        matches!(response, ServerHello::Welcome(_)).then_some(client)
    }

    pub fn send(&mut self, bytes: &[u8]) {
        // The server may close the connection during the write.
        let _ = self.stream.write_all(bytes);
    }

    /// Returns the next frame, or `None` if the server has closed the connection.
    pub fn receive(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(body) = self.reader.next_frame().unwrap() {
                return Some(body.to_vec());
            }
            match self.reader.fill(&mut self.stream) {
                Ok(0) => return None,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => {
                    panic!("the server neither responded nor closed the connection: {error}")
                }
            }
        }
    }

    /// Sends one request to a node, and returns its response.
    pub fn call(address: &str, call: Rpc<'_>) -> Result<(Header, RpcReply), RpcError> {
        let mut client = Self::greeted(address);
        let mut frame = Vec::new();
        RpcRequest::new(1, 30_000, call).write(&mut frame).unwrap();
        client.send(&frame);

        let response = RpcResponse::decode(&client.receive().expect("a response")).unwrap();
        response.into_result()
    }

    pub fn assert_closed(mut self, context: &str) {
        while self.receive().is_some() {}
        let mut rest = [0];
        assert!(matches!(self.stream.read(&mut rest), Ok(0) | Err(_)), "{context}");
    }

    /// Returns a second handle to the connection, for writing from another thread.
    pub fn clone_stream(&self) -> TcpStream {
        self.stream.try_clone().unwrap()
    }

    /// Puts `key` = `value`, and waits for the response.
    pub fn put(&mut self, id: u64, key: &[u8], value: &[u8]) -> RpcResponse {
        let mut frame = Vec::new();
        write_put(&mut frame, id, key, value);
        self.send(&frame);
        RpcResponse::decode(&self.receive().expect("a response")).unwrap()
    }
}

/// Appends the request to put `key` = `value`.
pub fn write_put(frames: &mut Vec<u8>, id: u64, key: &[u8], value: &[u8]) {
    let mut command = Vec::new();
    Command::Put(Put::new(key, value)).encode(&mut command).unwrap();
    let call = Rpc::Write(&command);
    RpcRequest::new(id, 30_000, call).write(frames).unwrap();
}

/// Asks a node for the store's time, which a new cluster has once it has raised its feature level.
pub fn store_time(address: &str) -> Option<u64> {
    match call_once(address, Rpc::Time)? {
        (_, RpcReply::Time(millis)) => millis,
        _ => None,
    }
}

/// Sends one request to one node. Returns `None` after any failure.
pub(crate) fn call_once(address: &str, call: Rpc<'_>) -> Option<(Header, RpcReply)> {
    let deadline = Deadline::after(TIMEOUT);
    let mut connection = Connection::open(address, &deadline).ok()?;

    connection.queue(call, &deadline).ok()?;
    connection.flush(&deadline).ok()?;
    connection.next_response(&deadline).ok()?.into_result().ok()
}
