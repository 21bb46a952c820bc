//! Converts the protobuf of a response into JSON, with the help of the [schema](super::schema).
//!
//! Clients depend on the form that etcd's gateway writes: 64-bit numbers are strings, bytes are in
//! base64, and fields that are 0 or empty are left out.

use std::fmt::Write;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hyper::StatusCode;
use hyper::body::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint};
use serde_json::{Value, json};

use super::schema::{Kind, Method, SCHEMA};
use super::status::{Code, Status};

/// Returns the HTTP status that stands for a gRPC code.
pub(super) fn http_status(code: Code) -> StatusCode {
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
pub(super) fn line(method: &Method, message: &[u8]) -> Bytes {
    format!("{{\"result\":{}}}\n", object(&method.response.name, message)).into()
}

/// Writes the end of a stream that has failed.
pub(super) fn error_line(status: &Status) -> Bytes {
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
pub(super) fn object(message: &str, bytes: &[u8]) -> String {
    // Enough for bytes in base64, and for the names of a few fields.
    let mut out = String::with_capacity(bytes.len() / 3 * 4 + 256);
    write_object(message, bytes, &mut out);
    out
}

fn write_object(message: &str, bytes: &[u8], out: &mut String) {
    out.push('{');
    let mut separator = "";
    for field in SCHEMA.fields(message) {
        // Messages have few fields, and reading past one costs less than keeping a list of them.
        let mut rest = bytes;
        let fields = std::iter::from_fn(|| read_field(&mut rest));
        let mut values = fields.filter(|(number, _)| *number == field.number);
        let Some((_, first)) = values.next() else { continue };

        out.extend([separator, "\"", field.name, "\":"]);
        separator = ",";
        if !field.is_repeated {
            write_value(&field.kind, first, out);
            continue;
        }

        out.push('[');
        write_value(&field.kind, first, out);
        for (_, value) in values {
            out.push(',');
            write_value(&field.kind, value, out);
        }
        out.push(']');
    }
    out.push('}');
}

fn write_value(kind: &Kind, value: WireValue<'_>, out: &mut String) {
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
        (Kind::Message(name), WireValue::Bytes(message)) => {
            write_object(name, message, out);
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
    use prost::Message;

    use super::*;
    use crate::etcd::messages::{KeyValue, RangeResponse, ResponseHeader};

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
}
