//! The API with JSON over HTTP, as etcd's gateway has it: `POST /v3/kv/put`.
//!
//! A request is [converted](crate::etcd::encoding::from_json) into a protobuf message, executed
//! like a gRPC call, and its response is [converted back](crate::etcd::encoding::to_json). The
//! [schema] drives both conversions.
//!
//! [schema]: crate::etcd::basics::schema

use std::pin::pin;
use std::sync::Arc;

use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Response, StatusCode};
use kv_http2::Body;
use serde_json::json;
use tokio::time::Instant;

use crate::etcd::basics::format::Format;
use crate::etcd::basics::paths::{LOGIN, is_stream};
use crate::etcd::basics::schema::{Method, SCHEMA};
use crate::etcd::basics::status::{AT_CONNECTION_LIMIT, Code, DEADLINE_EXCEEDED, Result, Status};
use crate::etcd::encoding::from_json::{Converted, parse};
use crate::etcd::encoding::grpc::{self, CallLimits, PREFIX_BYTES};
use crate::etcd::encoding::stream::{Requests, Responder};
use crate::etcd::encoding::to_json::{http_status, object};
use crate::etcd::services::unary::Unary;
use crate::etcd::state::server::Etcd;
use crate::incoming::Incoming;
use crate::node::Node;
use crate::upload::{self, Held};

