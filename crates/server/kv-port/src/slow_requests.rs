//! [`SlowRequests`]: the latest requests that took long, for the web console.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use kv_node::reply::reply_bytes;
use kv_proto::{Principal, RpcReply, Source};
use kv_store::Auth;
use serde_json::{Value, json};

use crate::Reply;

const MAX_REQUESTS: usize = 100;

const MAX_KEY_BYTES: usize = 200;

/// The latest slow requests, newest first.
#[derive(Debug)]
pub struct SlowRequests {
    pub(crate) threshold: Duration,
    requests: Mutex<VecDeque<SlowRequest>>,
}

#[derive(Debug)]
struct SlowRequest {
    ended_at: SystemTime,
    took: Duration,
    operation: &'static str,
    principal: Principal,
    source: Source,
    response_bytes: usize,
    /// What the response tells about the request: by then, the request itself is gone.
    detail: String,
}

impl SlowRequests {
    pub(crate) fn new(threshold: Duration) -> Self {
        Self { threshold, requests: Mutex::default() }
    }

    #[cold]
    pub(crate) fn add(&self, operation: &'static str, reply: &Reply, took: Duration) {
        // When everything is slow, the threads that respond must not also wait for each other.
        let Ok(mut requests) = self.requests.try_lock() else { return };

        let detail = match &reply.result {
            Ok((_, RpcReply::Range(range))) => match range.kvs.first() {
                Some(first) => {
                    let key = first.key.get(..MAX_KEY_BYTES).unwrap_or(&first.key);
                    format!(
                        "{} of {} keys, from {}",
                        range.kvs.len(),
                        range.count,
                        key.escape_ascii()
                    )
                }
                None => format!("0 of {} keys", range.count),
            },
            Ok((header, _)) => format!("revision {}", header.revision),
            Err(error) => error.to_string(),
        };

        requests.truncate(MAX_REQUESTS - 1);
        requests.push_front(SlowRequest {
            ended_at: SystemTime::now(),
            took,
            operation,
            principal: reply.request_id.principal,
            source: reply.request_id.source,
            response_bytes: reply_bytes(&reply.result),
            detail,
        });
    }

    pub fn to_json(&self, auth: &Auth) -> String {
        let millis = |duration: Duration| duration.as_secs_f64() * 1e3;
        let row = |it: &SlowRequest| {
            json!({
                "at": it.ended_at.duration_since(SystemTime::UNIX_EPOCH).map(millis).ok(),
                "millis": millis(it.took),
                "operation": it.operation,
                "user": auth.name_of(it.principal),
                "address": it.source.address().map(describe),
                "bytes": it.response_bytes,
                "detail": it.detail,
            })
        };

        let requests = self.requests.lock().unwrap_or_else(PoisonError::into_inner);
        let rows: Value = requests.iter().map(row).collect();
        json!({ "thresholdMillis": millis(self.threshold), "requests": rows }).to_string()
    }
}

/// A read of the console has no port.
fn describe(address: SocketAddr) -> String {
    if address.port() == 0 { address.ip().to_string() } else { address.to_string() }
}
