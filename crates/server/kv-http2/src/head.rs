//! Makes a request of its header fields (RFC 9113, section 8.3).
//!
//! A call of gRPC needs its path and a few fields. So a [`Head`] is only a list, and the map and
//! the address of a full [`Request`] are built for other requests alone.

use hyper::body::Bytes;
use hyper::header::{HeaderName, HeaderValue};
use hyper::http::uri::{Authority, Parts, PathAndQuery, Scheme};
use hyper::{Method, Request, Uri, Version};

use crate::hpack::{Field, MAX_STRING_BYTES};

/// The largest head of a request, after decompression.
pub(crate) const MAX_HEAD_BYTES: u32 = 64 << 10;

// A string that HPACK skips must not pass for a value.
const _: () = assert!(MAX_HEAD_BYTES as usize <= MAX_STRING_BYTES);

/// Space for the fields of a call from Go's gRPC.
const USUAL_FIELDS: usize = 8;

/// The head of a well-formed request.
#[derive(Clone, Debug)]
pub struct Head {
    pub method: Method,
    pub path: PathAndQuery,
    authority: Option<Bytes>,
    pub fields: Fields,
}

/// The fields that are not pseudo-headers. All are valid.
#[derive(Clone, Debug, Default)]
pub struct Fields(Vec<Field>);

/// The fields of a head or of trailers, as far as they are decoded.
#[derive(Debug, Default)]
pub(crate) struct PartialHead {
    method: Option<Bytes>,
    scheme: Option<Bytes>,
    authority: Option<Bytes>,
    path: Option<Bytes>,
    pub(crate) others: Fields,
    is_malformed: bool,
    /// Some fields were left out.
    pub(crate) is_too_large: bool,
    pub(crate) content_length: Option<u64>,
    pub(crate) size_bytes: usize,
}

impl PartialHead {
    pub(crate) fn add(&mut self, field: Field) {
        // Later fields that still fit are kept: the content type decides the form of the rejection.
        if self.size_bytes + field.size_bytes() > MAX_HEAD_BYTES as usize {
            self.is_too_large = true;
            return;
        }
        self.size_bytes += field.size_bytes();

        let pseudo_header = match &*field.name {
            b":method" => &mut self.method,
            b":scheme" => &mut self.scheme,
            b":authority" => &mut self.authority,
            b":path" => &mut self.path,
            _ => {
                self.is_malformed |= self.add_other(field).is_none();
                return;
            }
        };

        // Pseudo-headers come before all other fields, and once each.
        let is_duplicate = pseudo_header.replace(field.value).is_some();
        self.is_malformed |= is_duplicate || !self.others.0.is_empty();
    }

    /// Adds a regular field. Returns `None` if the field makes the request malformed.
    fn add_other(&mut self, field: Field) -> Option<()> {
        let Field { name, value } = &field;
        let is_plain = |byte: &u8| matches!(byte, b'a'..=b'z' | b'-');
        if name.is_empty() || !name.iter().all(is_plain) {
            HeaderName::from_lowercase(name).ok()?;
        }
        if value.iter().any(|byte| byte.is_ascii_control() && *byte != b'\t') {
            return None;
        }

        match &**name {
            // These belong to HTTP/1 (section 8.2.2).
            b"connection" | b"transfer-encoding" | b"upgrade" => return None,
            b"te" if value != "trailers" => return None,
            b"content-length" => {
                let digits = str::from_utf8(value).ok().filter(|it| !it.starts_with('+'))?;
                let length = digits.parse().ok()?;
                if *self.content_length.get_or_insert(length) != length {
                    return None;
                }
            }
            _ => {}
        }

        if self.others.0.is_empty() {
            self.others.0.reserve(USUAL_FIELDS);
        }
        self.others.0.push(field);
        Some(())
    }

    /// Returns whether the fields are valid as trailers, which have no pseudo-headers.
    pub(crate) fn is_valid_trailer(&self) -> bool {
        let pseudo = [&self.method, &self.scheme, &self.authority, &self.path];
        !self.is_malformed && pseudo.iter().all(|field| field.is_none())
    }

    /// Returns `None` if the request is malformed.
    pub(crate) fn finish(self) -> Option<Head> {
        let path = self.path.filter(|path| !path.is_empty())?;
        if self.is_malformed || self.scheme.is_none() {
            return None;
        }

        Some(Head {
            method: Method::from_bytes(&self.method?).ok()?,
            path: PathAndQuery::from_maybe_shared(path).ok()?,
            authority: self.authority,
            fields: self.others,
        })
    }
}

impl Fields {
    /// Returns the value of the first field with this name.
    pub fn get(&self, name: &str) -> Option<&Bytes> {
        self.0.iter().find(|field| field.name == name).map(|field| &field.value)
    }
}

impl Head {
    pub fn into_request<B>(self, body: B) -> Request<B> {
        let mut uri = Parts::default();
        uri.path_and_query = Some(self.path);
        // Some of etcd's clients send their whole list of endpoints here, instead of a host. Only
        // requests of web pages need one.
        uri.authority = self.authority.and_then(|host| Authority::from_maybe_shared(host).ok());
        uri.scheme = uri.authority.is_some().then_some(Scheme::HTTP);

        let mut request = Request::new(body);
        *request.method_mut() = self.method;
        // This cannot fail: the URI has a scheme exactly if it has a host.
        *request.uri_mut() = Uri::from_parts(uri).unwrap_or_default();
        *request.version_mut() = Version::HTTP_2;

        let convert = |Field { name, value }| {
            let name = HeaderName::from_lowercase(&name).ok()?;
            Some((name, HeaderValue::from_maybe_shared(value).ok()?))
        };
        *request.headers_mut() = self.fields.0.into_iter().filter_map(convert).collect();
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise a request could lose a field, such as its `Origin`, and be served.
    #[test]
    fn a_field_is_accepted_exactly_if_a_request_can_have_it() {
        let is_accepted = |name: &[u8], value: &[u8]| {
            let [name, value] = [name, value].map(Bytes::copy_from_slice);
            PartialHead::default().add_other(Field { name, value }).is_some()
        };

        for text in (0..=u8::MAX).map(|byte| [b'x', byte]) {
            assert_eq!(is_accepted(&text, b""), HeaderName::from_lowercase(&text).is_ok());
            assert_eq!(is_accepted(b"x", &text), HeaderValue::from_bytes(&text).is_ok());
        }
        assert!(!is_accepted(b"", b"") && !is_accepted(b"te", b"gzip"));
    }
}
