//! [`admit`]: the one way into a node, for every protocol and for the node itself.
//!
//! ```text
//! native protocol (clients/) ----+
//! gRPC, JSON, probes (gateway/) -+--> admit(caller, operation) --> event loop, or watch hub
//! other nodes (clients/) --------+     1. rights   2. limits
//! the node's own tasks ----------+
//! ```
//!
//! No `match` over an operation here has a wildcard, so a new operation does not compile until it
//! has an [`Access`] and a route.
//!
//! Admission decides from the request alone. What depends on the node's state is decided later:
//! leadership and the feature level in `replica`, and the rest when the entry is applied.

mod reply_size;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use handoff::Sender;
use kv_gateway::Action;
use kv_proto::{
    AdminCall, Caller, ClusterCommand, Command, Forward, Limits, LogCommand, MemberCommand, Part,
    Rpc, RpcError, RpcRequest, Write, WriteId,
};
use log::debug;
use raft_core::{Index, NodeId};

pub(crate) use self::reply_size::{range_reply_bytes, reply_bytes};
use crate::replica::{Call, Event, Inspection, Inspector, Query, Request, RequestId};
use crate::watches::WatchCall;

/// Anything that a node can be asked to do.
#[derive(Debug)]
pub enum Operation<'a> {
    /// A request, and the connection that its response goes to.
    Rpc(u64, RpcRequest<'a>),
    /// A look at the node's state, for metrics and probes.
    Inspect {
        /// Gets the state.
        inspector: Inspector,
        /// Whether the node must catch up with the leader first.
        is_linearizable: bool,
        /// When the node gives up, and drops the inspector.
        timeout: Duration,
    },
    /// Something that the gateway executes by itself.
    Gateway(Action),
}

/// An admitted operation, and where it goes next.
#[derive(Debug)]
pub enum Admitted {
    /// To the event loop.
    Request(Request),
    /// To the watch hub.
    Watch(WatchCall),
    /// To the leader, because the client cannot reach it.
    Forward(Box<Forwarded>),
    /// Nowhere: the entrance executes it by itself.
    InPlace,
}

/// A client's request that this node forwards if it is not the leader.
#[derive(Debug)]
pub struct Forwarded {
    pub(crate) caller: Caller,
    pub(crate) waiter: RequestId,
    pub(crate) timeout: Duration,
    pub(crate) body: Vec<u8>,
}

/// The right that an operation needs.
#[derive(Clone, Copy, Debug)]
enum Access {
    /// Learn who the members are.
    Discover,
    /// Add a member.
    Join,
    Read,
    Write,
    Watch,
    Monitor,
    Administer,
    /// Send a request through this node. The inner request needs its own right.
    Forward,
}

/// Checks that `caller` may perform `operation` and that it is within `limits`, and routes it.
///
/// # Errors
///
/// The response to the operation, if it is rejected.
pub fn admit(
    caller: Caller,
    operation: Operation<'_>,
    limits: &Limits,
) -> Result<Admitted, RpcError> {
    let access = access(&operation);
    let is_permitted = match caller {
        // There are no users, so anyone who reaches the client port has every right.
        Caller::Client(_) | Caller::Local => true,
        // A watch would outlive the removal of the member.
        Caller::Member(_) => !matches!(access, Access::Watch),
        Caller::Joining => matches!(access, Access::Discover | Access::Join),
    };
    if !is_permitted {
        debug!("denied {access:?} access to {caller:?}");
        return Err(RpcError::NotPermitted);
    }
    match operation {
        Operation::Rpc(connection, request) => route(caller, connection, request, limits),
        Operation::Inspect { inspector, is_linearizable, timeout } => {
            let query = Query::Inspect(inspector, None);
            let call = if is_linearizable { Call::Read(query) } else { Call::Local(query) };
            // It belongs to no connection, so an error is dropped, and the inspector with it.
            Ok(Admitted::Request(Request { waiter: RequestId::default(), timeout, call }))
        }
        Operation::Gateway(_) => Ok(Admitted::InPlace),
    }
}

