//! Reads the whole body of a JSON request, within its size limit and the node's memory budget.

use std::future::poll_fn;
use std::io;
use std::sync::{Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Body;
use kv_http2::{StreamHandle, WaitLimit};
use kv_node::buffers::Buffers;
use kv_node::request_memory::{
    Exhausted, Reservation, SMALL_REQUEST_BYTES, STALL_CHECK_INTERVAL, UNRESERVED_UPLOAD_BYTES,
};
use log::warn;
use pacing::LogThrottle;
use tokio::time::{Instant, timeout, timeout_at};

use crate::calls::Calls;
use crate::incoming::Incoming;
use crate::node::Node;

/// How long the rest of a rejected body is read, and how long its client may pause meanwhile.
const SKIP_TIMEOUT: Duration = Duration::from_secs(30);
const SKIP_PAUSE: Duration = Duration::from_secs(2);

/// Why a body was not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UploadError {
    #[error(
        "the request body exceeds the limit of {0} bytes: split the request, or raise \
         max-request-bytes"
    )]
    TooLarge(usize),
    #[error("large requests have used up max-request-memory: retry shortly")]
    Busy,
    #[error("cannot read the request: {0}")]
    Broken(io::Error),
}

impl From<Exhausted> for UploadError {
    /// Also logs the rejection, because etcd's clients show a text that names no setting.
    fn from(Exhausted: Exhausted) -> Self {
        static WARNINGS: Mutex<LogThrottle> = Mutex::new(LogThrottle::new(Duration::from_mins(1)));

        let mut warnings = WARNINGS.lock().unwrap_or_else(PoisonError::into_inner);
        if warnings.is_due((), Instant::now().into_std()) {
            warn!("rejecting a request: large requests have used up max-request-memory");
        }
        Self::Busy
    }
}

impl From<io::Error> for UploadError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::OutOfMemory => Exhausted.into(),
            _ => Self::Broken(error),
        }
    }
}

/// A request's part of the budget, until this is dropped.
#[derive(Debug)]
pub(crate) struct Held {
    bytes: usize,
    holder: Holder,
    wait_limit: WaitLimit,
}

#[derive(Debug)]
enum Holder {
    Request(Reservation),
    /// HTTP/2 counts content when it arrives, before it is read.
    Stream(StreamHandle),
}

impl Held {
    /// Waits for more memory.
    pub(crate) async fn grow(&mut self, bytes: usize) -> Result<(), UploadError> {
        let all_bytes = self.bytes + bytes;
        match &mut self.holder {
            Holder::Request(reservation) => {
                reserve(reservation, all_bytes, all_bytes, &mut self.wait_limit).await?;
            }
            Holder::Stream(stream) => {
                stream.reserve(all_bytes, &mut self.wait_limit).await?;
                stream.hold(bytes);
            }
        }

        self.bytes = all_bytes;
        Ok(())
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if let Holder::Stream(stream) = &self.holder {
            stream.release(self.bytes);
        }
    }
}

pub(crate) type Upload = Result<(Vec<u8>, Held), UploadError>;

/// Returns whether the login must be checked before anything else is done with a request. After a
/// rejection as busy, a client with an expired token must learn that it has to log in again.
pub(crate) fn needs_login_first(upload: &Upload) -> bool {
    match upload {
        Ok((content, _)) => content.len() > SMALL_REQUEST_BYTES,
        Err(error) => matches!(error, UploadError::Busy),
    }
}

/// Reads a body. `timeout` is the client's own, and limits the wait for memory.
pub(crate) async fn read<N: Node>(
    calls: &Calls<N>,
    body: Incoming,
    buffers: Buffers,
    timeout: Option<Duration>,
) -> Upload {
    let max_bytes = calls.message_limit().json_bytes();
    let wait_limit = calls.wait_limit(timeout);

    match body {
        Incoming::Http2(stream) => {
            stream.set_login(calls.login());
            read_http2(stream, max_bytes, wait_limit).await
        }
        Incoming::Http1(mut body) => {
            let reservation = calls.request_memory().reserve(calls.login());
            let upload = read_http1(&mut body, max_bytes, buffers, reservation, wait_limit).await;
            if upload.is_err() {
                Box::pin(skip_rest(body)).await;
            }
            upload
        }
    }
}

