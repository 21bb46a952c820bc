//! Finds the handler of a call by its path, and enforces the call's [limits](CallLimits).
//!
//! A unary call goes through [`Etcd::call`], and a streaming one through [`Etcd::spawn_stream`],
//! whether its client speaks gRPC or JSON.

use std::pin::pin;
use std::sync::Arc;

use hyper::Response;
use hyper::body::Bytes;
use kv_http2::Body;
use kv_node::request_memory::SMALL_REQUEST_BYTES;
use prost::Message;

use kv_node::admission::Action;

use crate::etcd::basics::format::Format;
use crate::etcd::basics::meters::Metered;
use crate::etcd::basics::paths::{
    GET, HEALTH, KEEP_ALIVE, LOGIN, OBSERVE, PUT, RANGE_STREAM, SNAPSHOT, TXN, WATCH, is_endless,
    is_stream,
};
use crate::etcd::basics::schema::SCHEMA;
use crate::etcd::basics::status::{
    AT_CONNECTION_LIMIT, Code, DEADLINE_EXCEEDED, NO_LEADER, Result, STOPPED, Status,
};
use crate::etcd::encoding::decoding::{FEW_ELEMENTS, Turn};
use crate::etcd::encoding::grpc::{self, Call as GrpcCall, CallLimits, Messages};
use crate::etcd::encoding::stream::{Requests, Responder};
use crate::etcd::encoding::{elements, nested};
use crate::etcd::services::auth::{self, Freshness};
use crate::etcd::services::unary::Unary;
use crate::etcd::state::server::Etcd;
use crate::node::Node;

impl<N: Node> Etcd<N> {
    /// Serves a gRPC call.
    pub(crate) fn serve_grpc(
        self: &Arc<Self>,
        call: GrpcCall,
    ) -> impl Future<Output = Response<Body>> {
        let metered = self.meters().start(call.path.path());
        self.serve_metered(call, metered)
    }

    /// Serves a gRPC call whose start is counted already.
    pub(crate) async fn serve_metered(
        self: &Arc<Self>,
        mut call: GrpcCall,
        metered: Metered,
    ) -> Response<Body> {
        let path = call.path.path();
        let mut limits = match call.limits {
            Ok(limits) => limits,
            Err(status) => return grpc::unary_response(metered.finish(Err(status))),
        };

        if self.is_in_reserve && Format::Grpc.keeps_connection(path) {
            return grpc::unary_response(metered.finish(Err(AT_CONNECTION_LIMIT)));
        }

        if limits.needs_leader && !self.calls.has_leader().await {
            match Box::pin(self.await_election(limits)).await {
                Ok(left) => limits = left,
                Err(status) if status == NO_LEADER && is_stream(path) => {
                    let status = Box::pin(self.leaderless_status()).await;
                    return grpc::unary_response(metered.finish(Err(status)));
                }
                Err(status) => return grpc::unary_response(metered.finish(Err(status))),
            }
        }

        if is_stream(path) {
            if path == KEEP_ALIVE {
                call.stream().mark_urgent();
            }

            let create = if path == WATCH { Responder::for_watches } else { Responder::new };
            let (responder, body) = create(Format::Grpc, self.meters(), &metered);
            let requests = Requests::grpc(path, call.messages, self.meters(), &metered);
            self.spawn_stream(path.to_owned(), requests, responder, limits, metered);
            return grpc::respond(body);
        }

        let response = pin!(async {
            let request = self.receive(path, &mut call.messages).await?;
            self.call(path, request).await
        });
        let response = match limits.timeout {
            Some(timeout) => {
                tokio::time::timeout(timeout, response).await.unwrap_or(Err(DEADLINE_EXCEEDED))
            }
            None => response.await,
        };
        self.respond(path, response, metered)
    }

    /// Reads the request of a unary call. A large one needs a login.
    async fn receive(&self, path: &str, messages: &mut Messages) -> Result<Bytes> {
        let received = messages.only().await;
        if self.calls.first_attempt().is_some() {
            // The request may have been applied, so nothing may reject it now.
            return received;
        }

        // Even a busy node must tell a client with an expired token to log in again.
        let is_large = match &received {
            Ok(request) => request.len() > SMALL_REQUEST_BYTES,
            Err(status) => status.is_busy(),
        };
        if is_large && path != LOGIN {
            self.require_login().await?;
        }
        received
    }

    /// Counts the elements of a request, and waits until there is memory for decoding them.
    async fn await_turn(&self, path: &str, request: &[u8]) -> Result<Option<Box<Turn<'_>>>> {
        // A request that has made an attempt was decoded before, and must not be rejected now.
        let method = SCHEMA.method(path).filter(|_| self.calls.first_attempt().is_none());
        let count = method.map_or(Ok(0), |method| elements::count(method, request))?;
        if count <= FEW_ELEMENTS {
            return Ok(None);
        }

