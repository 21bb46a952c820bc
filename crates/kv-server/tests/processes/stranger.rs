//! A client that sends arbitrary bytes.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use kv_proto::{
    ClientHello, Command, Error, Header, Put, Rpc, RpcReply, RpcRequest, RpcResponse, ServerHello,
};
use wire::frame::FrameReader;

use crate::node::TIMEOUT;

/// A connection for arbitrary bytes.
pub(crate) struct Stranger {
    stream: TcpStream,
    reader: FrameReader,
}

impl Stranger {
    pub(crate) fn connect(address: &str) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        Self { stream, reader: FrameReader::new(16 << 20) }
    }

    /// Connects and exchanges a correct hello.
    pub(crate) fn greeted(address: &str) -> Self {
        let mut stranger = Self::connect(address);
        let mut hello = Vec::new();
        ClientHello::default().write(&mut hello).unwrap();
        stranger.say(&hello);
        let welcome = ServerHello::decode(&stranger.hear().expect("a welcome")).unwrap();
        assert!(matches!(welcome, ServerHello::Welcome(_)));
        stranger
    }

    pub(crate) fn say(&mut self, bytes: &[u8]) {
        // The server may close the connection during the write.
        let _ = self.stream.write_all(bytes);
    }

    /// Returns the next frame, or `None` if the server has closed the connection.
    pub(crate) fn hear(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(body) = self.reader.next_frame().unwrap() {
                return Some(body.to_vec());
            }
            match self.reader.fill(&mut self.stream) {
                Ok(0) => return None,
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::ConnectionReset => return None,
                Err(error) => panic!("the server neither answered nor hung up: {error}"),
            }
        }
    }

    /// Sends one request to a node, and returns its answer.
    pub(crate) fn ask(address: &str, call: Rpc<'_>) -> Result<(Header, RpcReply), Error> {
        let mut stranger = Self::greeted(address);
        let mut frame = Vec::new();
        RpcRequest::new(1, 30_000, call).write(&mut frame).unwrap();
        stranger.say(&frame);
        RpcResponse::decode(&stranger.hear().expect("an answer"))
            .unwrap()
            .into_result()
            .map_err(Error::from)
    }

    pub(crate) fn assert_hung_up(mut self, said: &str) {
        while self.hear().is_some() {}
        let mut rest = [0];
        assert!(matches!(self.stream.read(&mut rest), Ok(0) | Err(_)), "{said}");
    }

    /// Returns a second handle to the connection, for writing from another thread.
    pub(crate) fn second_hand(&self) -> TcpStream {
        self.stream.try_clone().unwrap()
    }

    /// Puts `key` = `value`, and waits for the answer.
    pub(crate) fn put(&mut self, id: u64, key: &[u8], value: &[u8]) -> RpcResponse {
        let mut frame = Vec::new();
        write_put(&mut frame, id, key, value);
        self.say(&frame);
        RpcResponse::decode(&self.hear().expect("an answer")).unwrap()
    }
}

/// Appends the request to put `key` = `value`.
pub(crate) fn write_put(frames: &mut Vec<u8>, id: u64, key: &[u8], value: &[u8]) {
    let mut command = Vec::new();
    Command::Put(Put::new(key, value)).encode(&mut command).unwrap();
    let call = Rpc::Write(&command);
    RpcRequest::new(id, 30_000, call).write(frames).unwrap();
}
