//! How one attempt reaches a node: on a connection that the caller owns, or on a shared link.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future;
use kv_proto::auth::AuthError;
use kv_proto::{Limits, Rpc, RpcError, RpcReply, RpcResponse, StatusReply, Welcome};

use crate::answer::Answer;
use crate::attempt::{ATTEMPT_PARTS, Failure};
use crate::background::{sleep, within};
use crate::config::Config;
use crate::connection::{Connection, ConnectionError, Connector};
use crate::deadline::Deadline;
use crate::endpoints::{Endpoints, MEMBERS_INTERVAL};
use crate::link::{Link, Priority, SilenceLimits};
use crate::shared::SharedCluster;

/// How long a rejected client waits for the addresses of the other nodes. A node can reject a
/// request before it returns them, and without them a client that knows only this node could not go
/// to another one. A later attempt requests them again.
const MEMBERS_TIMEOUT: Duration = Duration::from_millis(250);

/// Even a call that is almost out of time gives a node this long.
const MIN_SILENCE: Duration = Duration::from_millis(100);

/// The connection of a session. Both variants hold `None` while disconnected.
#[derive(Debug)]
pub(crate) enum Transport {
    /// The futures of this variant block instead of waiting, so it needs no other thread.
    Own(Option<Box<OwnConnection>>),
    /// A link that other calls use too.
    Shared(Option<Arc<Link>>),
}

/// What a connected node has said about itself.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) limits: Limits,
    pub(crate) protocol_version: u16,
}

impl From<&Welcome> for Node {
    fn from(welcome: &Welcome) -> Self {
        Self { id: welcome.node_id, limits: welcome.limits, protocol_version: welcome.version }
    }
}

/// The request of one attempt.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) call: Rpc<'a>,
    /// The deadline of the whole call, not of this attempt: the server should give up only when the
    /// caller does.
    pub(crate) deadline: Deadline,
    /// Whether another attempt may follow. If not, this attempt waits until the deadline.
    pub(crate) may_resend: bool,
    pub(crate) priority: Priority,
}

impl Transport {
    pub(crate) fn is_connected(&self) -> bool {
        matches!(self, Self::Own(Some(_)) | Self::Shared(Some(_)))
    }

    pub(crate) fn disconnect(&mut self) {
        match self {
            Self::Own(own) => *own = None,
            Self::Shared(link) => *link = None,
        }
    }

    /// Connects to `address`, unless the connection is still open.
    pub(crate) async fn connect(
        &mut self,
        shared: &SharedCluster,
        address: &str,
        deadline: &Deadline,
    ) -> Result<Node, Failure> {
        match self {
            Self::Own(slot) => {
                let own = OwnConnection::reuse_or_open(
                    slot.take(),
                    &shared.connector,
                    address,
                    deadline,
                )?;
                Ok(slot.insert(own).connection.welcome().into())
            }
            Self::Shared(slot) => {
                *slot = None;
                let limits = silence_limits(shared, deadline);
                let left = deadline.remaining().unwrap_or_default();

                let link = shared.link(address, limits.retire);
                let ready = within(left, link.ready(limits)).await.ok_or(Failure::TimedOut)?;
                let node = Node::from(ready?);

                *slot = Some(link);
                Ok(node)
            }
        }
    }

    /// Sends a request after [`connect`](Self::connect), and waits for its response.
    pub(crate) async fn exchange(
        &mut self,
        request: Request<'_>,
        shared: &SharedCluster,
        endpoints: &mut Endpoints,
    ) -> Result<Answer<RpcReply>, Failure> {
        let config = &shared.connector.config;
        match self {
            Self::Own(slot) => OwnConnection::exchange(slot, request, config, endpoints),
            Self::Shared(None) => Err(Failure::TimedOut),
            Self::Shared(Some(link)) => {
                let deadline = request.deadline;
                let result = exchange_on(link, request, silence_limits(shared, &deadline)).await;
                let Err(Failure::Rejected(error)) = &result else { return result };

                if error.needs_login() && config.login().is_some() {
                    // A new link logs in once for all calls. The policy retries this error there.
                    link.retire();
                    return Err(Failure::Rejected(RpcError::Overwritten));
                }

                if error.is_temporary() && endpoints.all().len() == 1 {
                    within(members_deadline(&deadline).allowed(), link.members_known()).await;
                }
                result
            }
        }
    }
}

