//! A client for measurements: it stays with one node, and never retries.

use std::io::{self, BufReader, Read, Write as _};
use std::net::TcpStream;

use kv_client::kv_proto::{Command, Put, Query, RangeReply, Revision, Rpc, RpcReply, Write};
use kv_client::{Connection, Deadline};
use kv_testkit::TIMEOUT;
use xtask::failure::{Context, Failure};

pub(super) const PREFIX: &[u8] = b"/registry/pods/";
pub(super) const PREFIX_END: &[u8] = b"/registry/pods0";

pub(super) struct Client {
    connection: Connection,
    address: String,
}

impl Client {
    pub(super) fn open(address: &str) -> Result<Self, Failure> {
        let connection = Connection::open(address, &Deadline::after(TIMEOUT))
            .context(|| "cannot connect".into())?;
        Ok(Self { connection, address: address.to_owned() })
    }

    pub(super) fn call(&mut self, call: Rpc<'_>) -> Result<(Revision, RpcReply), Failure> {
        let deadline = Deadline::after(TIMEOUT);
        let failed = || "a request has failed".to_owned();

        self.connection.queue(call, &deadline).context(failed)?;
        self.connection.flush(&deadline).context(failed)?;

        let response = self.connection.next_response(&deadline).context(failed)?;
        response.into_result().map(|(header, reply)| (header.revision, reply)).context(failed)
    }

    pub(super) fn write(&mut self, write: &Write<'_>) -> Result<Revision, Failure> {
        let mut bytes = Vec::new();
        write.encode(&mut bytes).context(|| "a write is too long".into())?;

        let (revision, _) = self.call(Rpc::Write(&bytes))?;
        Ok(revision)
    }

    /// Creates a revision with a put outside [`PREFIX`], and returns that revision.
    pub(super) fn touch(&mut self) -> Result<Revision, Failure> {
        self.write(&Write::Command(Command::Put(Put::new(b"bench", b"goes on"))))
    }

    pub(super) fn read(&mut self, query: &Query) -> Result<RangeReply, Failure> {
        match self.call(Rpc::Query(Box::new(query.clone())))?.1 {
            RpcReply::Range(reply) => Ok(reply),
            other => Err(Failure::new(format!("unexpected response: {other:?}"))),
        }
    }

    /// Makes a call of etcd's API, and drops the response.
    pub(super) fn post(&self, call: &str, body: &str) -> Result<(), Failure> {
        let copied = io::copy(&mut self.stream(call, body)?, &mut io::sink());
        copied.map(drop).context(|| format!("{call} has failed"))
    }

    /// Makes a call of etcd's API that must succeed, and returns the rest of its response.
    pub(super) fn stream(&self, call: &str, body: &str) -> Result<BufReader<TcpStream>, Failure> {
        let request = format!(
            "POST /v3/{call} HTTP/1.0\r\nHost: {}\r\nContent-Length: {}\r\n\r\n{body}",
            self.address,
            body.len()
        );

        let mut status = [0; "HTTP/1.0 200".len()];
        let exchanged = TcpStream::connect(&self.address).and_then(|mut stream| {
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(request.as_bytes())?;
            stream.read_exact(&mut status)?;
            Ok(BufReader::new(stream))
        });
        let stream = exchanged.context(|| format!("{call} has failed"))?;

        if !status.ends_with(b" 200") {
            return Err(Failure::new(format!("{call} has failed: {}", status.escape_ascii())));
        }
        Ok(stream)
    }
}

/// Returns a key like those of Kubernetes, below [`PREFIX`]. Consecutive numbers are far apart.
pub(super) fn pod(number: u64) -> Vec<u8> {
    let scattered = number.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    let rest = format!("namespace-{:03}/a-deployment-{scattered:016x}", scattered % 500);
    [PREFIX, rest.as_bytes()].concat()
}
