//! [`Meters`]: counts the calls of etcd's API and their bytes, with gRPC and with JSON.
//!
//! A call costs a search in a short list, two readings of the clock and a few additions. Nothing is
//! allocated.

use std::sync::Arc;
use std::time::Instant;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::paths::{KEEP_ALIVE, is_endless};
use super::schema::{Method, SCHEMA};
use super::status::{Code, Result, STOPPED, Status};

/// The names of gRPC's status codes, in the order of their numbers.
pub(crate) const CODE_NAMES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// These wait for another client, so their duration says nothing about the node.
const WAITING_METHODS: [&str; 2] = ["Lock", "Campaign"];

#[derive(Debug)]
pub(crate) struct Meters {
    /// In the order of the schema, which begins with the frequent ones.
    pub(crate) methods: Vec<Arc<MethodMeters>>,
    /// The size of the messages, without that of HTTP.
    pub(crate) received_bytes: Counter,
    pub(crate) sent_bytes: Counter,
}

#[derive(Debug)]
pub(crate) struct MethodMeters {
    path: String,
    pub(crate) labels: [(&'static str, String); 3],
    /// A healthy node may keep a call open for as long as its client waits.
    is_open_ended: bool,
    pub(crate) started: Counter,
    /// In the order of [`CODE_NAMES`].
    pub(crate) handled: [Counter; CODE_NAMES.len()],
    /// `None` for streams and [`WAITING_METHODS`].
    pub(crate) seconds: Option<Histogram>,
    /// `None` for unary methods, whose messages follow from their calls.
    streamed: Option<MessageCounters>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MessageCounters {
    pub(crate) received: Counter,
    pub(crate) sent: Counter,
}

impl Meters {
    pub(crate) fn new() -> Self {
        Self {
            methods: SCHEMA.methods.iter().map(MethodMeters::new).map(Arc::new).collect(),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
        }
    }

    /// Counts the start of a call. Unknown paths are not counted: a client could invent any number.
    pub(crate) fn start(&self, path: &str) -> Metered {
        let method = self.methods.iter().find(|method| method.path == path).cloned();
        if let Some(method) = &method {
            method.started.inc();
        }
        Metered { method, started_at: Instant::now(), code: Code::Cancelled as usize }
    }
}

impl MethodMeters {
    fn new(method: &Method) -> Self {
        let kind = match (method.request.is_stream, method.response.is_stream) {
            (false, false) => "unary",
            (false, true) => "server_stream",
            (true, false) => "client_stream",
            (true, true) => "bidi_stream",
        };
        let is_open_ended = WAITING_METHODS.contains(&method.name)
            || is_endless(&method.path)
            || method.path == KEEP_ALIVE;
        let is_timed = kind == "unary" && !is_open_ended;

        Self {
            path: method.path.clone(),
            labels: [
                ("grpc_method", method.name.to_owned()),
                ("grpc_service", method.full_service()),
                ("grpc_type", kind.to_owned()),
            ],
            is_open_ended,
            started: Counter::default(),
            handled: Default::default(),
            // From 250 µs to 8 s, with the same limits as the node's other histograms.
            seconds: is_timed.then(|| Histogram::new(exponential_buckets(0.000_25, 2.0, 16))),
            streamed: (kind != "unary").then(MessageCounters::default),
        }
    }

    pub(crate) fn received_messages(&self) -> u64 {
        self.streamed.as_ref().map_or(&self.started, |it| &it.received).get()
    }

    pub(crate) fn sent_messages(&self) -> u64 {
        let [succeeded, ..] = &self.handled;
        self.streamed.as_ref().map_or(succeeded, |it| &it.sent).get()
    }
}

/// A call in progress. If it is dropped without a result, its client has cancelled it.
#[derive(Debug)]
pub(crate) struct Metered {
    method: Option<Arc<MethodMeters>>,
    started_at: Instant,
    /// The index in [`CODE_NAMES`] under which the call is counted when this is dropped.
    code: usize,
}

impl Metered {
    /// Returns the counters of a streaming method. For other calls, nobody reads the result.
    pub(crate) fn messages(&self) -> MessageCounters {
        self.method.as_ref().and_then(|method| method.streamed.clone()).unwrap_or_default()
    }

    pub(crate) fn finish<T>(mut self, result: Result<T>) -> Result<T> {
        self.code = result.as_ref().map_or_else(|status| self.code_of(status) as usize, |_| 0);
        result
    }

    /// Returns the code under which an error is counted.
    ///
    /// Alerts take `DeadlineExceeded` and `Unavailable` for failures of the node. An open-ended
    /// call has not failed if it lasts until its deadline, or until a graceful shutdown.
    fn code_of(&self, status: &Status) -> Code {
        let is_open_ended = self.method.as_ref().is_some_and(|method| method.is_open_ended);
        let is_interrupted = status.code == Code::DeadlineExceeded || *status == STOPPED;

        if is_open_ended && is_interrupted { Code::Cancelled } else { status.code }
    }
}

impl Drop for Metered {
    fn drop(&mut self) {
        let Some(method) = &self.method else { return };
        method.handled[self.code].inc();
        if let Some(seconds) = &method.seconds {
            seconds.observe(self.started_at.elapsed().as_secs_f64());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::etcd::basics::paths::{OBSERVE, PUT, RANGE_STREAM, SNAPSHOT, WATCH};
    use crate::etcd::basics::status::{DEADLINE_EXCEEDED, NO_LEADER};

    #[test]
    fn only_an_open_ended_call_is_cancelled_by_its_deadline_or_a_shutdown() {
        let meters = Meters::new();
        let codes = |path| {
            [DEADLINE_EXCEEDED, STOPPED, NO_LEADER].map(|it| meters.start(path).code_of(&it))
        };

        for path in [WATCH, KEEP_ALIVE, OBSERVE, "/v3lockpb.Lock/Lock"] {
            assert_eq!(codes(path), [Code::Cancelled, Code::Cancelled, Code::Unavailable]);
        }
        for path in [PUT, RANGE_STREAM, SNAPSHOT] {
            assert_eq!(codes(path), [Code::DeadlineExceeded, Code::Unavailable, Code::Unavailable]);
        }
    }
}
