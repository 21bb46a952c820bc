//! Converts the protobuf of a response into JSON, with the help of the
//! [schema](crate::etcd::basics::schema).
//!
//! Clients depend on the form that etcd's gateway writes: 64-bit numbers are strings, bytes are in
//! base64, and fields that are 0 or empty are left out.

use std::fmt::Write;
use std::{iter, mem};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::StatusCode;
use hyper::body::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Value, json};

use crate::etcd::basics::schema::{Field, Kind, Method, SCHEMA};
use crate::etcd::basics::status::{Code, Status};

/// Returns the HTTP status that stands for a gRPC code.
pub(crate) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Converts one message of a stream into its line.
pub(crate) fn line(method: &Method, message: &[u8]) -> Bytes {
    format!("{{\"result\":{}}}\n", object(&method.response.name, message)).into()
}

/// Writes the end of a stream that has failed.
pub(crate) fn error_line(status: &Status) -> Bytes {
    let code = status.code as u16;
    let message = &status.message;
    let http = http_status(status.code);
    let error = json!({
        "code": code, "grpc_code": code, "http_code": http.as_u16(), "message": message,
        "http_status": http.canonical_reason(),
    });
    format!("{}\n", json!({ "error": error })).into()
}

/// The value of an encoded field.
#[derive(Clone, Copy)]
enum WireValue<'m> {
    Number(u64),
    Bytes(&'m [u8]),
}

/// Converts a message of this node into an object.
pub(crate) fn object(message: &str, bytes: &[u8]) -> String {
    let mut out = buffer_for(bytes.len());
    Object::new(message, bytes).write(&mut out);
    out
}

/// Returns enough space for this many bytes in base64, and for the names of a few fields.
fn buffer_for(bytes: usize) -> String {
    String::with_capacity(bytes / 3 * 4 + 256)
}

/// Converts a message in pieces, so that the JSON of a large response never exists as a whole.
pub(crate) struct Conversion<'m> {
    /// The objects that are not yet closed, with the innermost one last.
    open: Vec<Object<'m>>,
}

impl<'m> Conversion<'m> {
    pub(crate) fn new(message: &str, bytes: &'m [u8]) -> Self {
        Self { open: vec![Object::new(message, bytes)] }
    }

    /// Returns the text up to the first value that makes it `min_bytes` long, or up to the end.
    pub(crate) fn next_piece(&mut self, min_bytes: usize) -> Option<String> {
        let mut out = buffer_for(min_bytes);
        while out.len() < min_bytes
            && let Some(object) = self.open.last_mut()
        {
            match object.advance(&mut out) {
                Some((Kind::Message(name), WireValue::Bytes(bytes))) => {
                    self.open.push(Object::new(name, bytes));
                }
                Some((kind, value)) => write_scalar(kind, value, &mut out),
                None => {
                    self.open.pop();
                }
            }
        }
        (!out.is_empty()).then_some(out)
    }
}

/// A position in the conversion of one message, without its nested messages.
struct Object<'m> {
    bytes: &'m [u8],
    /// The current field, and those that follow it.
    fields: &'static [Field],
    /// The bytes that may have further values of the current field.
    unread: &'m [u8],
    has_members: bool,
    is_in_array: bool,
}

impl<'m> Object<'m> {
    fn new(message: &str, bytes: &'m [u8]) -> Self {
        let fields = SCHEMA.fields(message);
        Self { bytes, fields, unread: bytes, has_members: false, is_in_array: false }
    }

    /// Writes the whole object. Unlike a [`Conversion`], this allocates no stack.
    fn write(mut self, out: &mut String) {
        while let Some(next) = self.advance(out) {
            match next {
                (Kind::Message(name), WireValue::Bytes(bytes)) => Self::new(name, bytes).write(out),
                (kind, value) => write_scalar(kind, value, out),
            }
        }
    }

    /// Writes what precedes the next value, and returns that value. After the last value, closes
    /// the object instead.
    fn advance(&mut self, out: &mut String) -> Option<(&'static Kind, WireValue<'m>)> {
        while let Some((field, later_fields)) = self.fields.split_first() {
            // Messages have few fields, and reading past one costs less than keeping a list.
            let mut values = iter::from_fn(|| read_field(&mut self.unread));
            if let Some((_, value)) = values.find(|(number, _)| *number == field.number) {
                self.begin_value(field, out);
                return Some((&field.kind, value));
            }

            if mem::take(&mut self.is_in_array) {
                out.push(']');
            }
            self.fields = later_fields;
            self.unread = self.bytes;
        }

        out.push_str(if self.has_members { "}" } else { "{}" });
        None
    }

