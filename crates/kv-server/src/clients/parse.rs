//! Parses the body of a frame into a request for the replica.

use std::time::Duration;

use kv_proto::{
    AdminCall, AnyCall, AnyRequest, Call, ClusterCommand, Command, Error, Forward, Limits,
    LogCommand, Part, Write,
};

use raft_core::{Index, NodeId};

use super::bounds::most_reply_bytes;
use super::callers::Caller;
use crate::replica::{self, Request, RequestId};
use crate::watches::WatchCall;

/// A request that does not go to the replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Exception {
    /// It is refused.
    Refused(Refusal),
    /// It is about the watch with this number.
    Watch(u64, WatchCall),
    /// It has this id, and asks for the timeline.
    Timeline(u64),
    /// Its client cannot reach the leader, so this node forwards it.
    Forward(Box<Forwarded>),
}

/// A valid request that this node forwards if it does not lead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Forwarded {
    pub(super) waiter: RequestId,
    pub(super) timeout: Duration,
    pub(super) body: Vec<u8>,
}

/// A request that is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// The id of the request. `None` if it cannot be decoded: then the connection must be closed.
    pub id: Option<u64>,
    /// The reason.
    pub error: Error,
}

/// Decodes a request, and checks it against the limits. The command of a write is copied once, into
/// memory that the log, the network and the store share.
///
/// # Errors
///
/// If the request is malformed, exceeds a limit, or does not go to the replica.
pub fn parse(connection: usize, body: &[u8], limits: &Limits) -> Result<Request, Exception> {
    parse_from(Caller::Client, connection, body, limits)
}

/// As [`parse`], for any caller.
pub(super) fn parse_from(
    caller: Caller,
    connection: usize,
    body: &[u8],
    limits: &Limits,
) -> Result<Request, Exception> {
    let request = AnyRequest::decode(body).map_err(|error| refuse(None, error))?;
    let id = request.id;
    caller.admit(&request.call).map_err(|error| refuse(Some(id), error))?;
    let watch_call = match request.call {
        AnyCall::Watch(watch) => {
            watch.validate(limits).map_err(|error| refuse(Some(id), error))?;
            WatchCall::Create(watch)
        }
        AnyCall::WatchProgress => WatchCall::Progress,
        AnyCall::EndWatch => WatchCall::Cancel,
        AnyCall::Admin(AdminCall::Timeline) => return Err(Exception::Timeline(id)),
        AnyCall::Forward(forward) => {
            let checked = check_forwarded(connection as u64, &request, forward, limits);
            let checked = checked.map_err(|error| refuse(Some(id), error))?;
            // One hop only: nodes that disagree about the leader must not pass a request around.
            if caller != Caller::Client {
                return Ok(checked);
            }
            let Request { waiter, timeout, .. } = checked;
            let body = forward.request.to_vec();
            return Err(Exception::Forward(Box::new(Forwarded { waiter, timeout, body })));
        }
        _ => {
            let checked = check(connection as u64, request, limits);
            return checked.map_err(|error| refuse(Some(id), error));
        }
    };
    Err(Exception::Watch(id, watch_call))
}

fn refuse(id: Option<u64>, error: Error) -> Exception {
    Exception::Refused(Refusal { id, error })
}

/// Checks the request inside `outer`.
#[inline(never)]
fn check_forwarded(
    connection: u64,
    outer: &AnyRequest<'_>,
    forward: Forward<'_>,
    limits: &Limits,
) -> Result<Request, Error> {
    let invalid = |reason: &str| Err(Error::InvalidOptions { reason: reason.to_owned() });
    // The request must not run with more rights than its caller has.
    if !forward.caller.is_empty() {
        return invalid("this release knows no users, so a forwarded request cannot name one");
    }
    let size_bytes = forward.request.len() as u64;
    let limit_bytes = u64::from(limits.max_request_bytes);
    if size_bytes > limit_bytes {
        return Err(Error::TooLarge { part: Part::Request, size_bytes, limit_bytes });
    }
    match AnyRequest::decode(forward.request)?.call {
        // These belong to one connection.
        AnyCall::Call(Call::Backup(_)) | AnyCall::Admin(AdminCall::Timeline) => {
            invalid("such a request cannot be forwarded")
        }
        call => check(connection, AnyRequest::new(outer.id, outer.timeout_millis, call), limits),
    }
}

