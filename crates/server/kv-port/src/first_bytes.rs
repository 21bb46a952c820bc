//! Tells by the first bytes of a connection what its client speaks.

use kv_gateway::HttpVersion;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Frames, which begin with the length of the client's hello.
    Native,
    Http(HttpVersion),
}

/// The beginning of every connection with HTTP/2.
const HTTP_2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Returns `None` while there are too few bytes to decide.
///
/// HTTP begins with the letters of a method. As a length, two letters would stand for more than a
/// hello can have (`MAX_HELLO_BYTES`). TLS begins with the bytes 22 and 3, which would be possible,
/// but not with the third byte of any version: a hello has a zero there.
pub fn protocol(first: &[u8]) -> Option<Protocol> {
    let [one, two, ..] = first else { return None };
    if !one.is_ascii_alphabetic() || !two.is_ascii_alphabetic() {
        return Some(Protocol::Native);
    }
    if first.starts_with(HTTP_2) {
        return Some(Protocol::Http(HttpVersion::Http2));
    }

    // An incomplete HTTP/2 preface stays undecided, and so remains subject to the hello timeout.
    (!HTTP_2.starts_with(first)).then_some(Protocol::Http(HttpVersion::Http1))
}

#[cfg(test)]
mod tests {
    use kv_proto::{ClientHello, MAX_HELLO_BYTES};

    use super::*;

    #[test]
    fn each_protocol_is_known_by_its_first_bytes() {
        let mut hello = Vec::new();
        ClientHello::default().write(&mut hello).expect("it is short");
        let http = |version| Some(Protocol::Http(version));
        let cases: [(&[u8], _); 11] = [
            (&hello, Some(Protocol::Native)),
            (&hello[..2], Some(Protocol::Native)),
            (&hello[..1], None),
            (b"", None),
            (b"GE", http(HttpVersion::Http1)),
            (b"get / HTTP/1.1", http(HttpVersion::Http1)),
            (b"PROPFIND", http(HttpVersion::Http1)),
            (b"PR", None),
            (&HTTP_2[..HTTP_2.len() - 1], None),
            (HTTP_2, http(HttpVersion::Http2)),
            (&[22, 3, 1, 0], Some(Protocol::Native)),
        ];
        for (first, expected) in cases {
            assert_eq!(protocol(first), expected, "{first:?}");
        }
    }

    #[test]
    fn no_hello_looks_like_http() {
        for length in 0..=MAX_HELLO_BYTES {
            let length = u32::try_from(length).expect("it is short").to_le_bytes();
            assert_eq!(protocol(&length), Some(Protocol::Native));
        }
    }
}