    fn begin_value(&mut self, field: &Field, out: &mut String) {
        if self.is_in_array {
            out.push(',');
            return;
        }

        let separator = if self.has_members { "," } else { "{" };
        out.extend([separator, "\"", field.name, "\":"]);
        self.has_members = true;

        if field.is_repeated {
            out.push('[');
            self.is_in_array = true;
        } else {
            self.unread = &[];
        }
    }
}

fn write_scalar(kind: &Kind, value: WireValue<'_>, out: &mut String) {
    // Writing to a string cannot fail.
    let _ = match (kind, value) {
        (Kind::Bool, WireValue::Number(number)) => write!(out, "{}", number != 0),
        (Kind::Int32, WireValue::Number(number)) => write!(out, "{}", number.cast_signed()),
        (Kind::Uint32, WireValue::Number(number)) => write!(out, "{number}"),
        (Kind::Int64, WireValue::Number(number)) => write!(out, "\"{}\"", number.cast_signed()),
        (Kind::Uint64, WireValue::Number(number)) => write!(out, "\"{number}\""),
        (Kind::Enum(name), WireValue::Number(number)) => {
            let values = SCHEMA.enums.get(name).map_or(&[][..], Vec::as_slice);
            match values.iter().find(|(_, known)| i64::from(*known) == number.cast_signed()) {
                Some((name, _)) => write!(out, "\"{name}\""),
                None => write!(out, "{number}"),
            }
        }
        (Kind::String, WireValue::Bytes(text)) => {
            write!(out, "{}", Value::from(String::from_utf8_lossy(text)))
        }
        (Kind::Bytes, WireValue::Bytes(bytes)) => {
            out.push('"');
            BASE64_STANDARD.encode_string(bytes, out);
            out.push('"');
            Ok(())
        }
        // The messages of this node match its own table.
        _ => write!(out, "null"),
    };
}

/// Takes the next field from `bytes`. The API has only varints and length-delimited fields.
fn read_field<'m>(bytes: &mut &'m [u8]) -> Option<(u32, WireValue<'m>)> {
    // Every message is read to its end, where `prost` would allocate an error.
    if bytes.is_empty() {
        return None;
    }

    let (number, wire_type) = decode_key(bytes).ok()?;
    let varint = decode_varint(bytes).ok()?;
    if wire_type != WireType::LengthDelimited {
        return Some((number, WireValue::Number(varint)));
    }

    let length = usize::try_from(varint).ok()?;

    let (content, rest) = bytes.split_at_checked(length)?;
    *bytes = rest;
    Some((number, WireValue::Bytes(content)))
}

#[cfg(test)]
mod tests {
    use etcd_messages::{KeyValue, RangeResponse, ResponseHeader};
    use prost::Message;

    use super::*;

    #[test]
    fn answers_have_the_form_of_etcd() {
        let header = ResponseHeader { cluster_id: u64::MAX, revision: 2, ..Default::default() };
        let pair = KeyValue { key: "foo".into(), mod_revision: 2, lease: -1, ..Default::default() };
        let response =
            RangeResponse { header: Some(header), kvs: vec![pair; 2], ..Default::default() };

        let pair = r#"{"key":"Zm9v","mod_revision":"2","lease":"-1"}"#;
        let header = r#"{"cluster_id":"18446744073709551615","revision":"2"}"#;
        assert_eq!(
            object("etcdserverpb.RangeResponse", &response.encode_to_vec()),
            format!(r#"{{"header":{header},"kvs":[{pair},{pair}]}}"#)
        );
    }

    #[test]
    fn pieces_of_any_size_form_the_same_object() {
        let pair = KeyValue { key: "foo".into(), ..Default::default() };
        let kvs = vec![pair.clone(), KeyValue::default(), pair];
        let header = Some(ResponseHeader::default());
        let bytes = RangeResponse { header, kvs, more: true, count: 0 }.encode_to_vec();
        let expected = r#"{"header":{},"kvs":[{"key":"Zm9v"},{},{"key":"Zm9v"}],"more":true}"#;

        for min_bytes in 1..expected.len() {
            let mut conversion = Conversion::new("etcdserverpb.RangeResponse", &bytes);
            let pieces: Vec<_> = iter::from_fn(|| conversion.next_piece(min_bytes)).collect();

            assert_eq!(pieces.concat(), expected);
            assert!(pieces.iter().all(|piece| piece.len() < min_bytes + 16), "{pieces:?}");
        }
    }
}
