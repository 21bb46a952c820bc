//! Online backups: the whole store, fetched from one node in chunks.
//!
//! A snapshot consists of numbered *pieces*, each with its own checksum.

use std::collections::VecDeque;
use std::time::Duration;

use kv_proto::{BackupPiece, BackupRequest, Consistency, Header, Rpc, RpcReply, RpcResponse};

use crate::answer::WRONG_REPLY;
use crate::client::Client;
use crate::connection::{Connection, ConnectionError};
use crate::deadline::Deadline;
use crate::error::{Error, Reason};
use crate::pin::OpenError;

/// Number of pieces requested in advance: enough to keep the connection busy, few enough to need
/// little memory.
const MAX_IN_FLIGHT: usize = 4;

/// Backup options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BackupOptions {
    /// The required consistency. By default, the backup contains every write acknowledged before it
    /// started. [`Consistency::Stale`] also allows backing up a partitioned node.
    pub consistency: Consistency,
}

/// A backup in progress. Yields chunks in order, each within the client's timeout, and stops at the
/// first error. Concatenated, they form the backup file; this type does not verify them.
#[derive(Debug)]
pub struct Backup {
    connection: Connection,
    header: Header,
    timeout: Duration,
    consistency: Consistency,
    /// The first piece, which [`Client::backup`] has already received.
    first: Option<BackupPiece>,
    /// The number of the next piece to request.
    next: u64,
    /// The IDs of the requests that have no response yet, oldest first.
    in_flight: VecDeque<u64>,
    is_over: bool,
}

impl Client {
    /// Starts a backup on a new connection to the first node that can provide one.
    ///
    /// # Errors
    ///
    /// [`Error::Unavailable`] with the last node's error, or [`Error::Server`] if not retryable.
    pub fn backup(&self, options: BackupOptions) -> Result<Backup, Error> {
        let timeout = self.options().timeout;
        let deadline = Deadline::after(timeout);
        let mut last_failure = (String::new(), Reason::from(ConnectionError::TimedOut));

        let mut foreign = None;
        let mut has_found_own = false;

        let addresses = self.endpoints().all();
        for (tried, address) in addresses.iter().enumerate() {
            // A node that hangs must leave time for the remaining ones.
            let untried = u32::try_from(addresses.len() - tried).unwrap_or(u32::MAX);
            let attempt_deadline = deadline.part(untried);

            let opened = self.connector().open_admitted(address, &attempt_deadline);
            match &opened {
                Err(OpenError::Mismatch(why)) if why.is_foreign() => foreign = Some(*why),
                Ok(_) | Err(OpenError::Mismatch(_)) => has_found_own = true,
                Err(OpenError::Connection(_)) => {}
            }

            let begin = |it| Backup::begin(it, timeout, options, &attempt_deadline);
            match opened.map_err(OpenError::flatten).and_then(begin) {
                Ok(backup) => return Ok(backup),
                Err(ConnectionError::Refused(error)) if !error.is_temporary() => {
                    return Err(Error::Server(error));
                }
                Err(error @ ConnectionError::Unreachable(_)) => {
                    last_failure = (address.clone(), Reason::from(error).with_hint());
                }
                Err(error) => last_failure = (address.clone(), error.into()),
            }
        }

        if let Some(why) = foreign.filter(|_| !has_found_own) {
            return Err(why.into_permanent());
        }

        let (address, reason) = last_failure;
        Err(Error::Unavailable { waited: deadline.allowed(), address, reason })
    }
}

impl Backup {
    /// Fetches the first piece, to see whether the node provides a backup.
    fn begin(
        mut connection: Connection,
        timeout: Duration,
        options: BackupOptions,
        deadline: &Deadline,
    ) -> Result<Self, ConnectionError> {
        let consistency = options.consistency;
        let id = connection.queue(request(0, consistency), deadline)?;
        connection.flush(deadline)?;
        let (header, first) = piece(connection.next_response(deadline)?, id)?;

        let is_over = first.is_last;
        Ok(Self {
            connection,
            header,
            timeout,
            consistency,
            first: Some(first),
            next: 1,
            in_flight: VecDeque::new(),
            is_over,
        })
    }

    /// Returns the source of the backup and its starting revision. It may contain later ones too.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the address of the node.
    pub fn address(&self) -> &str {
        self.connection.address()
    }

    /// Refills the pipeline of requests, and waits for the oldest one.
    fn fetch(&mut self) -> Result<BackupPiece, ConnectionError> {
        let deadline = Deadline::after(self.timeout);
        while self.in_flight.len() < MAX_IN_FLIGHT {
            let id = self.connection.queue(request(self.next, self.consistency), &deadline)?;
            self.in_flight.push_back(id);
            self.next += 1;
        }
        self.connection.flush(&deadline)?;

        let response = self.connection.next_response(&deadline)?;
        let id = self.in_flight.pop_front().unwrap_or_default();
        let (_, piece) = piece(response, id)?;
        Ok(piece)
    }
}

impl Iterator for Backup {
    type Item = Result<BackupPiece, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(first) = self.first.take() {
            return Some(Ok(first));
        }
        if self.is_over {
            return None;
        }

        let fetched = self.fetch();
        self.is_over = fetched.as_ref().map_or(true, |piece| piece.is_last);
        Some(fetched.map_err(|error| error.at(self.connection.address(), self.timeout)))
    }
}

fn request(piece: u64, consistency: Consistency) -> Rpc<'static> {
    Rpc::Backup(BackupRequest { piece, consistency })
}

/// Extracts the piece from the response to request `id`.
fn piece(response: RpcResponse, id: u64) -> Result<(Header, BackupPiece), ConnectionError> {
    match (response.id(), response.into_result()?) {
        (done, (header, RpcReply::Backup(piece))) if done == Some(id) => Ok((header, piece)),
        _ => Err(ConnectionError::Foreign(WRONG_REPLY.into())),
    }
}
