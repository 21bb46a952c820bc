//! Reads the whole body of a JSON request, within its size limit and the node's memory budget.

use std::io;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::body::Body;
use kv_node::request_memory::{Exhausted, Reservation, SMALL_REQUEST_BYTES, STALL_CHECK_INTERVAL};
use log::warn;
use pacing::LogThrottle;
use tokio::time::{Instant, timeout, timeout_at};

use crate::calls::Calls;
use crate::http2::StreamHandle;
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
}

#[derive(Debug)]
enum Holder {
    Request(Reservation),
    /// HTTP/2 charges content when it arrives, before it is read.
    Stream(StreamHandle),
}

impl Held {
    pub(crate) fn grow(&mut self, bytes: usize) -> Result<(), UploadError> {
        self.bytes += bytes;
        match &mut self.holder {
            Holder::Request(reservation) => Ok(reservation.resize(self.bytes)?),
            Holder::Stream(stream) => Ok(stream.hold(bytes)?),
        }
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

pub(crate) async fn read<N: Node>(calls: &Calls<N>, body: Incoming) -> Upload {
    let max_bytes = calls.message_limit().json_bytes();
    let reservation = calls.request_memory().reserve(calls.login());

    match body {
        Incoming::Http2(stream) => read_http2(stream, max_bytes, reservation).await,
        Incoming::Http1(mut body) => {
            let upload = read_http1(&mut body, max_bytes, reservation).await;
            if upload.is_err() {
                Box::pin(skip_rest(body)).await;
            }
            upload
        }
    }
}

async fn read_http2(stream: StreamHandle, max_bytes: usize, reservation: Reservation) -> Upload {
    stream.charge_to(reservation);
    let mut held = Held { bytes: 0, holder: Holder::Stream(stream.clone()) };

    let mut content = Vec::new();
    while let Some(data) = stream.data().await.transpose()? {
        held.bytes += data.len();
        if held.bytes > max_bytes {
            return Err(UploadError::TooLarge(max_bytes));
        }
        content.extend_from_slice(&data);
    }
    Ok((content, held))
}

async fn read_http1(
    body: &mut hyper::body::Incoming,
    max_bytes: usize,
    mut reservation: Reservation,
) -> Upload {
    if body.size_hint().lower() > max_bytes as u64 {
        return Err(UploadError::TooLarge(max_bytes));
    }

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

        let bytes = content.len() + data.len();
        if bytes > max_bytes {
            return Err(UploadError::TooLarge(max_bytes));
        }
        reservation.resize(bytes)?;
        content.extend_from_slice(&data);
    }

    let held = Held { bytes: content.len(), holder: Holder::Request(reservation) };
    Ok((content, held))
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
