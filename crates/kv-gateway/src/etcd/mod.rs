//! etcd's API, version 3, with gRPC and with JSON.
//!
//! `api.tsv` lists every method, message and field. [`messages`] is generated from it, and `schema`
//! reads it for everything that works with any message. `Etcd` finds the method of a request.
//! Each service has a file: `kv` with `transaction`, `ranges` and `long_answers`; `watch` with
//! `backlog`; `lease`; `cluster`; `maintenance` with `snapshot` and `alarms`; `auth`; and `queue`
//! for locks and elections. `about` has the services of gRPC itself, `founding` the cluster id.
//!
//! `grpc` and `json` are the two forms of a request. Both end in `Etcd::call`, or, for a method
//! with many messages, in `Etcd::stream`. `from_json` converts requests, and `nested` decodes deep
//! transactions. `delivery` and `lists` send large responses in pieces. `meters` counts calls.
//! `direct` is a short cut for the most frequent calls.
//!
//! `status` has the errors. Clients compare their texts, and the headers and revisions of answers
//! decide what a client does next, so that both are exactly those of etcd.

mod about;
mod alarms;
mod auth;
pub(crate) mod cluster;
mod convert;
mod delivery;
mod direct;
mod founding;
mod from_json;
mod grpc;
mod json;
mod kv;
mod large_revision;
mod lease;
mod lists;
mod long_answers;
mod maintenance;
mod meters;
mod nested;
mod queue;
mod ranges;
mod reconfiguration;
mod schema;
mod snapshot;
mod status;
mod stream;
mod transaction;
mod watch;
mod watch_events;
mod watch_stream;

use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub use etcd_messages as messages;
use hyper::Response;
use hyper::body::Bytes;
use kv_node::memory::ResponseMemory;
use kv_proto::{Caller, Header};
use prost::Message;
use tokio::sync::Semaphore;

use self::delivery::Unary;
use self::lease::Renewals;
use self::messages::ResponseHeader;
use self::meters::Metered;
use self::schema::SCHEMA;
use self::status::{Code, NO_LEADER, Result, STOPPED, Status};
use self::stream::{Answers, Format, Requests};
use crate::body::Body;
use crate::calls::{Calls, raise};
use crate::drain::Drain;
use crate::node::{Node, Questions};
use crate::report::Report;
use crate::settings::Settings;

pub(crate) use self::auth::{grpc_token, token};
pub(crate) use self::grpc::{Call as GrpcCall, explain_refusal, grpc_unavailable, is_grpc};
pub(crate) use self::json::{json_unavailable, method as json_method};
pub(crate) use self::meters::{CODE_NAMES, Meters};

/// The version of etcd whose API the node follows. Clients compare it with the version that they
/// need, and expect numbers.
pub const VERSION: &str = "3.7.4";

/// The same for the cluster: without the last part, as etcd has it.
pub(crate) const CLUSTER_VERSION: &str = "3.7.0";

/// A stream that needs a leader looks for one once in an election timeout, but no more often than
/// with the default timing of etcd.
const MIN_LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The number of failed checks in a row that end such a stream. An election must not.
const LEADER_CHECKS: usize = 3;

/// How long a node may take to connect to the other members, as it does after its start.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The time between two looks at those connections.
const QUORUM_CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct Etcd<N: Node> {
    calls: Calls<N>,
    pub(crate) node: Questions<N>,
    member_id: u64,
    /// The client's connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// The thread's own, like `renewals`.
    drain: Drain,
    renewals: Arc<Renewals>,
    /// The token that the caller has presented.
    token: Option<hyper::header::HeaderValue>,
    /// This service for the last request of the connection that had credentials.
    last_sender: Mutex<Option<Arc<Self>>>,
    shared: Arc<Shared>,
}

/// The rest of the state that all callers share, on all threads.
struct Shared {
    settings: Settings,
    /// The cluster id in headers is final.
    is_founded: AtomicBool,
    /// The highest term in any response. Some clients leave a node whose term goes down, which may
    /// happen because some responses come from other nodes.
    term: AtomicU64,
    /// The highest compaction at revision 0 or 1, which the store does not record; otherwise -1.
    first_compaction: AtomicI64,
    memory: ResponseMemory,
    /// One permit, for the response that is being assembled as a whole. Its size has no limit, and
    /// it counts against `memory` only when it is complete, or it could wait for itself.
    assembly: Semaphore,
    snapshots: Semaphore,
    meters: Arc<Meters>,
}