/// Checks a decoded request of any client against the limits.
pub(crate) fn check(
    connection: u64,
    request: AnyRequest<'_>,
    limits: &Limits,
) -> Result<Request, Error> {
    let AnyRequest { id, timeout_millis, call, .. } = request;
    let write = match call {
        // Other commands in envelopes are for the cluster alone.
        AnyCall::Call(Call::Write(bytes)) if is_of_operator(bytes) => None,
        AnyCall::Call(Call::Write(bytes)) | AnyCall::Write(_, bytes) => Some(Write::decode(bytes)?),
        _ => None,
    };
    match (&call, &write) {
        (AnyCall::Write(..), Some(write)) => write.validate(&limits.with_long_values())?,
        (_, Some(write)) => write.validate(limits)?,
        (AnyCall::Call(Call::Range(range)), _) => range.validate(limits)?,
        (AnyCall::Query(query), _) => query.range.validate(limits)?,
        _ => {}
    }
    let most_reply_bytes = most_reply_bytes(&call, write.as_ref(), limits);
    let call = match call {
        AnyCall::Call(Call::Write(bytes)) => match &write {
            // Without changes, there is nothing to replicate.
            Some(Write::Transaction(transaction)) if transaction.is_read_only() => {
                replica::Query::Transaction(bytes.into()).into_call()
            }
            Some(write) if write.feature_level() > 0 => {
                let mut command = Vec::new();
                write.enclose(bytes, &mut command)?;
                replica::Call::Write(command.into())
            }
            // The log holds the bytes as they are.
            _ => replica::Call::Write(bytes.into()),
        },
        AnyCall::Write(identity, bytes) => match &write {
            Some(Write::Transaction(transaction)) if transaction.is_read_only() => {
                replica::Query::Transaction(bytes.into()).into_call()
            }
            _ => {
                let mut command = Vec::new();
                identity.enclose(bytes, &mut command)?;
                replica::Call::Write(command.into())
            }
        },
        AnyCall::Call(Call::Range(range)) => replica::Query::Range(range.into()).into_call(),
        AnyCall::Call(Call::Status) => replica::Query::Status(None).into_call(),
        AnyCall::Call(Call::Backup(backup)) => replica::Query::Backup(backup).into_call(),
        AnyCall::Call(Call::Digests) => replica::Query::Digests(None).into_call(),
        AnyCall::Query(query) => replica::Query::Range(*query).into_call(),
        AnyCall::Outcome(identity) => {
            let mut question = Vec::new();
            identity.encode_question(&mut question)?;
            replica::Call::Write(question.into())
        }
        AnyCall::Time => replica::Query::Time.into_call(),
        AnyCall::Lease(query) => replica::Query::Lease(query, 0).into_call(),
        AnyCall::Admin(call) => admin_call(call),
        AnyCall::Trace(command) => traced_call(command, limits)?,
        _ => {
            let reason = "this release does not answer such a request".to_owned();
            return Err(Error::InvalidOptions { reason });
        }
    };
    Ok(Request {
        waiter: RequestId { connection, request: id, most_reply_bytes, arrived_nanos: 0 },
        timeout: Duration::from_millis(u64::from(timeout_millis)),
        call,
    })
}

/// Kept apart, so that puts and gets do not carry its code.
#[inline(never)]
fn admin_call(call: AdminCall) -> replica::Call {
    let query = replica::Query::Admin(call);
    match call {
        AdminCall::TransferLeadership { to } => {
            replica::Call::TransferLeadership(to.map(NodeId::new), query)
        }
        AdminCall::Health => replica::Query::Health(Box::default()).into_call(),
        _ => query.into_call(),
    }
}

/// Only commands that every release knows can be traced, because the log has them as they are.
#[inline(never)]
fn traced_call(bytes: &[u8], limits: &Limits) -> Result<replica::Call, Error> {
    Command::decode(bytes)?.validate(limits)?;
    Ok(replica::Call::Trace(bytes.into(), replica::Query::Trace(Index::ZERO, Vec::new())))
}

/// Returns true for a command that changes the members or the settings of the cluster.
fn is_of_operator(bytes: &[u8]) -> bool {
    LogCommand::feature_level(bytes) > 0
        && matches!(
            LogCommand::decode(bytes),
            Ok(LogCommand::Cluster(ClusterCommand::Members(_) | ClusterCommand::Settings(_)))
        )
}
