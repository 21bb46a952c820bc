//! [`Gate`]: keeps etcd's clients away from a node that has not caught up since its start.
//!
//! Such a node would let reads time out and watches stay silent, although the other members are
//! healthy. So it behaves like a [waiting](crate::Waiting) node, and clients use another endpoint:
//!
//! | caller | while the gate is closed |
//! | --- | --- |
//! | a gRPC client that waits for the server's settings | gets none |
//! | any other call of etcd's API | `Unavailable`, and the connection closes |
//! | `/readyz`, `/health` | 503 |
//!
//! Most starts catch up within moments, and a client may have no other endpoint. So a request first
//! waits briefly for the gate to open. The gate never closes again.

use std::io::{self, ErrorKind};
use std::sync::{Arc, Once};
use std::time::Duration;

use kv_http2::Socket;
use log::info;
use tokio::io::AsyncReadExt;
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout};

use crate::node::{Node, NodeQueries};

/// How long a request waits for the gate. Its client needs time to try another endpoint.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// How often a request asks whether the first election is over.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum number of bytes that are read to find a client's first request.
const MAX_FIRST_BYTES: usize = 16 << 10;

/// Whether the node serves etcd's clients. Clones share their state.
#[derive(Clone, Debug)]
pub struct Gate(Arc<State>);

#[derive(Debug)]
struct State {
    opened: SetOnce<()>,
    /// Until then, a request also waits for an election.
    elected_by: Instant,
    /// Logs the first rejection. A quick start logs nothing.
    first_rejection: Once,
}

/// The reason for which a request is rejected.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("the node is waiting: it has not caught up with a leader since its start")]
pub(crate) struct Closed;

impl Gate {
    /// Returns a closed gate. During the first `election_time`, it rejects no request while there
    /// is no leader, because the whole cluster may be starting.
    pub fn closed(election_time: Duration) -> Self {
        let elected_by = Instant::now() + election_time;
        Self(Arc::new(State { opened: SetOnce::new(), elected_by, first_rejection: Once::new() }))
    }

    /// Returns a gate that is open from the start.
    pub fn opened() -> Self {
        let gate = Self::closed(Duration::ZERO);
        gate.open();
        gate
    }

    pub fn open(&self) {
        let was_closed = self.0.opened.set(()).is_ok();
        if was_closed && self.0.first_rejection.is_completed() {
            info!("serving etcd's clients from now on");
        }
    }

    pub fn is_open(&self) -> bool {
        self.0.opened.initialized()
    }

    /// Lets a request pass, if the gate is open or opens soon.
    pub(crate) async fn pass(&self, node: &NodeQueries<impl Node>) -> Result<(), Closed> {
        // The box keeps the timer out of the future of every later request.
        if self.is_open() { Ok(()) } else { Box::pin(self.wait(node)).await }
    }

    async fn wait(&self, node: &NodeQueries<impl Node>) -> Result<(), Closed> {
        while self.awaits_election(node).await {
            if self.opens_within(POLL_INTERVAL).await {
                return Ok(());
            }
        }
        if self.opens_within(MAX_WAIT).await {
            return Ok(());
        }

        self.0.first_rejection.call_once(|| {
            info!("not serving etcd's clients until this node has caught up with a leader");
        });
        Err(Closed)
    }

    async fn awaits_election(&self, node: &NodeQueries<impl Node>) -> bool {
        // A node that is too busy to respond is applying entries or a snapshot.
        Instant::now() < self.0.elected_by
            && timeout(MAX_WAIT, node.has_leader()).await == Ok(Ok(false))
    }

    async fn opens_within(&self, limit: Duration) -> bool {
        timeout(limit, self.0.opened.wait()).await.is_ok()
    }

    /// Delays the handshake of an HTTP/2 connection until the gate opens or a request arrives.
    /// Appends what it reads to `input`.
    ///
    /// gRPC's libraries take a server's settings for readiness, and send no request before those.
    /// Browsers and probes do not wait for the settings.
    pub(crate) async fn hold_handshake(
        &self,
        socket: &mut Socket,
        input: &mut Vec<u8>,
    ) -> io::Result<()> {
        while !kv_http2::has_request(input) {
            tokio::select! {
                biased;
                () = self.0.opened.wait() => break,
                count = socket.read_buf(input), if input.len() < MAX_FIRST_BYTES => if count? == 0 {
                    return Err(ErrorKind::UnexpectedEof.into());
                },
            }
        }
        Ok(())
    }
}