impl<N: Node> Etcd<N> {
    /// Creates the service with the node itself as its caller.
    pub(crate) fn new(node: Arc<N>, settings: Settings) -> Self {
        let memory = node.response_memory();
        Self {
            calls: Calls::new(Arc::clone(&node), settings.answer_timeout),
            node: Questions::new(node, settings.answer_timeout),
            member_id: settings.node_id,
            drain: Drain::default(),
            renewals: Arc::default(),
            is_encrypted: false,
            token: None,
            last_sender: Mutex::default(),
            shared: Arc::new(Shared {
                settings,
                is_founded: AtomicBool::new(false),
                term: AtomicU64::new(0),
                first_compaction: AtomicI64::new(-1),
                memory,
                assembly: Semaphore::new(1),
                snapshots: Semaphore::new(snapshot::MAX_SNAPSHOTS),
                meters: Arc::new(Meters::new()),
            }),
        }
    }

    /// Returns the service for the node itself on another thread.
    pub(crate) fn for_thread(&self, thread: usize) -> Self {
        let (calls, drain) = (self.calls.for_thread(thread), Drain::default());
        Self { calls, drain, renewals: Arc::default(), ..self.for_caller(Caller::Local) }
    }

    pub(crate) fn for_caller(&self, caller: Caller) -> Self {
        Self {
            calls: self.calls.for_caller(caller),
            node: self.node.for_caller(caller),
            member_id: self.member_id,
            is_encrypted: self.is_encrypted,
            drain: self.drain.clone(),
            renewals: Arc::clone(&self.renewals),
            token: None,
            last_sender: Mutex::default(),
            shared: Arc::clone(&self.shared),
        }
    }

    pub(crate) fn calls(&self) -> &Calls<N> {
        &self.calls
    }

    pub(crate) fn settings(&self) -> &Settings {
        &self.shared.settings
    }

    pub(crate) fn drain(&self) -> &Drain {
        &self.drain
    }

    pub(crate) fn meters(&self) -> &Arc<Meters> {
        &self.shared.meters
    }

    pub(crate) fn answer(self: &Arc<Self>, call: GrpcCall) -> impl Future<Output = Response<Body>> {
        let metered = self.meters().start(call.path.path());
        self.answer_metered(call, metered)
    }

    async fn answer_metered(
        self: &Arc<Self>,
        mut call: GrpcCall,
        metered: Metered,
    ) -> Response<Body> {
        let path = call.path.path();
        let limits = match call.limits {
            Ok(limits) => limits,
            Err(status) => return grpc::answer(metered.finish(Err(status))),
        };
        if limits.needs_leader && !self.calls.has_leader().await {
            return grpc::answer(metered.finish(Err(NO_LEADER)));
        }
        if is_stream(path) {
            let (answers, body) = Answers::new(Format::Grpc, self.meters(), &metered);
            let requests = Requests::grpc(call.messages, self.meters(), &metered);
            self.spawn_stream(path.to_owned(), requests, answers, limits, metered);
            return grpc::respond(body);
        }
        let answer = pin!(async { self.call(path, call.messages.only().await?).await });
        let answer = match limits.timeout {
            Some(timeout) => {
                tokio::time::timeout(timeout, answer).await.unwrap_or(Err(DEADLINE_EXCEEDED))
            }
            None => answer.await,
        };
        self.respond(path, answer, metered)
    }

    /// Returns the response to a call of gRPC that has one answer.
    fn respond(
        self: &Arc<Self>,
        path: &str,
        answer: Result<Unary>,
        metered: Metered,
    ) -> Response<Body> {
        match answer {
            Ok(Unary::Small(message)) => {
                self.meters().sent_bytes.inc_by(message.len() as u64);
                grpc::answer(metered.finish(Ok(message)))
            }
            Ok(Unary::Large(large)) => grpc::respond(self.deliver(large, Format::Grpc, metered)),
            // etcd's Go client logs in whenever it resumes a watch. If that fails with a text that
            // it knows, it forgets the code, and gives the watch up instead of retrying.
            Err(Status { code: Code::Unavailable, message }) if path.ends_with("/Authenticate") => {
                let message = format!("{message}; retry the login");
                grpc::answer(metered.finish(Err(Status::with_text(Code::Unavailable, message))))
            }
            Err(status) => grpc::answer(metered.finish(Err(status))),
        }
    }

