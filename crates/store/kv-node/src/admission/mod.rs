//! [`admit`]: the one way into a node, for every protocol and for the node itself.
//!
//! ```text
//! native protocol ------+
//! gRPC, JSON, probes ---+--> admit(caller, operation) --> event loop, or watch hub
//! other nodes ----------+     1. rights   2. limits
//! the node's own tasks -+
//! ```
//!
//! No `match` over an operation here has a wildcard, so a new operation does not compile until it
//! has an `Access` and a route.
//!
//! Admission gives each request its [`Principal`], and decides what the request alone can tell.
//! Leadership and the feature level are checked in `replica`. A user's rights are decided finally
//! by [`Store::authorize`](kv_store::Store::authorize), on the state that serves a read or applies
//! a write. Admission asks the same function first, so that a denied write costs no log entry.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use handoff::Sender;
use kv_proto::auth::{AuthCall, AuthCommand, AuthError, Credentials, MAX_NAME_BYTES, Privilege};
use kv_proto::certificates::CLOCK_SKEW_SECONDS;
use kv_proto::keyring::KeyringCommand;
use kv_proto::quota::QuotaCommand;
use kv_proto::{
    AdminCall, Caller, ClusterCommand, Command, Consistency, Forward, Limits, LogCommand,
    MemberCommand, Origin, Part, Principal, Proof, Rpc, RpcError, RpcRequest, Source, Transaction,
    Write, WriteId,
};
use kv_store::{Auth, Need};
use log::debug;
use raft_core::{Index, NodeId};

use crate::auth::is_signed;
use crate::replica::{Call, Denied, Event, Inspection, Inspector, Query, Request, RequestId};
use crate::reply::size as reply_size;
use crate::request_memory::SMALL_REQUEST_BYTES;
use crate::watches::{Searcher, WatchCall};

/// More than the envelopes of a write take: those of its origin and of its write ID.
const ENVELOPES_BYTES: usize = 112;

/// Anything that a node can be asked to do.
#[derive(Debug)]
pub enum Operation<'a> {
    /// A request, and the connection that its response goes to.
    Rpc(u64, RpcRequest<'a>),
    /// A look at the node's state, for metrics and probes.
    Inspect {
        inspector: Inspector,
        /// Whether the node must catch up with the leader first.
        is_linearizable: bool,
        /// When the node gives up, and drops the inspector.
        timeout: Duration,
    },
    /// Something that the gateway executes by itself.
    Gateway(Action),
}

/// What a client can do in the gateway without a request to the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Look at the status, the members or the alarms. Every user may.
    Observe,
    /// Maintain the node or the cluster. Only root may.
    Administer,
    /// Take a snapshot, which needs a privilege.
    Backup,
}

/// An admitted operation, and where it goes next.
#[derive(Debug)]
pub enum Admitted {
    Request(Request),
    Watch(WatchCall),
    /// To the leader, because the client cannot reach it.
    Forward(Box<Forwarded>),
    /// Nowhere: the entrance executes it by itself.
    InPlace,
}

/// A client's request that this node forwards if it is not the leader.
#[derive(Debug)]
pub struct Forwarded {
    pub caller: Caller,
    pub waiter: RequestId,
    pub timeout: Duration,
    pub body: Vec<u8>,
}

