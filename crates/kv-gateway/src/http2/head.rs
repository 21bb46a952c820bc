//! Makes a request of its header fields (RFC 9113, section 8.3).

use hyper::body::Bytes;
use hyper::header::{
    CONNECTION, CONTENT_LENGTH, HeaderName, HeaderValue, TE, TRANSFER_ENCODING, UPGRADE,
};
use hyper::http::uri::{Authority, Parts, PathAndQuery, Scheme};
use hyper::{HeaderMap, Method, Request, Uri, Version};

use super::hpack::{Field, MAX_STRING_BYTES};

/// The largest head of a request, after decompression.
pub(super) const MAX_HEAD_BYTES: u32 = 64 << 10;

// A string that HPACK skips must not pass for a value.
const _: () = assert!(MAX_HEAD_BYTES as usize <= MAX_STRING_BYTES);

/// The fields so far.
#[derive(Debug, Default)]
pub(super) struct Head {
    method: Option<Bytes>,
    scheme: Option<Bytes>,
    authority: Option<Bytes>,
    path: Option<Bytes>,
    pub(super) others: HeaderMap,
    is_malformed: bool,
    /// Some fields were left out.
    pub(super) is_too_large: bool,
    pub(super) content_length: Option<u64>,
    pub(super) size_bytes: usize,
}

impl Head {
    pub(super) fn add(&mut self, field: Field) {
        // Later fields that still fit are kept: the content type decides the form of the rejection.
        if self.size_bytes + field.size_bytes() > MAX_HEAD_BYTES as usize {
            self.is_too_large = true;
            return;
        }
        self.size_bytes += field.size_bytes();
        let place = match &*field.name {
            b":method" => &mut self.method,
            b":scheme" => &mut self.scheme,
            b":authority" => &mut self.authority,
            b":path" => &mut self.path,
            _ => {
                self.is_malformed |= self.add_other(field).is_none();
                return;
            }
        };
        // These four come first, and once each.
        self.is_malformed |= place.replace(field.value).is_some() || !self.others.is_empty();
    }

    fn add_other(&mut self, Field { name, value }: Field) -> Option<()> {
        let name = HeaderName::from_lowercase(&name).ok()?;
        let is_of_http_1 = [CONNECTION, TRANSFER_ENCODING, UPGRADE].contains(&name)
            || (name == TE && value != "trailers");
        let value = HeaderValue::from_maybe_shared(value).ok().filter(|_| !is_of_http_1)?;
        if name == CONTENT_LENGTH {
            let digits = value.to_str().ok().filter(|digits| !digits.starts_with('+'))?;
            let length = digits.parse().ok()?;
            if *self.content_length.get_or_insert(length) != length {
                return None;
            }
        }
        self.others.try_append(name, value).ok().map(drop)
    }

    /// Returns whether the fields are valid as trailers, which have no pseudo-headers.
    pub(super) fn is_valid_trailer(&self) -> bool {
        let pseudo = [&self.method, &self.scheme, &self.authority, &self.path];
        !self.is_malformed && pseudo.iter().all(|field| field.is_none())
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