    /// Answers a method that has one request, which is encoded, and one answer.
    async fn call(self: &Arc<Self>, path: &str, request: Bytes) -> Result<Unary> {
        self.meters().received_bytes.inc_by(request.len() as u64);
        if self.needs_founding(path) {
            Box::pin(self.await_founding()).await?;
        }
        let message = match path {
            GET => return self.serve_range(grpc::decode(request)?).await,
            PUT => with(request, |it| self.put(it)).await,
            // Kept apart, so that reads and puts do not carry the memory of the others.
            TXN => {
                let response = Box::pin(async {
                    Ok(grpc::encode(&self.txn(nested::decode(request)?).await?))
                });
                response.await
            }
            _ => Box::pin(self.call_rare(path, request)).await,
        };
        Ok(Unary::new(message?, &self.shared.memory))
    }

    async fn call_rare(self: &Arc<Self>, path: &str, request: Bytes) -> Result<Bytes> {
        let (service, method) = path.trim_start_matches('/').rsplit_once('/').unwrap_or((path, ""));
        if (service, method) == ("etcdserverpb.Lease", "LeaseTimeToLive") {
            return self.lease_time_to_live(grpc::decode(request)?).await;
        }
        macro_rules! route {
            ($($service:literal { $($method:literal => $handler:ident),* })*) => {
                match (service, method) {
                    $($(($service, $method) => with(request, async |it| {
                        if let Some(action) = auth::action_of(service, method) {
                            self.authorize(action, method != "Compact").await?;
                        }
                        self.$handler(it).await
                    }).await,)*)*
                    _ => Err(unknown(service, method)),
                }
            };
        }
        route! {
            "etcdserverpb.KV" { "DeleteRange" => delete_range, "Compact" => compact }
            "etcdserverpb.Lease" {
                "LeaseGrant" => lease_grant, "LeaseRevoke" => lease_revoke,
                "LeaseLeases" => lease_leases
            }
            "etcdserverpb.Cluster" {
                "MemberList" => member_list, "MemberAdd" => member_add,
                "MemberRemove" => member_remove, "MemberUpdate" => member_update,
                "MemberPromote" => member_promote
            }
            "etcdserverpb.Maintenance" {
                "Status" => status, "Alarm" => alarm, "Defragment" => defragment, "Hash" => hash,
                "HashKV" => hash_kv, "MoveLeader" => move_leader, "Downgrade" => downgrade
            }
            "etcdserverpb.Auth" {
                "AuthStatus" => auth_status, "AuthEnable" => auth_enable,
                "AuthDisable" => auth_disable, "Authenticate" => authenticate,
                "UserAdd" => user_add, "UserGet" => user_get, "UserList" => user_list,
                "UserDelete" => user_delete, "UserChangePassword" => user_change_password,
                "UserGrantRole" => user_grant_role, "UserRevokeRole" => user_revoke_role,
                "RoleAdd" => role_add, "RoleGet" => role_get, "RoleList" => role_list,
                "RoleDelete" => role_delete, "RoleGrantPermission" => role_grant,
                "RoleRevokePermission" => role_revoke
            }
            "v3lockpb.Lock" { "Lock" => lock, "Unlock" => unlock }
            "v3electionpb.Election" {
                "Campaign" => campaign, "Proclaim" => proclaim, "Leader" => leader,
                "Resign" => resign
            }
            "grpc.health.v1.Health" { "Check" => health }
        }
    }

    /// Answers a method that has many requests or answers, until its client leaves.
    fn spawn_stream(
        self: &Arc<Self>,
        path: String,
        requests: Requests,
        answers: Answers,
        limits: CallLimits,
        metered: Metered,
    ) {
        let etcd = Arc::clone(self);
        tokio::spawn(async move {
            let result = tokio::select! {
                result = etcd.stream(&path, requests, &answers) => result,
                () = answers.closed() => return,
                status = etcd.exceeded(limits) => Err(status),
                () = etcd.drain.begun(), if is_endless(&path) => Err(STOPPED),
            };
            answers.end(metered.finish(result)).await;
        });
    }

    async fn stream(
        self: &Arc<Self>,
        path: &str,
        mut requests: Requests,
        answers: &Answers,
    ) -> Result<()> {
        if self.needs_founding(path) {
            Box::pin(self.await_founding()).await?;
        }
        if path == SNAPSHOT {
            Box::pin(self.administer("backup")).await?;
        }
        // In boxes, so that each of many streams has only the memory of its own method.
        match path {
            WATCH => Box::pin(self.watch(requests, answers)).await,
            KEEP_ALIVE => Box::pin(self.lease_keep_alive(requests, answers)).await,
            RANGE => Box::pin(self.range_stream(requests.only().await?, answers)).await,
            SNAPSHOT => Box::pin(self.snapshot(answers)).await,
            OBSERVE => Box::pin(self.observe(requests, answers)).await,
            HEALTH => Box::pin(self.watch_health(requests, answers)).await,
            _ => Box::pin(self.reflect(requests, answers)).await,
        }
    }

