//! [`Body`]: the body of a response.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use hyper::HeaderMap;
use hyper::body::{Bytes, Frame, SizeHint};
use tokio::sync::mpsc::Receiver;

/// The content of an answer.
#[derive(Debug)]
pub(crate) enum Body {
    /// All of it.
    Whole(Bytes),
    /// One message of gRPC, then its status.
    Message(Bytes, HeaderMap),
    /// Only the rest of a [`Message`](Self::Message).
    Trailers(HeaderMap),
    /// Whatever arrives, until its sender is dropped. Boxes keep an idle channel small.
    Stream(Receiver<Box<Frame<Bytes>>>),
}

impl Body {
    /// An answer that consists of its head.
    pub(crate) const EMPTY: Self = Self::Whole(Bytes::new());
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
            Self::Whole(bytes) => Some(Frame::data(bytes)),
            Self::Message(message, trailers) => {
                *self = Self::Trailers(trailers);
                Some(Frame::data(message))
            }
            Self::Trailers(trailers) => Some(Frame::trailers(trailers)),
            Self::Stream(mut frames) => {
                let next = frames.poll_recv(context);
                *self = Self::Stream(frames);
                return next.map(|frame| frame.map(|frame| Ok(*frame)));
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
            Self::Message(..) | Self::Trailers(_) | Self::Stream(_) => SizeHint::default(),
        }
    }
}