/// The paths below `/v3/`, each with its gRPC service and method.
const PATHS: &[(&str, &str)] = &[
    ("kv/range", "etcdserverpb.KV/Range"),
    ("kv/put", "etcdserverpb.KV/Put"),
    ("kv/deleterange", "etcdserverpb.KV/DeleteRange"),
    ("kv/txn", "etcdserverpb.KV/Txn"),
    ("kv/compaction", "etcdserverpb.KV/Compact"),
    ("watch", "etcdserverpb.Watch/Watch"),
    ("lease/grant", "etcdserverpb.Lease/LeaseGrant"),
    ("lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("kv/lease/revoke", "etcdserverpb.Lease/LeaseRevoke"),
    ("lease/keepalive", "etcdserverpb.Lease/LeaseKeepAlive"),
    ("lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("kv/lease/timetolive", "etcdserverpb.Lease/LeaseTimeToLive"),
    ("lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("kv/lease/leases", "etcdserverpb.Lease/LeaseLeases"),
    ("cluster/member/add", "etcdserverpb.Cluster/MemberAdd"),
    ("cluster/member/remove", "etcdserverpb.Cluster/MemberRemove"),
    ("cluster/member/update", "etcdserverpb.Cluster/MemberUpdate"),
    ("cluster/member/list", "etcdserverpb.Cluster/MemberList"),
    ("cluster/member/promote", "etcdserverpb.Cluster/MemberPromote"),
    ("maintenance/alarm", "etcdserverpb.Maintenance/Alarm"),
    ("maintenance/status", "etcdserverpb.Maintenance/Status"),
    ("maintenance/defragment", "etcdserverpb.Maintenance/Defragment"),
    ("maintenance/hash", "etcdserverpb.Maintenance/Hash"),
    ("maintenance/hashkv", "etcdserverpb.Maintenance/HashKV"),
    ("maintenance/snapshot", "etcdserverpb.Maintenance/Snapshot"),
    ("maintenance/transfer-leadership", "etcdserverpb.Maintenance/MoveLeader"),
    ("maintenance/downgrade", "etcdserverpb.Maintenance/Downgrade"),
    ("auth/enable", "etcdserverpb.Auth/AuthEnable"),
    ("auth/disable", "etcdserverpb.Auth/AuthDisable"),
    ("auth/status", "etcdserverpb.Auth/AuthStatus"),
    ("auth/authenticate", "etcdserverpb.Auth/Authenticate"),
    ("auth/user/add", "etcdserverpb.Auth/UserAdd"),
    ("auth/user/get", "etcdserverpb.Auth/UserGet"),
    ("auth/user/list", "etcdserverpb.Auth/UserList"),
    ("auth/user/delete", "etcdserverpb.Auth/UserDelete"),
    ("auth/user/changepw", "etcdserverpb.Auth/UserChangePassword"),
    ("auth/user/grant", "etcdserverpb.Auth/UserGrantRole"),
    ("auth/user/revoke", "etcdserverpb.Auth/UserRevokeRole"),
    ("auth/role/add", "etcdserverpb.Auth/RoleAdd"),
    ("auth/role/get", "etcdserverpb.Auth/RoleGet"),
    ("auth/role/list", "etcdserverpb.Auth/RoleList"),
    ("auth/role/delete", "etcdserverpb.Auth/RoleDelete"),
    ("auth/role/grant", "etcdserverpb.Auth/RoleGrantPermission"),
    ("auth/role/revoke", "etcdserverpb.Auth/RoleRevokePermission"),
    ("lock/lock", "v3lockpb.Lock/Lock"),
    ("lock/unlock", "v3lockpb.Lock/Unlock"),
    ("election/campaign", "v3electionpb.Election/Campaign"),
    ("election/proclaim", "v3electionpb.Election/Proclaim"),
    ("election/leader", "v3electionpb.Election/Leader"),
    ("election/observe", "v3electionpb.Election/Observe"),
    ("election/resign", "v3electionpb.Election/Resign"),
];

pub(crate) fn method(path: &str) -> Option<&'static Method> {
    let path = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"))?;
    let (_, method) = PATHS.iter().find(|(known, _)| *known == path)?;
    SCHEMA.methods.iter().find(|known| known.path[1..] == **method)
}

impl<N: Node> Etcd<N> {
    /// Serves a request whose body is JSON.
    pub(crate) async fn serve_json(
        self: &Arc<Self>,
        method: &'static Method,
        headers: &HeaderMap,
        body: Incoming,
    ) -> Response<Body> {
        let response = async {
            let path = method.path.as_str();
            let metered = self.meters().start(path);

            let (limits, mut messages, held) = match self.admit_json(method, headers, body).await {
                Ok(admitted) => admitted,
                Err(status) => return metered.finish(Err(status)),
            };

            let format = Format::Json(method);
            if is_stream(path) {
                let (responder, body) = Responder::new(format, self.meters(), &metered);
                let requests = Requests::json(path, messages, held, self.meters(), &metered);
                self.spawn_stream(path.to_owned(), requests, responder, limits, metered);
                return Ok(body);
            }

            let call = pin!(self.call(path, messages.next().unwrap_or_default()));
            let response = match limits.timeout {
                Some(timeout) => {
                    tokio::time::timeout(timeout, call).await.unwrap_or(Err(DEADLINE_EXCEEDED))
                }
                None => call.await,
            };

            let response = match response {
                Ok(Unary::Small(response)) => response,
                Ok(Unary::Large(large)) => return Ok(self.deliver(path, large, format, metered)),
                Err(status) => return metered.finish(Err(status)),
            };
            self.json_turns.wait(format, || response.len()).await;
            let response =
                object(&method.response.name, response.get(PREFIX_BYTES..).unwrap_or_default());
            self.meters().sent_bytes.inc_by(response.len() as u64);
            metered.finish(Ok(Body::Whole(response.into())))
        };

        let (status, body) = match response.await {
            // Clients decide by the status whether to log in again, or to try another member.
            Ok(body) if is_stream(&method.path) => body.begin().await,
            Ok(body) => (StatusCode::OK, body),
            Err(status) => return failure(&status),
        };
        respond(status, body)
    }

    /// Reads a request, and converts it into protobuf.
    async fn admit_json(
        &self,
        method: &'static Method,
        headers: &HeaderMap,
        body: Incoming,
    ) -> Result<(CallLimits, Converted, Held)> {
        let began = Instant::now();
        let limits = limits(headers);
        let timeout = limits.as_ref().ok().and_then(|limits| limits.timeout);

        let upload = upload::read(&self.calls, body, self.buffers, timeout).await;
        if upload::needs_login_first(&upload) && method.path != LOGIN {
            self.require_login().await?;
        }

        let (json, held) = upload?;
        if self.is_in_reserve && Format::Json(method).keeps_connection(&method.path) {
            return Err(AT_CONNECTION_LIMIT);
        }

        self.json_turns.wait(Format::Json(method), || json.len()).await;

        // These waits are a part of the call's one deadline.
        let timeout = timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
        let limits = CallLimits { timeout, ..limits? };

        let messages = parse(method, &json, self.calls.message_limit())?;
        drop(json);

        if limits.needs_leader && !self.calls.has_leader().await {
            let limits = Box::pin(self.await_election(limits)).await?;
            return Ok((limits, messages, held));
        }
        Ok((limits, messages, held))
    }
}

/// Returns the response to a call that no node can execute, for this reason.
pub(crate) fn json_unavailable(reason: String) -> Response<Body> {
    failure(&Status::with_text(Code::Unavailable, reason))
}

fn failure(Status { code, message, hint }: &Status) -> Response<Body> {
    // Clients of different versions read different fields.
    let mut error = json!({ "error": message, "message": message, "code": *code as u16 });
    if let Some(hint) = hint {
        error["hint"] = json!(hint);
    }
    respond(http_status(*code), Body::Whole(error.to_string().into()))
}

fn respond(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

/// Reads the headers that etcd's gateway turns into gRPC metadata.
fn limits(headers: &HeaderMap) -> Result<CallLimits> {
    // In etcd's gateway, a timeout of 0 stands for none.
    let timeout = headers.get("grpc-timeout").map(HeaderValue::as_bytes);
    let timeout = grpc::timeout(timeout, Code::InvalidArgument)?.filter(|it| !it.is_zero());
    let needs_leader = headers.get("grpc-metadata-hasleader").is_some_and(|value| value == "true");
    Ok(CallLimits { timeout, needs_leader })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_has_a_method() {
        for (path, name) in PATHS {
            let found = method(&format!("/v3/{path}")).unwrap_or_else(|| panic!("{name}"));
            assert_eq!(found.path.trim_start_matches('/'), *name);
        }
        assert!(method("/v3beta/kv/put").is_some() && method("/v3alpha/kv/put").is_none());
    }
}