/// Sends a request on a shared link, and waits for its response or for the node's silence.
async fn exchange_on(
    link: &Link,
    request: Request<'_>,
    limits: SilenceLimits,
) -> Result<Answer<RpcReply>, Failure> {
    let Request { call, deadline, may_resend, priority } = request;
    let mut response = link.request(call, &deadline, priority)?;

    let timeout = async {
        if link.silence(limits, &deadline).await && !may_resend {
            sleep(deadline.remaining().unwrap_or_default()).await;
        }
        None
    };

    let result = future::or(async { Some((&mut response).await) }, timeout).await;
    result.unwrap_or_else(|| Err(response.time_out()))
}

/// Returns after how much silence a call leaves a node.
fn max_silence(deadline: &Deadline) -> Duration {
    deadline.part(ATTEMPT_PARTS).allowed().max(MIN_SILENCE)
}

fn silence_limits(shared: &SharedCluster, deadline: &Deadline) -> SilenceLimits {
    let leave = max_silence(deadline);
    SilenceLimits { leave, retire: leave.max(shared.patience()) }
}

fn members_deadline(deadline: &Deadline) -> Deadline {
    Deadline::after(deadline.remaining().unwrap_or_default().min(MEMBERS_TIMEOUT))
}

/// A connection with one caller.
#[derive(Debug)]
pub(crate) struct OwnConnection {
    connection: Connection,
    /// The node has not returned the addresses of the other nodes yet.
    awaits_members: bool,
    /// When these addresses were last requested. The request is sent together with the next one.
    members_asked: Instant,
}

impl OwnConnection {
    fn reuse_or_open(
        own: Option<Box<Self>>,
        connector: &Connector,
        address: &str,
        deadline: &Deadline,
    ) -> Result<Box<Self>, Failure> {
        if let Some(mut own) = own
            && own.connection.is_open()
        {
            if own.members_asked.elapsed() >= MEMBERS_INTERVAL {
                own.members_asked = Instant::now();
                for call in [Rpc::Status].into_iter().chain(connector.config.renewal()) {
                    own.connection.queue(call, deadline)?;
                }
            }
            return Ok(own);
        }

        let while_responsive = deadline.with_max_silence(max_silence(deadline));
        let mut connection = connector.open_pinned(address, &while_responsive)?;
        connection.queue(Rpc::Status, deadline)?;
        Ok(Box::new(Self { connection, awaits_members: true, members_asked: Instant::now() }))
    }