/// The kind of an operation, which decides whether another node may request it.
#[derive(Clone, Copy, Debug)]
enum Access {
    Discover,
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
/// An error is the response. `unix_millis` dates a write for the audit log.
pub fn admit(
    caller: Caller,
    operation: Operation<'_>,
    limits: &Limits,
    auth: &Auth,
    unix_millis: &dyn Fn() -> u64,
) -> Result<Admitted, RpcError> {
    let caller = match caller.principal().proof() {
        // A stream or a connection keeps its principal, but must not prolong a token's life.
        Some(Proof::Token { ends_at, .. }) if ends_at < u64::MAX && ends_at <= unix_millis() => {
            caller.identified_as(Principal::Invalid)
        }
        _ => caller,
    };

    let principal = caller.principal();
    let source = caller.source();
    admit_as(&Context { caller, principal, source, limits, auth, unix_millis }, operation)
}

/// As [`admit`], for a request of `size_bytes`.
#[inline]
pub fn admit_request(
    caller: Caller,
    connection: u64,
    request: RpcRequest<'_>,
    size_bytes: usize,
    limits: &Limits,
    auth: &Auth,
    unix_millis: &dyn Fn() -> u64,
) -> Result<Admitted, RpcError> {
    check_size(size_bytes, limits)?;
    admit(caller, Operation::Rpc(connection, request), limits, auth, unix_millis)
}

#[inline]
fn check_size(size_bytes: usize, limits: &Limits) -> Result<(), RpcError> {
    let size_bytes = size_bytes as u64;
    let limit_bytes = limits.max_request_bytes.into();
    if size_bytes > limit_bytes {
        return Err(RpcError::TooLarge { part: Part::Request, size_bytes, limit_bytes });
    }
    Ok(())
}

/// A request's sender, and the rules for it.
#[derive(Clone, Copy)]
struct Context<'a> {
    caller: Caller,
    /// The caller's own principal and source, unless a member forwards for someone else.
    principal: Principal,
    source: Source,
    limits: &'a Limits,
    auth: &'a Auth,
    unix_millis: &'a dyn Fn() -> u64,
}

#[inline]
fn admit_as(context: &Context<'_>, operation: Operation<'_>) -> Result<Admitted, RpcError> {
    let Context { caller, principal, auth, .. } = *context;
    let access = access(&operation);
    let is_permitted = match caller {
        // For clients, the rights of the principal decide.
        Caller::Client(..) | Caller::Local => true,
        // A watch would outlive the removal of the member.
        Caller::Member(_) => !matches!(access, Access::Watch),
        Caller::Joining => matches!(access, Access::Discover | Access::Join),
    };
    if !is_permitted {
        debug!("denied {access:?} access to {caller:?}");
        return Err(RpcError::NotPermitted);
    }

    match operation {
        Operation::Rpc(connection, request) => route(context, connection, request),
        Operation::Inspect { inspector, is_linearizable, timeout } => {
            let query = Query::Inspect(inspector, None);
            let call = if is_linearizable { Call::Read(query) } else { Call::Local(query) };
            // An inspection has no connection, so an error is dropped, and the inspector with it.
            Ok(Admitted::Request(Request { waiter: RequestId::default(), timeout, call }))
        }
        Operation::Gateway(action) => {
            let need = match action {
                Action::Observe => Need::AnyUser,
                Action::Administer => Need::Root,
                Action::Backup => Need::Privilege(Privilege::Backup),
            };
            auth.authorize(principal, need).map(|()| Admitted::InPlace)
        }
    }
}