    /// Waits until a stream must end.
    async fn exceeded(&self, limits: CallLimits) -> Status {
        let timed_out = async {
            match limits.timeout {
                Some(timeout) => tokio::time::sleep(timeout).await,
                None => std::future::pending().await,
            }
        };
        let leader_lost = async {
            let interval = self.shared.settings.election_timeout.max(MIN_LEADER_CHECK_INTERVAL);
            let mut failed = 0;
            while failed < LEADER_CHECKS {
                tokio::time::sleep(interval).await;
                failed = if self.calls.has_leader().await { 0 } else { failed + 1 };
            }
        };
        tokio::select! {
            () = timed_out => DEADLINE_EXCEEDED,
            () = leader_lost, if limits.needs_leader => NO_LEADER,
        }
    }

    /// Waits until this node has no leader, and reaches too few voters to expect one. An election
    /// does not end the wait, however long it takes.
    async fn quorum_lost(&self) {
        let is_lost = |Report { raft, peers, .. }| {
            let others = peers.iter().filter(|peer| !peer.is_learner);
            let own = usize::from(!raft.is_learner);
            let connected = own + others.clone().filter(|peer| peer.is_connected).count();
            raft.leader.is_none() && 2 * connected <= own + others.count()
        };
        tokio::time::sleep(CONNECT_TIMEOUT).await;
        let node = self.node.for_caller(Caller::Local);
        while !node.report().await.is_ok_and(is_lost) {
            tokio::time::sleep(QUORUM_CHECK_INTERVAL).await;
        }
    }

    fn header(&self, header: &Header) -> ResponseHeader {
        let term = raise(&self.shared.term, header.term);
        ResponseHeader {
            cluster_id: self.visible_cluster_id(),
            // The leader may have answered. The client talks to this node.
            member_id: self.member_id,
            revision: convert::revision(header.revision),
            raft_term: term,
        }
    }

    /// Returns a header with the revision that this node has.
    async fn current_header(&self) -> Result<ResponseHeader> {
        self.calls.catch_up().await;
        let (header, _) = self.calls.status().await?;
        Ok(self.header(&header))
    }
}

/// When a call ends at the latest.
#[derive(Clone, Copy, Debug, Default)]
struct CallLimits {
    timeout: Option<Duration>,
    /// The client wants an error immediately if there is no leader. Others wait for one.
    needs_leader: bool,
}

const DEADLINE_EXCEEDED: Status = Status::new(Code::DeadlineExceeded, "context deadline exceeded");

const GET: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";
const TXN: &str = "/etcdserverpb.KV/Txn";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const RANGE: &str = "/etcdserverpb.KV/RangeStream";
const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
const OBSERVE: &str = "/v3electionpb.Election/Observe";
const HEALTH: &str = "/grpc.health.v1.Health/Watch";
const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";
/// The same under its older name.
const OLD_REFLECTION: &str = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";

pub(crate) fn is_grpc_path(path: &str) -> bool {
    SCHEMA.method(path).is_some()
}

/// Returns whether a method has many requests or answers.
fn is_stream(path: &str) -> bool {
    matches!(
        path,
        WATCH | KEEP_ALIVE | RANGE | SNAPSHOT | OBSERVE | HEALTH | REFLECTION | OLD_REFLECTION
    )
}

/// Returns whether a stream runs until its client leaves, and can be resumed at any point.
fn is_endless(path: &str) -> bool {
    matches!(path, WATCH | OBSERVE | HEALTH)
}

/// Decodes a request, and encodes its answer.
async fn with<Q, A>(request: Bytes, answer: impl AsyncFnOnce(Q) -> Result<A>) -> Result<Bytes>
where
    Q: Message + Default,
    A: Message,
{
    let answer = answer(grpc::decode(request)?).await?;
    Ok(grpc::encode(&answer))
}

/// Words the refusal of an unknown method as Go's gRPC does.
fn unknown(service: &str, method: &str) -> Status {
    let is_known = SCHEMA.methods.iter().any(|method| method.full_service() == service);
    let text = if is_known {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    };
    Status::with_text(Code::Unimplemented, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn methods_with_many_messages_are_streams() {
        for method in &SCHEMA.methods {
            let has_many = method.request.1 || method.response.1;
            assert_eq!(is_stream(&method.path), has_many, "{}", method.path);
        }
    }
}