    /// Sends a request and waits for its response. Leaves the connection in `slot` only if the node
    /// has responded.
    fn exchange(
        slot: &mut Option<Box<Self>>,
        request: Request<'_>,
        config: &Config,
        endpoints: &mut Endpoints,
    ) -> Result<Answer<RpcReply>, Failure> {
        let Request { call, deadline, may_resend, .. } = request;
        let mut own = slot.take().ok_or(Failure::TimedOut)?;
        let mut silence = may_resend.then(|| max_silence(&deadline));
        let while_responsive = deadline.with_max_silence(silence.unwrap_or(Duration::MAX));

        let id = own.connection.queue(call, &deadline)?;
        own.connection.flush(&while_responsive)?;

        loop {
            let response = own.next_response(&deadline, silence);
            match response.map_err(|error| Failure::NoResponse(error.to_string()))? {
                RpcResponse::Done { id: done, header, reply } if done == id => {
                    *slot = Some(own);
                    return Ok(Answer { header, reply });
                }
                RpcResponse::Failed { id: failed, error } if failed == id => {
                    let error = own.log_in_again(config, error, &while_responsive);
                    if error.is_temporary() && endpoints.all().len() == 1 {
                        own.await_members(endpoints, &members_deadline(&deadline));
                    }
                    *slot = Some(own);
                    return Err(Failure::Rejected(error));
                }
                // A server responds to all requests that it has accepted before it shuts down.
                RpcResponse::Closing { error: error @ RpcError::ShuttingDown } => {
                    return Err(Failure::Rejected(error));
                }
                RpcResponse::Closing { error } => {
                    return Err(Failure::NoResponse(error.to_string()));
                }
                RpcResponse::Done { reply: RpcReply::Status(status), .. } => {
                    // The node is alive. If it is merely slow, the others are probably slow too. If
                    // it is partitioned, it will return an error. Both are reasons to keep waiting.
                    if own.awaits_members {
                        silence = None;
                    }
                    own.learn(endpoints, &status);
                }
                RpcResponse::Done { reply, .. } => config.note_renewal(&reply),
                // A late response to a request that this client has abandoned.
                _ => {}
            }
        }
    }

    /// Waits for any response. A quiet node is asked for its status, so that only one that hangs
    /// exceeds `max_silence`, and not one that waits for a disk.
    fn next_response(
        &mut self,
        deadline: &Deadline,
        max_silence: Option<Duration>,
    ) -> Result<RpcResponse, ConnectionError> {
        let Some(max_silence) = max_silence else { return self.connection.next_response(deadline) };

        // Most of the time is for the probe, which needs a round trip.
        let quarter = max_silence / 4;
        match self.connection.next_response(&deadline.with_max_silence(quarter)) {
            Err(ConnectionError::TimedOut) => {}
            result => return result,
        }

        let for_probe = deadline.with_max_silence(3 * quarter);
        self.connection.queue(Rpc::Status, deadline)?;
        self.connection.flush(&for_probe)?;
        self.connection.next_response(&for_probe)
    }

    /// Logs in if `error` asks for that: authentication was enabled, or the password was set again,
    /// since the connection was opened. Returns the error that the attempt ends with.
    fn log_in_again(&mut self, config: &Config, error: RpcError, deadline: &Deadline) -> RpcError {
        if !error.needs_login() {
            return error;
        }
        let Some(login) = config.login() else { return error };

        // The retry policy retries `NoLeader` on another node, and `Overwritten` on this one.
        let Ok(response) = self.round_trip(login, deadline) else { return RpcError::NoLeader };
        match response.into_result() {
            Ok(_) | Err(RpcError::Auth(AuthError::NotEnabled)) => RpcError::Overwritten,
            Err(error) => error,
        }
    }

    /// Sends `call`, and discards all responses but its own.
    fn round_trip(
        &mut self,
        call: Rpc<'_>,
        deadline: &Deadline,
    ) -> Result<RpcResponse, ConnectionError> {
        let id = self.connection.queue(call, deadline)?;
        self.connection.flush(deadline)?;

        loop {
            let response = self.connection.next_response(deadline)?;
            if response.id() == Some(id) {
                return Ok(response);
            }
        }
    }

    /// Waits for the addresses of the other nodes, if they are still on their way.
    fn await_members(&mut self, endpoints: &mut Endpoints, deadline: &Deadline) {
        while self.awaits_members {
            match self.connection.next_response(deadline) {
                Ok(RpcResponse::Done { reply: RpcReply::Status(status), .. }) => {
                    self.learn(endpoints, &status);
                }
                Ok(RpcResponse::Failed { .. } | RpcResponse::Closing { .. }) | Err(_) => return,
                Ok(_) => {}
            }
        }
    }

    fn learn(&mut self, endpoints: &mut Endpoints, status: &StatusReply) {
        self.awaits_members = false;
        endpoints.learn_members(status);
    }
}