/// Admits an [`Operation::Inspect`], and sends it to the event loop without waiting. The apply
/// thread calls `inspector`. If the operation is rejected, or the loop has stopped, `inspector` is
/// dropped without being called.
pub fn inspect(
    caller: Caller,
    events: &Sender<Event>,
    consistency: Consistency,
    timeout: Duration,
    inspector: impl Fn(Inspection<'_>) + Send + Sync + 'static,
) {
    let inspector = Inspector(Arc::new(inspector));
    let is_linearizable = consistency != Consistency::Stale;
    let operation = Operation::Inspect { inspector, is_linearizable, timeout };

    // An inspection has no size or date, and is open to everyone.
    let admitted = admit(caller, operation, &Limits::default(), &Auth::default(), &|| 0);
    if let Ok(Admitted::Request(request)) = admitted {
        let _ = events.send(Event::Requests(vec![request]));
    }
}

/// Returns the function through which the searches of watches reach the store.
pub fn searcher(events: &Sender<Event>) -> Searcher {
    let events = events.clone();
    Box::new(move |search| {
        // An inspector is shared, and a search runs once.
        let search = std::sync::Mutex::new(Some(search));
        inspect(Caller::Local, &events, Consistency::Stale, Duration::from_secs(10), move |node| {
            if let Some(search) = search.lock().ok().and_then(|mut search| search.take()) {
                search.run(node.store);
            }
        });
    })
}

fn access(operation: &Operation<'_>) -> Access {
    let call = match operation {
        Operation::Rpc(_, request) => &request.call,
        Operation::Inspect { .. } | Operation::Gateway(Action::Observe) => return Access::Monitor,
        Operation::Gateway(Action::Administer | Action::Backup) => return Access::Administer,
    };

    match call {
        Rpc::Write(bytes) => match operator_command(bytes) {
            Some(ClusterCommand::Members(MemberCommand::Add { .. })) => Access::Join,
            Some(_) => Access::Administer,
            None => Access::Write,
        },
        Rpc::WriteOnce(..) | Rpc::Outcome(_) | Rpc::Time | Rpc::Trace(_) => Access::Write,
        Rpc::Range(_) | Rpc::Query(_) | Rpc::Lease(_) | Rpc::Auth(_) => Access::Read,
        Rpc::Watch(_) | Rpc::WatchProgress | Rpc::EndWatch => Access::Watch,
        Rpc::Status | Rpc::Admin(AdminCall::Membership | AdminCall::Timeline) => Access::Discover,
        Rpc::Digests
        | Rpc::Admin(
            AdminCall::Health
            | AdminCall::Settings
            | AdminCall::SyncTime { .. }
            | AdminCall::RevisionAgo { .. }
            | AdminCall::RevisionAge { .. }
            | AdminCall::Quotas
            | AdminCall::Standby
            | AdminCall::StandbyNode(_)
            | AdminCall::Report(_),
        ) => Access::Monitor,
        Rpc::Backup(_) | Rpc::Log(_) | Rpc::Admin(AdminCall::TransferLeadership { .. }) => {
            Access::Administer
        }
        Rpc::Forward(_) => Access::Forward,
    }
}

/// Decodes a change of the members, settings, users, alarms, quotas or standby. Only a leader may
/// propose the other cluster commands: from a caller, they fail to decode as a [`Write`].
pub fn operator_command(bytes: &[u8]) -> Option<ClusterCommand> {
    use ClusterCommand::{Alarm, Auth, Describe, LimitMemory, Members, Quota, Settings, Standby};

    // Ordinary writes have no envelope, and need not be decoded twice.
    if LogCommand::feature_level(bytes) == 0 {
        return None;
    }

    match LogCommand::decode(bytes).ok()? {
        LogCommand::Cluster(
            command @ (Members(_)
            | Settings(_)
            | Auth(_)
            | Describe(..)
            | Alarm(_)
            | Standby(_)
            | Quota(_)
            | LimitMemory { .. }),
        ) => Some(command),
        _ => None,
    }
}

/// Checks a request against the limits, and translates it for its destination.
fn route(
    context: &Context<'_>,
    connection: u64,
    request: RpcRequest<'_>,
) -> Result<Admitted, RpcError> {
    let Context { principal, source, limits, auth, .. } = *context;
    let RpcRequest { id, timeout_millis, call, .. } = request;

    // One connection of a member carries the requests of many clients. A reservation of 10 MiB for
    // each response would let only seven of those requests run concurrently.
    let is_member = matches!(context.caller, Caller::Member(_));
    let reply_limits = if is_member { Limits::default() } else { *limits };

    let mut max_reply_bytes = reply_size::of_call(&call, &reply_limits);
    let mut max_copied_bytes = 0;
    let mut write = |id, bytes| {
        let write = Write::decode(bytes)?;
        max_reply_bytes = reply_size::of_write(&write, &reply_limits);
        max_copied_bytes = copying_puts(&write).saturating_mul(limits.max_value_bytes);
        write_call(context, id, &write, bytes)
    };

    let call = match call {
        // Without a login, a large write is neither decoded nor kept.
        Rpc::Write(bytes) | Rpc::WriteOnce(_, bytes) | Rpc::Trace(bytes)
            if bytes.len() > SMALL_REQUEST_BYTES
                && auth.authorize(principal, Need::AnyUser).is_err() =>
        {
            Query::Denied(Denied::AnyUser).into_call()
        }
        Rpc::Write(bytes) => match operator_command(bytes) {
            Some(command) => operator_call(context, command)?,
            None => write(None, bytes)?,
        },
        Rpc::WriteOnce(write_id, bytes) => write(Some(write_id), bytes)?,
        Rpc::Outcome(write_id) => {
            let mut command = context.begin_command(0);
            write_id.encode_question(&mut command)?;
            context.propose(Need::AnyUser, command)
        }
        Rpc::Trace(bytes) => {
            // The log gets these bytes without an envelope, which every other write needs.
            Command::decode(bytes)?.validate(limits)?;
            let mut command = context.begin_command(bytes.len());
            command.extend_from_slice(bytes);
            context.for_root(Call::Trace(command.into(), Query::Trace(Index::ZERO, Vec::new())))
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
        // The first step of a write, so it must not be denied on an outdated state either.
        Rpc::Time if auth.authorize(principal, Need::AnyUser).is_err() => {
            Query::Denied(Denied::AnyUser).into_call()
        }
        Rpc::Time => Query::Time.into_call(),
        Rpc::Status => Query::Status(None).into_call(),
        Rpc::Backup(backup) => Query::Backup(backup).into_call(),
        Rpc::Log(call) => Query::Log(call).into_call(),
        Rpc::Digests => Query::Digests(None).into_call(),
        Rpc::Auth(call) => auth_query(call)?.into_call(),
        Rpc::Admin(call @ AdminCall::TransferLeadership { to }) => {
            context.for_root(Call::TransferLeadership(to.map(NodeId::new), Query::Admin(call)))
        }
        Rpc::Admin(AdminCall::Health) => Query::Health(Box::default()).into_call(),
        // The timeline needs no right: the handshake reveals it to everyone.
        Rpc::Admin(AdminCall::Timeline) => return Ok(Admitted::InPlace),
        Rpc::Admin(
            call @ (AdminCall::Settings
            | AdminCall::Membership
            | AdminCall::SyncTime { .. }
            | AdminCall::RevisionAgo { .. }
            | AdminCall::RevisionAge { .. }
            | AdminCall::Quotas
            | AdminCall::Standby
            | AdminCall::StandbyNode(_)
            | AdminCall::Report(_)),
        ) => Query::Admin(call).into_call(),
        Rpc::Watch(watch) => {
            watch.validate(limits)?;
            if auth.authorize(principal, Need::Read(&watch.key, &watch.range_end)).is_ok() {
                return Ok(Admitted::Watch(WatchCall::Create(watch, principal, source)));
            }
            Query::Denied(Denied::Read(watch.key, watch.range_end)).into_call()
        }
        Rpc::WatchProgress => return Ok(Admitted::Watch(WatchCall::Progress)),
        Rpc::EndWatch => return Ok(Admitted::Watch(WatchCall::Cancel)),
        Rpc::Forward(forward) => {
            return admit_forwarded(context, connection, id, timeout_millis, forward);
        }
    };

    let waiter = RequestId {
        connection,
        request: id,
        max_reply_bytes,
        max_copied_bytes,
        arrived_nanos: 0,
        principal,
        source,
        is_forwarded: false,
    };
    let timeout = Duration::from_millis(timeout_millis.into());
    Ok(Admitted::Request(Request { waiter, timeout, call }))
}

/// Returns how many puts of a write may keep the value of their key, and so store it again.
fn copying_puts(write: &Write<'_>) -> u32 {
    fn of_transaction(transaction: &Transaction<'_>) -> u32 {
        let of_operation = |operation: &kv_proto::Operation<'_>| match operation {
            kv_proto::Operation::Put(put) => put.value.is_none().into(),
            kv_proto::Operation::Transaction(nested) => of_transaction(nested),
            _ => 0,
        };
        let then: u32 = transaction.then.iter().map(of_operation).sum();
        then.max(transaction.otherwise.iter().map(of_operation).sum())
    }

    match write {
        Write::Command(Command::Put(put)) => put.value.is_none().into(),
        Write::Transaction(transaction) => of_transaction(transaction),
        _ => 0,
    }
}

impl Context<'_> {
    /// Returns whether log entries name their origin. A cluster that never had a user needs none.
    #[inline]
    fn logs_origins(&self) -> bool {
        // A new leader may be sent a user before it has applied the entry that adds the first.
        self.auth.changes() > 0 || self.principal.user_id().is_some()
    }

    #[inline(never)]
    fn origin(&self) -> Origin {
        Origin::new(self.principal, self.source, (self.unix_millis)())
    }

    /// Returns the beginning of a log command, with space for a write of this size.
    #[inline]
    fn begin_command(&self, write_bytes: usize) -> Vec<u8> {
        let mut command = Vec::with_capacity(write_bytes + ENVELOPES_BYTES);
        if self.logs_origins() {
            self.origin().enclose(&mut command);
        }
        command
    }

    /// Returns the call that proposes a command, or that finds out why it is denied.
    #[inline]
    fn propose(&self, need: Need<'_>, command: impl Into<raft_core::Command>) -> Call {
        match self.auth.authorize(self.principal, need) {
            Ok(()) => Call::Write(command.into()),
            Err(_) => Query::Denied(Denied::Command(command.into())).into_call(),
        }
    }

    fn for_root(&self, call: Call) -> Call {
        match self.auth.authorize(self.principal, Need::Root) {
            Ok(()) => call,
            Err(_) => Query::Denied(Denied::Root).into_call(),
        }
    }
}

