//! The API with JSON over HTTP, as etcd's gateway has it: `POST /v3/kv/put`.
//!
//! Requests become messages of gRPC, which are answered as such, with the help of the [schema].
//! Clients depend on the form: numbers of 64 bits are strings, bytes are in base64, and fields that
//! are 0 or empty are left out.
//!
//! [schema]: super::schema

use std::fmt::Write;
use std::pin::pin;
use std::sync::Arc;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::{Value, json};

use super::delivery::Unary;
use super::from_json::{LENGTH, parse};
use super::grpc::{self, PREFIX_BYTES};
use super::schema::{Kind, Method, SCHEMA};
use super::status::{Code, NO_LEADER, Result, Status};
use super::stream::{Answers, Format, Requests};
use super::{CallLimits, DEADLINE_EXCEEDED, Etcd, is_stream};
use crate::body::Body;
use crate::incoming::Incoming;
use crate::node::Node;

/// The calls, each with its service and method.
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
    /// Answers a request with a JSON object.
    pub(crate) async fn answer_json(
        self: &Arc<Self>,
        method: &'static Method,
        headers: &HeaderMap,
        body: Incoming,
    ) -> Response<Body> {
        let answer = async {
            let path = method.path.as_str();
            let metered = self.meters().start(path);
            let admitted = async {
                let limit = self.calls.message_limit();
                let body = read_body(body, limit.json_bytes()).await?;
                let limits = limits(headers)?;
                let messages = parse(method, &body, limit)?.into_iter();
                if limits.needs_leader && !self.calls.has_leader().await {
                    return Err(NO_LEADER);
                }
                Ok((limits, messages))
            };
            let (limits, mut messages) = match admitted.await {
                Ok(admitted) => admitted,
                Err(status) => return metered.finish(Err(status)),
            };
            let format = Format::Json(method);
            if is_stream(path) {
                let (answers, body) = Answers::new(format, self.meters(), &metered);
                let requests = Requests::json(messages, self.meters(), &metered);
                self.spawn_stream(path.to_owned(), requests, answers, limits, metered);
                return Ok(body);
            }
            let call = pin!(self.call(path, messages.next().unwrap_or_default()));
            let answer = match limits.timeout {
                Some(timeout) => {
                    tokio::time::timeout(timeout, call).await.unwrap_or(Err(DEADLINE_EXCEEDED))
                }
                None => call.await,
            };
            let answer = match answer {
                Ok(Unary::Small(answer)) => answer,
                Ok(Unary::Large(large)) => return Ok(self.deliver(large, format, metered)),
                Err(status) => return metered.finish(Err(status)),
            };
            let answer = object(&method.response.0, answer.get(PREFIX_BYTES..).unwrap_or_default());
            self.meters().sent_bytes.inc_by(answer.len() as u64);
            metered.finish(Ok(Body::Whole(answer.into())))
        };
        respond(answer.await)
    }
}

/// Returns the response to a call that no node can execute, for this reason.
pub(crate) fn json_unavailable(reason: String) -> Response<Body> {
    respond(Err(Status::with_text(Code::Unavailable, reason)))
}

fn respond(result: Result<Body>) -> Response<Body> {
    let (status, body) = match result {
        Ok(body) => (StatusCode::OK, body),
        Err(status) => {
            let Status { code, message } = &status;
            // Clients of different versions read different fields.
            let error = json!({ "error": message, "message": message, "code": *code as u16 });
            (http_status(*code), Body::Whole(error.to_string().into()))
        }
    };
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(CONTENT_TYPE, json);
    response
}

async fn read_body(body: Incoming, max_bytes: usize) -> Result<Bytes> {
    match Limited::new(body, max_bytes).collect().await {
        Ok(body) => Ok(body.to_bytes()),
        Err(why) if why.is::<LengthLimitError>() => {
            let text = format!("the request body exceeds the limit of {max_bytes} bytes");
            Err(Status::with_text(Code::ResourceExhausted, text))
        }
        Err(why) => {
            Err(Status::with_text(Code::InvalidArgument, format!("cannot read the request: {why}")))
        }
    }
}

