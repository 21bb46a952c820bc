//! [`Incoming`]: the body of a request, in either version of HTTP.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use http_body_util::BodyExt;
use hyper::body::{Bytes, Frame};

use crate::http2;

/// The content of a request, as it arrives.
#[derive(Debug)]
pub(crate) enum Incoming {
    Http1(hyper::body::Incoming),
    Http2(http2::StreamHandle),
}

impl Incoming {
    /// Waits for the end of an HTTP/2 request whose content is not needed. An earlier response
    /// would reset the stream, and hide that the rest of the request is malformed.
    pub(crate) async fn discard(self) {
        let Self::Http2(stream) = self else { return };
        while let Some(Ok(data)) = stream.data().await {
            stream.release(data.len());
        }
    }

    /// Like [`discard`](Self::discard), but in HTTP/1 too.
    pub(crate) async fn skip_to_end(self) {
        match self {
            Self::Http1(mut body) => while let Some(Ok(_)) = body.frame().await {},
            Self::Http2(_) => self.discard().await,
        }
    }
}

impl hyper::body::Body for Incoming {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        match &mut *self {
            Self::Http1(body) => Pin::new(body).poll_frame(context).map_err(io::Error::other),
            Self::Http2(stream) => stream.poll_data(context).map_ok(Frame::data),
        }
    }
}