/// Validates a write, and copies it once, into memory that the log, the network and the store
/// share.
#[inline]
fn write_call(
    context: &Context<'_>,
    id: Option<WriteId>,
    write: &Write<'_>,
    bytes: &[u8],
) -> Result<Call, RpcError> {
    let limits = if id.is_some() { context.limits.for_long_writes() } else { *context.limits };
    write.validate(&limits)?;

    match write {
        // Without changes, there is nothing to replicate.
        Write::Transaction(transaction) if transaction.is_read_only() => {
            return Ok(Query::Transaction(bytes.into()).into_call());
        }
        Write::Command(_) if id.is_none() && !context.logs_origins() => {
            return Ok(context.propose(Need::Write(write), bytes));
        }
        Write::Command(_) | Write::Transaction(_) | Write::Lease(_) | Write::Import(_) => {}
    }

    // No envelope depends on the bytes behind it.
    let mut envelopes = context.begin_command(0);
    match id {
        Some(id) => id.enclose(&[], &mut envelopes)?,
        None => write.enclose(&[], &mut envelopes)?,
    }
    Ok(context.propose(Need::Write(write), concat(&envelopes, bytes)))
}

/// Joins two slices in their final allocation. Converting a `Vec` would copy them a second time.
fn concat(first: &[u8], second: &[u8]) -> Arc<[u8]> {
    let mut joined: Arc<[u8]> = std::iter::repeat_n(0, first.len() + second.len()).collect();
    let (front, back) = Arc::make_mut(&mut joined).split_at_mut(first.len());
    front.copy_from_slice(first);
    back.copy_from_slice(second);
    joined
}