        // Callers without a login must not queue ahead of the others.
        self.require_login().await?;
        let turn = self.shared.decoding.turn(self.calls.request_memory(), count).await;
        Ok(Some(Box::new(turn)))
    }

    /// Turns the result of a unary gRPC call into its HTTP response.
    pub(crate) fn respond(
        self: &Arc<Self>,
        path: &str,
        response: Result<Unary>,
        metered: Metered,
    ) -> Response<Body> {
        match response {
            Ok(Unary::Small(message)) => {
                self.meters().sent_bytes.inc_by(message.len() as u64);
                grpc::unary_response(metered.finish(Ok(message)))
            }
            Ok(Unary::Large(large)) => {
                grpc::respond(self.deliver(path, large, Format::Grpc, metered))
            }
            // etcd's Go client logs in whenever it resumes a watch. If that fails with a text that
            // it knows, it forgets the code, and gives the watch up instead of retrying.
            Err(Status { code: Code::Unavailable, message, .. }) if path == LOGIN => {
                let message = format!("{message}; retry the login");
                let status = Status::with_text(Code::Unavailable, message);
                grpc::unary_response(metered.finish(Err(status)))
            }
            Err(status) => grpc::unary_response(metered.finish(Err(status))),
        }
    }

    /// Executes a unary method. The request and the response are encoded.
    pub(crate) async fn call(self: &Arc<Self>, path: &str, request: Bytes) -> Result<Unary> {
        self.meters().received_bytes.inc_by(request.len() as u64);
        if self.needs_cluster_id(path) {
            Box::pin(self.await_cluster_id()).await?;
        }

        let _turn = self.await_turn(path, &request).await?;
        let message = match path {
            GET => return self.serve_range(grpc::decode(request)?).await,
            PUT => handle(request, |it| self.put(it)).await,
            // The other futures are boxed, so that reads and puts do not carry their memory.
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

    /// Authorizes and executes any unary method but the three most frequent ones.
    async fn call_rare(self: &Arc<Self>, path: &str, request: Bytes) -> Result<Bytes> {
        let (service, method) = path.trim_start_matches('/').rsplit_once('/').unwrap_or((path, ""));
        if (service, method) == ("etcdserverpb.Lease", "LeaseTimeToLive") {
            return self.lease_time_to_live(grpc::decode(request)?).await;
        }

        macro_rules! route {
            ($($service:literal { $($method:literal => $handler:ident),* })*) => {
                match (service, method) {
                    $($(($service, $method) => handle(request, async |it| {
                        if let Some(action) = auth::action_of(service, method) {
                            self.authorize(action, freshness_of(method)).await?;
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

    /// Starts the task of a streaming method, which runs at most until its client leaves.
    pub(crate) fn spawn_stream(
        self: &Arc<Self>,
        path: String,
        requests: Requests,
        responder: Responder,
        limits: CallLimits,
        metered: Metered,
    ) {
        let etcd = Arc::clone(self);
        tokio::spawn(async move {
            let result = tokio::select! {
                result = etcd.stream(&path, requests, &responder) => result,
                () = responder.closed() => return,
                status = etcd.exceeded(limits) => Err(status),
                () = etcd.drain.begun(), if is_endless(&path) => Err(STOPPED),
            };
            responder.end(metered.finish(result)).await;
        });
    }

    async fn stream(
        self: &Arc<Self>,
        path: &str,
        mut requests: Requests,
        responder: &Responder,
    ) -> Result<()> {
        if self.needs_cluster_id(path) {
            Box::pin(self.await_cluster_id()).await?;
        }
        if path == SNAPSHOT {
            Box::pin(self.administer(Action::Backup, "backup")).await?;
        }

        // The futures are boxed, so that each stream has only the memory of its own method.
        match path {
            WATCH => Box::pin(self.watch(requests, responder)).await,
            KEEP_ALIVE => Box::pin(self.lease_keep_alive(requests, responder)).await,
            RANGE_STREAM => Box::pin(self.range_stream(requests.only().await?, responder)).await,
            SNAPSHOT => Box::pin(self.snapshot(responder)).await,
            OBSERVE => Box::pin(self.observe(requests, responder)).await,
            HEALTH => Box::pin(self.watch_health(requests, responder)).await,
            _ => Box::pin(self.reflect(requests, responder)).await,
        }
    }

    /// Waits until a stream exceeds one of its limits, and returns the status to close it with.
    async fn exceeded(&self, limits: CallLimits) -> Status {
        let timed_out = async {
            match limits.timeout {
                Some(timeout) => tokio::time::sleep(timeout).await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            () = timed_out => DEADLINE_EXCEEDED,
            status = self.leader_lost(), if limits.needs_leader => status,
        }
    }
}

fn freshness_of(method: &str) -> Freshness {
    if method == "Compact" { Freshness::BestEffort } else { Freshness::Required }
}

/// Decodes a request, passes it to `handler`, and encodes the response.
async fn handle<Q, A>(request: Bytes, handler: impl AsyncFnOnce(Q) -> Result<A>) -> Result<Bytes>
where
    Q: Message + Default,
    A: Message,
{
    let response = handler(grpc::decode(request)?).await?;
    Ok(grpc::encode(&response))
}

/// Returns the error for an unknown method, in the words of Go's gRPC.
fn unknown(service: &str, method: &str) -> Status {
    let is_known = SCHEMA.methods.iter().any(|method| method.full_service() == service);
    let text = if is_known {
        format!("unknown method {method} for service {service}")
    } else {
        format!("unknown service {service}")
    };
    Status::with_text(Code::Unimplemented, text)
}