async fn read_http2(stream: StreamHandle, max_bytes: usize, wait_limit: WaitLimit) -> Upload {
    let size = BodySize::new(stream.content_length(), max_bytes)?;
    let mut held = Held { bytes: 0, holder: Holder::Stream(stream.clone()), wait_limit };

    let mut content = Vec::new();
    let mut expected_bytes = size.expected_bytes(0)?;
    while let Some(data) = stream.data(expected_bytes, &mut held.wait_limit).await.transpose()? {
        held.bytes += data.len();
        expected_bytes = size.expected_bytes(held.bytes)?;
        content.extend_from_slice(&data);
    }

    // An estimate may have been too high, and a short body has reserved nothing yet.
    if expected_bytes > held.bytes {
        stream.release(0);
    }
    stream.reserve(held.bytes, &mut held.wait_limit).await?;
    Ok((content, held))
}

async fn read_http1(
    body: &mut hyper::body::Incoming,
    max_bytes: usize,
    buffers: Buffers,
    mut reservation: Reservation,
    mut wait_limit: WaitLimit,
) -> Upload {
    let size = BodySize::new(body.size_hint().exact(), max_bytes)?;

    let mut content = Vec::new();
    let mut check_at = Instant::now() + STALL_CHECK_INTERVAL;
    loop {
        let data = match timeout_at(check_at, body.frame()).await {
            Ok(Some(frame)) => frame.map_err(io::Error::other)?.into_data().unwrap_or_default(),
            Ok(None) => break,
            Err(_) if reservation.is_stalled(content.len() as u64) => return Err(Exhausted.into()),
            Err(_) => {
                check_at = Instant::now() + STALL_CHECK_INTERVAL;
                continue;
            }
        };

        // The socket is not read during this wait, so TCP holds the client back.
        let arrived_bytes = content.len() + data.len();
        let expected_bytes = size.expected_bytes(arrived_bytes)?;
        if arrived_bytes >= buffers.limit(UNRESERVED_UPLOAD_BYTES) {
            reserve(&mut reservation, arrived_bytes, expected_bytes, &mut wait_limit).await?;
        }
        content.extend_from_slice(&data);
    }

    // An estimate may have been too high, and a short body has reserved nothing yet.
    reservation.shrink(content.len());
    reserve(&mut reservation, content.len(), content.len(), &mut wait_limit).await?;

    let held = Held { bytes: content.len(), holder: Holder::Request(reservation), wait_limit };
    Ok((content, held))
}

/// Waits until the only request of a connection has memory for what has arrived of it.
async fn reserve(
    reservation: &mut Reservation,
    arrived_bytes: usize,
    whole_bytes: usize,
    limit: &mut WaitLimit,
) -> Result<(), Exhausted> {
    let attempt = poll_fn(|context| {
        let polled =
            reservation.poll_upload(arrived_bytes, whole_bytes, whole_bytes, context.waker());
        let is_late = limit.is_exceeded(polled.is_pending(), context);
        if is_late { Poll::Ready(Err(Exhausted)) } else { polled }
    });
    attempt.await
}

/// What is known of the size of a body before it has arrived.
#[derive(Clone, Copy)]
struct BodySize {
    announced_bytes: Option<usize>,
    max_bytes: usize,
}

impl BodySize {
    fn new(content_length: Option<u64>, max_bytes: usize) -> Result<Self, UploadError> {
        let announced_bytes = content_length.map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        if announced_bytes.is_some_and(|bytes| bytes > max_bytes) {
            return Err(UploadError::TooLarge(max_bytes));
        }
        Ok(Self { announced_bytes, max_bytes })
    }

    /// Returns the size to expect of a body of which this much has arrived.
    fn expected_bytes(self, arrived_bytes: usize) -> Result<usize, UploadError> {
        if arrived_bytes > self.max_bytes {
            return Err(UploadError::TooLarge(self.max_bytes));
        }

        let doubled_bytes = (arrived_bytes + 1).next_power_of_two().min(self.max_bytes);
        Ok(self.announced_bytes.unwrap_or(doubled_bytes))
    }
}

/// Many clients send the whole request before they read. Closing a socket with unread input would
/// show them a broken connection instead of the response.
async fn skip_rest(mut body: hyper::body::Incoming) {
    let skip = async { while let Ok(Some(Ok(_))) = timeout(SKIP_PAUSE, body.frame()).await {} };
    let _ = timeout(SKIP_TIMEOUT, skip).await;
}

/// Returns an upper bound for the values inside a JSON text, without parsing it. Each such value
/// follows a comma or the start of its container.
pub(crate) fn count_values(json: &[u8]) -> usize {
    let mut count = 0;
    let mut is_in_string = false;
    let mut bytes = json.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' if is_in_string => _ = bytes.next(),
            b',' | b'[' | b'{' if !is_in_string => count += 1,
            _ => {}
        }
    }
    count
}