/// Reads the headers that etcd's gateway turns into gRPC metadata.
fn limits(headers: &HeaderMap) -> Result<CallLimits> {
    // There, a timeout of 0 stands for none.
    let timeout = headers.get("grpc-timeout").map(HeaderValue::as_bytes);
    let timeout = grpc::timeout(timeout, Code::InvalidArgument)?.filter(|it| !it.is_zero());
    let needs_leader = headers.get("grpc-metadata-hasleader").is_some_and(|value| value == "true");
    Ok(CallLimits { timeout, needs_leader })
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::Unknown | Code::Internal => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

pub(super) fn line(method: &Method, message: &[u8]) -> Bytes {
    format!("{{\"result\":{}}}\n", object(&method.response.0, message)).into()
}

/// Writes the end of a stream that has failed.
pub(super) fn error_line(status: &Status) -> Bytes {
    let (code, message) = (status.code as u16, &status.message);
    let http = http_status(status.code);
    let error = json!({
        "code": code, "grpc_code": code, "http_code": http.as_u16(), "message": message,
        "http_status": http.canonical_reason(),
    });
    format!("{}\n", json!({ "error": error })).into()
}

/// A field as it was sent.
#[derive(Clone, Copy)]
enum Sent<'m> {
    Number(u64),
    Bytes(&'m [u8]),
}

/// Converts a message of this node into an object.
pub(super) fn object(message: &str, bytes: &[u8]) -> String {
    // Enough for bytes in base64, and for the names of a few fields.
    let mut out = String::with_capacity(bytes.len() / 3 * 4 + 256);
    write_object(message, bytes, &mut out);
    out
}

fn write_object(message: &str, bytes: &[u8], out: &mut String) {
    out.push('{');
    let mut separator = "";
    for field in SCHEMA.fields(message) {
        // Messages have few fields, and reading past one costs less than keeping a list of them.
        let mut rest = bytes;
        let sent = std::iter::from_fn(|| read_field(&mut rest));
        let mut values = sent.filter(|(number, _)| *number == field.number);
        let Some((_, first)) = values.next() else { continue };
        out.extend([separator, "\"", field.name, "\":"]);
        separator = ",";
        if !field.is_repeated {
            write_value(&field.kind, first, out);
            continue;
        }
        out.push('[');
        write_value(&field.kind, first, out);
        for (_, value) in values {
            out.push(',');
            write_value(&field.kind, value, out);
        }
        out.push(']');
    }
    out.push('}');
}

fn write_value(kind: &Kind, value: Sent<'_>, out: &mut String) {
    // Writing to a string cannot fail.
    let _ = match (kind, value) {
        (Kind::Bool, Sent::Number(number)) => write!(out, "{}", number != 0),
        (Kind::Int32, Sent::Number(number)) => write!(out, "{}", number.cast_signed()),
        (Kind::Uint32, Sent::Number(number)) => write!(out, "{number}"),
        (Kind::Int64, Sent::Number(number)) => write!(out, "\"{}\"", number.cast_signed()),
        (Kind::Uint64, Sent::Number(number)) => write!(out, "\"{number}\""),
        (Kind::Enum(name), Sent::Number(number)) => {
            let values = SCHEMA.enums.get(name).map_or(&[][..], Vec::as_slice);
            match values.iter().find(|(_, known)| i64::from(*known) == number.cast_signed()) {
                Some((name, _)) => write!(out, "\"{name}\""),
                None => write!(out, "{number}"),
            }
        }
        (Kind::String, Sent::Bytes(text)) => {
            write!(out, "{}", Value::from(String::from_utf8_lossy(text)))
        }
        (Kind::Bytes, Sent::Bytes(bytes)) => {
            out.push('"');
            BASE64_STANDARD.encode_string(bytes, out);
            out.push('"');
            Ok(())
        }
        (Kind::Message(name), Sent::Bytes(message)) => {
            write_object(name, message, out);
            Ok(())
        }
        // The messages of this node match its own table.
        _ => write!(out, "null"),
    };
}

fn read_field<'m>(bytes: &mut &'m [u8]) -> Option<(u32, Sent<'m>)> {
    let tag = read_varint(bytes)?;
    let number = u32::try_from(tag >> 3).ok()?;
    if tag & 7 != LENGTH {
        return Some((number, Sent::Number(read_varint(bytes)?)));
    }
    let length = usize::try_from(read_varint(bytes)?).ok()?;
    let (content, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some((number, Sent::Bytes(content)))
}

fn read_varint(bytes: &mut &[u8]) -> Option<u64> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let (first, rest) = bytes.split_first()?;
        *bytes = rest;
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::etcd::messages::{KeyValue, RangeResponse, ResponseHeader};

    #[test]
    fn every_path_has_a_method() {
        for (path, name) in PATHS {
            let found = method(&format!("/v3/{path}")).unwrap_or_else(|| panic!("{name}"));
            assert_eq!(found.path.trim_start_matches('/'), *name);
        }
        assert!(method("/v3beta/kv/put").is_some() && method("/v3alpha/kv/put").is_none());
    }

    #[test]
    fn answers_have_the_form_of_etcd() {
        let header = ResponseHeader { cluster_id: u64::MAX, revision: 2, ..Default::default() };
        let pair = KeyValue { key: "foo".into(), mod_revision: 2, lease: -1, ..Default::default() };
        let answer =
            RangeResponse { header: Some(header), kvs: vec![pair; 2], ..Default::default() };
        let pair = r#"{"key":"Zm9v","mod_revision":"2","lease":"-1"}"#;
        let header = r#"{"cluster_id":"18446744073709551615","revision":"2"}"#;
        assert_eq!(
            object("etcdserverpb.RangeResponse", &answer.encode_to_vec()),
            format!(r#"{{"header":{header},"kvs":[{pair},{pair}]}}"#)
        );
    }
}