/// Re-encodes an operator's command. The caller's own bytes could name any principal.
#[inline(never)]
fn operator_call(context: &Context<'_>, mut command: ClusterCommand) -> Result<Call, RpcError> {
    let mut bytes = context.begin_command(0);
    if let ClusterCommand::Standby(command) = &mut command {
        // Nodes compute the lag from this time, so it must not come from the mirror's clock.
        command.unix_millis = (context.unix_millis)();
    }

    // An invalid rule costs no log entry.
    if let ClusterCommand::Quota(change) = &command
        && let QuotaCommand::Set(rule) = &**change
    {
        rule.validate()?;
    }

    if let ClusterCommand::Auth(change) = &command {
        change.validate()?;

        // Also without authentication: a forged step could cut the members off from each other.
        if matches!(change, AuthCommand::Keyring(it) if it.is_for_nodes())
            && context.principal != Principal::Node
        {
            return Err(RpcError::NotPermitted);
        }

        if let AuthCommand::ChangePassword(change) = change
            && !is_signed(context.auth, change)
        {
            return Err(RpcError::NotPermitted);
        }

        if let AuthCommand::Keyring(KeyringCommand::Extend { expires_at, .. }) = change {
            check_renewal(context, *expires_at)?;
        }

        // A change without an effect costs no log entry either.
        if context.auth.authorize(context.principal, Need::Root).is_ok() {
            context.auth.check_effect(change)?;
        }

        // The audit log begins with the command that adds the first user.
        if !context.logs_origins() {
            context.origin().enclose(&mut bytes);
        }
    }

    command.encode(&mut bytes)?;
    Ok(context.propose(Need::Command(&LogCommand::Cluster(command)), bytes))
}