/// Admits an [`Operation::Inspect`], and sends it to the event loop. If it is rejected, or the loop
/// has stopped, `inspector` is dropped without being called.
pub(crate) fn inspect(
    caller: Caller,
    events: &Sender<Event>,
    is_linearizable: bool,
    timeout: Duration,
    inspector: impl Fn(Inspection<'_>) + Send + Sync + 'static,
) {
    let inspector = Inspector(Arc::new(inspector));
    let operation = Operation::Inspect { inspector, is_linearizable, timeout };
    if let Ok(Admitted::Request(request)) = admit(caller, operation, &Limits::default()) {
        let _ = events.send(Event::Requests(vec![request]));
    }
}

fn access(operation: &Operation<'_>) -> Access {
    let call = match operation {
        Operation::Rpc(_, request) => &request.call,
        Operation::Inspect { .. } => return Access::Monitor,
        Operation::Gateway(Action::RenewLease(_)) => return Access::Write,
        Operation::Gateway(Action::ChangeAlarm) => return Access::Administer,
    };
    match call {
        Rpc::Write(bytes) => operator_access(bytes).unwrap_or(Access::Write),
        Rpc::WriteOnce(..) | Rpc::Outcome(_) | Rpc::Time | Rpc::Trace(_) => Access::Write,
        Rpc::Range(_) | Rpc::Query(_) | Rpc::Lease(_) => Access::Read,
        Rpc::Watch(_) | Rpc::WatchProgress | Rpc::EndWatch => Access::Watch,
        Rpc::Status | Rpc::Admin(AdminCall::Membership | AdminCall::Timeline) => Access::Discover,
        Rpc::Digests
        | Rpc::Admin(AdminCall::Health | AdminCall::Settings | AdminCall::SyncTime { .. }) => {
            Access::Monitor
        }
        Rpc::Backup(_) | Rpc::Admin(AdminCall::TransferLeadership { .. }) => Access::Administer,
        Rpc::Forward(_) => Access::Forward,
    }
}

/// Returns the right for a change of the members or the settings. Only a leader may propose the
/// other cluster commands: from a caller, they fail to decode as a [`Write`].
fn operator_access(bytes: &[u8]) -> Option<Access> {
    // Ordinary writes have no envelope, and need not be decoded twice.
    if LogCommand::feature_level(bytes) == 0 {
        return None;
    }
    let LogCommand::Cluster(command) = LogCommand::decode(bytes).ok()? else { return None };
    match command {
        ClusterCommand::Members(MemberCommand::Add { .. }) => Some(Access::Join),
        ClusterCommand::Members(_) | ClusterCommand::Settings(_) => Some(Access::Administer),
        _ => None,
    }
}

/// Checks a request against the limits, and translates it for its destination.
fn route(
    caller: Caller,
    connection: u64,
    request: RpcRequest<'_>,
    limits: &Limits,
) -> Result<Admitted, RpcError> {
    let RpcRequest { id, timeout_millis, call, .. } = request;
    let mut most_reply_bytes = reply_size::of_call(&call, limits);
    let mut write = |id, bytes| {
        let write = Write::decode(bytes)?;
        most_reply_bytes = reply_size::of_write(&write, limits);
        write_call(id, &write, bytes, limits)
    };
    let call = match call {
        Rpc::Write(bytes) if operator_access(bytes).is_some() => Call::Write(bytes.into()),
        Rpc::Write(bytes) => write(None, bytes)?,
        Rpc::WriteOnce(write_id, bytes) => write(Some(write_id), bytes)?,
        Rpc::Outcome(write_id) => {
            let mut command = Vec::new();
            write_id.encode_question(&mut command)?;
            Call::Write(command.into())
        }
        Rpc::Trace(bytes) => {
            // The log gets these bytes without an envelope, so every release must know them.
            Command::decode(bytes)?.validate(limits)?;
            Call::Trace(bytes.into(), Query::Trace(Index::ZERO, Vec::new()))
        }
        Rpc::Range(range) => {
            range.validate(limits)?;
            Query::Range(range.into()).into_call()
        }
        Rpc::Query(query) => {
            query.range.validate(limits)?;
            Query::Range(*query).into_call()
        }
        Rpc::Lease(query) => Query::Lease(query, 0).into_call(),
        Rpc::Time => Query::Time.into_call(),
        Rpc::Status => Query::Status(None).into_call(),
        Rpc::Backup(backup) => Query::Backup(backup).into_call(),
        Rpc::Digests => Query::Digests(None).into_call(),
        Rpc::Admin(call @ AdminCall::TransferLeadership { to }) => {
            Call::TransferLeadership(to.map(NodeId::new), Query::Admin(call))
        }
        Rpc::Admin(AdminCall::Health) => Query::Health(Box::default()).into_call(),
        Rpc::Admin(AdminCall::Timeline) => return Ok(Admitted::InPlace),
        Rpc::Admin(
            call @ (AdminCall::Settings | AdminCall::Membership | AdminCall::SyncTime { .. }),
        ) => Query::Admin(call).into_call(),
        Rpc::Watch(watch) => {
            watch.validate(limits)?;
            return Ok(Admitted::Watch(WatchCall::Create(watch)));
        }
        Rpc::WatchProgress => return Ok(Admitted::Watch(WatchCall::Progress)),
        Rpc::EndWatch => return Ok(Admitted::Watch(WatchCall::Cancel)),
        Rpc::Forward(forward) => {
            let inner = RpcRequest::new(id, timeout_millis, unwrap(forward, limits)?);
            return admit_forwarded(caller, connection, inner, forward.request, limits);
        }
    };
    let waiter = RequestId { connection, request: id, most_reply_bytes, arrived_nanos: 0 };
    let timeout = Duration::from_millis(timeout_millis.into());
    Ok(Admitted::Request(Request { waiter, timeout, call }))
}

/// Validates a write, and copies it once, into memory that the log, the network and the store
/// share.
#[inline]
fn write_call(
    id: Option<WriteId>,
    write: &Write<'_>,
    bytes: &[u8],
    limits: &Limits,
) -> Result<Call, RpcError> {
    write.validate(&if id.is_some() { limits.with_long_values() } else { *limits })?;
    let mut command = Vec::new();
    match (id, write) {
        // Without changes, there is nothing to replicate.
        (_, Write::Transaction(transaction)) if transaction.is_read_only() => {
            return Ok(Query::Transaction(bytes.into()).into_call());
        }
        (Some(id), _) => id.enclose(bytes, &mut command)?,
        (None, Write::Command(_)) => return Ok(Call::Write(bytes.into())),
        (None, Write::Transaction(_) | Write::Lease(_) | Write::Import(_)) => {
            write.enclose(bytes, &mut command)?;
        }
    }
    Ok(Call::Write(command.into()))
}

/// Returns the operation inside a forwarded request.
#[inline(never)]
fn unwrap<'a>(forward: Forward<'a>, limits: &Limits) -> Result<Rpc<'a>, RpcError> {
    // The request must not run with more rights than the named user would have.
    if !forward.caller.is_empty() {
        return Err(RpcError::invalid("a forwarded request names a user, but there are no users"));
    }
    let (size_bytes, limit_bytes) = (forward.request.len() as u64, limits.max_request_bytes.into());
    if size_bytes > limit_bytes {
        return Err(RpcError::TooLarge { part: Part::Request, size_bytes, limit_bytes });
    }
    Ok(RpcRequest::decode(forward.request)?.call)
}

#[inline(never)]
fn admit_forwarded(
    caller: Caller,
    connection: u64,
    request: RpcRequest<'_>,
    body: &[u8],
    limits: &Limits,
) -> Result<Admitted, RpcError> {
    let unforwardable = || RpcError::invalid("this kind of request cannot be forwarded");
    // A backup belongs to one connection, and nesting would let a client exhaust the stack.
    if matches!(request.call, Rpc::Backup(_) | Rpc::Forward(_)) {
        return Err(unforwardable());
    }
    match (admit(caller, Operation::Rpc(connection, request), limits)?, caller) {
        (Admitted::Request(Request { waiter, timeout, .. }), Caller::Client(_)) => {
            let body = body.to_vec();
            Ok(Admitted::Forward(Box::new(Forwarded { caller, waiter, timeout, body })))
        }
        // One hop only: nodes that disagree about the leader must not pass a request around.
        (admitted @ Admitted::Request(_), _) => Ok(admitted),
        _ => Err(unforwardable()),
    }
}
