//! [`Meters`]: counts the calls of etcd's API and their bytes, with gRPC and with JSON.
//!
//! A call costs a search in a short list, two readings of the clock and a few additions. Nothing is
//! allocated.

use std::sync::Arc;
use std::time::Instant;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};

use super::schema::{Method, SCHEMA};
use super::status::{Code, Result};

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
    pub(crate) started: Counter,
    /// In the order of [`CODE_NAMES`].
    pub(crate) handled: [Counter; CODE_NAMES.len()],
    /// `None` for streams and [`WAITING_METHODS`].
    pub(crate) seconds: Option<Histogram>,
    /// `None` for unary methods, whose messages follow from their calls.
    streamed: Option<MessageCounters>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct MessageCounters {
    pub(super) received: Counter,
    pub(super) sent: Counter,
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
    pub(super) fn start(&self, path: &str) -> Metered {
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
        let is_timed = kind == "unary" && !WAITING_METHODS.contains(&method.name);

        Self {
            path: method.path.clone(),
            labels: [
                ("grpc_method", method.name.to_owned()),
                ("grpc_service", method.full_service()),
                ("grpc_type", kind.to_owned()),
            ],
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
pub(super) struct Metered {
    method: Option<Arc<MethodMeters>>,
    started_at: Instant,
    /// The index in [`CODE_NAMES`] under which the call is counted when this is dropped.
    code: usize,
}

impl Metered {
    /// Returns the counters of a streaming method. For other calls, nobody reads the result.
    pub(super) fn messages(&self) -> MessageCounters {
        self.method.as_ref().and_then(|method| method.streamed.clone()).unwrap_or_default()
    }

    pub(super) fn finish<T>(mut self, result: Result<T>) -> Result<T> {
        self.code = result.as_ref().map_or_else(|status| status.code as usize, |_| 0);
        result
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
