//! [`Body`]: the body of a response.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::StatusCode;
use hyper::body::{Bytes, Frame, SizeHint};
use tokio::sync::mpsc::Receiver;

#[derive(Debug)]
pub enum Body {
    Whole(Bytes),
    /// The only message of a gRPC call that has succeeded. HTTP/2 adds the content type and the
    /// status, so nearly all responses need no map of fields.
    Message(Bytes),
    /// Whatever arrives, until its sender is dropped. Boxes keep an idle channel small.
    Stream(Receiver<Box<Streamed>>),
    /// The remaining parts of a message, then the rest of a [`Stream`](Self::Stream).
    Parts(std::vec::IntoIter<Bytes>, Receiver<Box<Streamed>>),
}

#[derive(Debug)]
pub enum Streamed {
    Frame(Frame<Bytes>),
    /// Complete messages. Their parts are queued together, so no trailers can come between them.
    Parts(Vec<Bytes>),
    /// The last line of a JSON stream, and the status of a response that has no other line.
    Error(StatusCode, Bytes),
}

impl Body {
    /// A response that consists of its head.
    pub const EMPTY: Self = Self::Whole(Bytes::new());

    /// Waits for the beginning of a JSON stream, which decides the status of its response.
    pub async fn begin(self) -> (StatusCode, Self) {
        let Self::Stream(mut rest) = self else { return (StatusCode::OK, self) };

        let first = match rest.recv().await.map(|first| *first) {
            Some(Streamed::Error(status, line)) => return (status, Self::Whole(line)),
            Some(Streamed::Frame(frame)) => vec![frame.into_data().unwrap_or_default()],
            Some(Streamed::Parts(parts)) => parts,
            None => return (StatusCode::OK, Self::EMPTY),
        };
        (StatusCode::OK, Self::from_parts(first.into_iter(), rest))
    }

    fn from_parts(parts: std::vec::IntoIter<Bytes>, rest: Receiver<Box<Streamed>>) -> Self {
        if parts.len() > 0 { Self::Parts(parts, rest) } else { Self::Stream(rest) }
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match std::mem::replace(&mut *self, Self::EMPTY) {
            Self::Whole(bytes) if bytes.is_empty() => None,
            Self::Whole(bytes) | Self::Message(bytes) => Some(Frame::data(bytes)),
            Self::Stream(mut frames) => {
                let next = frames.poll_recv(context).map(|next| next.map(|next| *next));
                if let Poll::Ready(Some(Streamed::Parts(parts))) = next {
                    *self = Self::from_parts(parts.into_iter(), frames);
                    return self.poll_frame(context);
                }

                *self = Self::Stream(frames);
                match std::task::ready!(next) {
                    Some(Streamed::Frame(frame)) => Some(frame),
                    Some(Streamed::Error(_, line)) => Some(Frame::data(line)),
                    Some(Streamed::Parts(_)) | None => None,
                }
            }
            Self::Parts(mut parts, frames) => {
                let part = parts.next().unwrap_or_default();
                *self = Self::from_parts(parts, frames);
                Some(Frame::data(part))
            }
        };
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Whole(bytes) if bytes.is_empty())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Message(_) | Self::Stream(_) | Self::Parts(..) => SizeHint::default(),
        }
    }
}
