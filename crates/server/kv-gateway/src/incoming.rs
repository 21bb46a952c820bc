//! [`Incoming`]: the body of a request, in either version of HTTP.

use http_body_util::BodyExt;

/// The content of a request, as it arrives.
#[derive(Debug)]
pub(crate) enum Incoming {
    Http1(hyper::body::Incoming),
    Http2(kv_http2::StreamHandle),
}

impl Incoming {
    /// Waits for the end of an HTTP/2 request whose content is not needed. An earlier response
    /// would reset the stream, and hide that the rest of the request is malformed.
    pub(crate) async fn discard(self) {
        if let Self::Http2(stream) = self {
            // After a failure, nobody reads the response.
            let _ = stream.discard().await;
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
