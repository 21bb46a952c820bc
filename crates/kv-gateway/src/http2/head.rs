//! Makes a request of its header fields (RFC 9113, section 8.3).

use hyper::body::Bytes;
use hyper::header::{CONNECTION, HeaderName, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE};
use hyper::http::uri::{Authority, Parts, PathAndQuery, Scheme};
use hyper::{HeaderMap, Method, Request, Uri, Version};

use super::frame::{Code, Violation};
use super::hpack::Field;

/// The largest head of a request, compressed or not.
pub(super) const MAX_HEAD_BYTES: u32 = 64 << 10;

pub(super) const TOO_LARGE: Violation =
    Violation(Code::EnhanceYourCalm, "the request headers exceed 64 KiB");

/// The fields so far.
#[derive(Debug, Default)]
pub(super) struct Head {
    method: Option<Bytes>,
    scheme: Option<Bytes>,
    authority: Option<Bytes>,
    path: Option<Bytes>,
    others: HeaderMap,
    is_malformed: bool,
    pub(super) size_bytes: usize,
}

impl Head {
    pub(super) fn add(&mut self, field: Field) -> Result<(), Violation> {
        // One byte can stand for a field of 4 KiB.
        self.size_bytes += field.size_bytes();
        if self.size_bytes > MAX_HEAD_BYTES as usize {
            return Err(TOO_LARGE);
        }
        let place = match &*field.name {
            b":method" => &mut self.method,
            b":scheme" => &mut self.scheme,
            b":authority" => &mut self.authority,
            b":path" => &mut self.path,
            _ => {
                self.is_malformed |= self.add_other(field).is_none();
                return Ok(());
            }
        };
        // These four come first, and once each.
        self.is_malformed |= place.replace(field.value).is_some() || !self.others.is_empty();
        Ok(())
    }

    fn add_other(&mut self, Field { name, value }: Field) -> Option<()> {
        let name = HeaderName::from_lowercase(&name).ok()?;
        let is_of_http_1 = [CONNECTION, TRANSFER_ENCODING, UPGRADE].contains(&name)
            || (name == TE && value != "trailers");
        let value = HeaderValue::from_maybe_shared(value).ok().filter(|_| !is_of_http_1)?;
        self.others.try_append(name, value).ok().map(drop)
    }

    /// Returns `None` if the request is malformed.
    pub(super) fn into_request(self) -> Option<Request<()>> {
        let path = self.path.filter(|path| !path.is_empty())?;
        if self.is_malformed || self.scheme.is_none() {
            return None;
        }
        let mut uri = Parts::default();
        uri.path_and_query = Some(PathAndQuery::from_maybe_shared(path).ok()?);
        // Some of etcd's clients send their whole list of endpoints here, instead of a host. Only
        // requests of web pages need one.
        uri.authority = self.authority.and_then(|host| Authority::from_maybe_shared(host).ok());
        uri.scheme = uri.authority.is_some().then_some(Scheme::HTTP);
        let mut request = Request::new(());
        *request.method_mut() = Method::from_bytes(&self.method?).ok()?;
        *request.uri_mut() = Uri::from_parts(uri).ok()?;
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = self.others;
        Some(request)
    }
}