/// A holder must not record a later expiry than its renewal can have. That would hide the real one.
fn check_renewal(context: &Context<'_>, expires_at: u64) -> Result<(), RpcError> {
    let now_unix_seconds = (context.unix_millis)() / 1000;
    let certificate = context.principal.certificate().ok_or(RpcError::NotPermitted)?;
    let lifetime_seconds = context.auth.renewal_of(certificate, now_unix_seconds)?;

    let latest = now_unix_seconds + lifetime_seconds + CLOCK_SKEW_SECONDS;
    if expires_at <= latest { Ok(()) } else { Err(RpcError::NotPermitted) }
}

/// Anyone may log in, and logins wait in a queue, so they must be small.
#[inline(never)]
fn auth_query(call: Box<AuthCall>) -> Result<Query, RpcError> {
    let is_long = |text: &str| text.len() > MAX_NAME_BYTES;
    match &*call {
        AuthCall::Login(Credentials::Password { user, password })
            if is_long(user) || is_long(password.expose()) =>
        {
            Err(AuthError::LoginFailed.into())
        }
        AuthCall::PreparePassword { current, new }
            if is_long(current.expose()) || is_long(new.expose()) =>
        {
            Err(AuthError::PasswordTooLong.into())
        }
        _ => Ok(Query::Auth(call)),
    }
}

#[inline(never)]
fn admit_forwarded(
    context: &Context<'_>,
    connection: u64,
    id: u64,
    timeout_millis: u32,
    forward: Forward<'_>,
) -> Result<Admitted, RpcError> {
    let caller = context.caller;
    let Origin { principal, source, .. } = match caller {
        // The leader takes a member's word for who has sent a request, and decides by itself.
        Caller::Member(_) => Origin::from_bytes(forward.caller),
        _ if forward.caller.is_empty() => Origin::new(context.principal, context.source, 0),
        _ => return Err(RpcError::NotPermitted),
    };

    let body = forward.request;
    check_size(body.len(), context.limits)?;

    let request = RpcRequest::new(id, timeout_millis, RpcRequest::decode(body)?.call);
    let is_watch = matches!(request.call, Rpc::Watch(_));
    let unforwardable = || RpcError::invalid("this kind of request cannot be forwarded");
    // A backup belongs to one connection, and nesting would let a client exhaust the stack.
    if matches!(request.call, Rpc::Backup(_) | Rpc::Log(_) | Rpc::Forward(_)) {
        return Err(unforwardable());
    }

    let operation = Operation::Rpc(connection, request);
    match (admit_as(&Context { principal, source, ..*context }, operation)?, caller) {
        _ if is_watch => Err(unforwardable()),
        // Such a request must not take the memory for forwarding from callers with a login.
        (denied @ Admitted::Request(_), _)
            if body.len() > SMALL_REQUEST_BYTES
                && context.auth.authorize(principal, Need::AnyUser).is_err() =>
        {
            Ok(denied)
        }
        (Admitted::Request(Request { waiter, timeout, .. }), Caller::Client(..)) => {
            let body = body.to_vec();
            Ok(Admitted::Forward(Box::new(Forwarded { caller, waiter, timeout, body })))
        }
        // One hop only: nodes that disagree about the leader must not pass a request around.
        (admitted @ Admitted::Request(_), _) => Ok(admitted),
        _ => Err(unforwardable()),
    }
}
