//! Counts the elements of a protobuf request before it is decoded.
//!
//! An element of a repeated field takes as little as two bytes on the wire, and hundreds when it is
//! decoded. So the size limit alone does not bound the memory of a request.

use kv_proto::transaction::MAX_DEPTH;
use kv_proto::{LimitKind, Limits};
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

use super::grpc::malformed;
use crate::etcd::basics::paths::TXN;
use crate::etcd::basics::schema::{Kind, Method, SCHEMA};
use crate::etcd::basics::status::{Code, Result, Status, TOO_MANY_OPERATIONS};

/// How deep messages may nest: each transaction with its operation, and the innermost request.
pub(crate) const MAX_NESTING: usize = 2 * MAX_DEPTH + 1;

/// Returns the number of elements in the largest valid request.
pub(crate) fn max_elements() -> usize {
    Limits::highest().max_txn_steps()
}

/// Returns the error beyond [`MAX_NESTING`], which only transactions reach.
pub(crate) fn too_deep() -> Status {
    TOO_MANY_OPERATIONS.with_hint(&LimitKind::TxnDepth.reached(MAX_DEPTH as u64))
}

/// Returns the number of elements in all repeated fields, at any depth. Fails beyond the limit.
pub(crate) fn count(method: &Method, request: &[u8]) -> Result<usize> {
    let mut counter = Counter { method, elements: 0 };
    counter.visit(&method.request.name, request, 1)?;
    Ok(counter.elements)
}

struct Counter<'a> {
    method: &'a Method,
    elements: usize,
}

impl Counter<'_> {
    /// A malformed message fails here. The decoder would notice some defects only at their end.
    fn visit(&mut self, name: &str, mut message: &[u8], nesting: usize) -> Result<()> {
        if nesting > MAX_NESTING {
            return Err(too_deep());
        }

        let fields = SCHEMA.fields(name);
        while !message.is_empty() {
            let (number, content) = take_field(&mut message)?;
            let Some(field) = fields.iter().find(|field| field.number == number) else { continue };

            if field.is_repeated {
                self.add(match field.kind {
                    Kind::Message(_) | Kind::String | Kind::Bytes => 1,
                    // Numbers may be packed into one field, where each takes at least a byte.
                    _ => content.len().max(1),
                })?;
            }
            if let Kind::Message(inner) = &field.kind {
                self.visit(inner, content, nesting + 1)?;
            }
        }
        Ok(())
    }

    fn add(&mut self, elements: usize) -> Result<()> {
        self.elements += elements;
        let max = max_elements();
        if self.elements <= max {
            return Ok(());
        }

        if self.method.path == TXN {
            return Err(TOO_MANY_OPERATIONS.with_hint(&LimitKind::TxnSteps.reached(max as u64)));
        }
        let text = format!("etcdserver: the request exceeds the limit of {max} elements");
        Err(Status::with_text(Code::InvalidArgument, text))
    }
}

/// Returns the number of the next field, and its content if the field has a length.
fn take_field<'m>(message: &mut &'m [u8]) -> Result<(u32, &'m [u8])> {
    let (number, wire_type) = decode_key(message).map_err(malformed)?;
    if wire_type != WireType::LengthDelimited {
        skip_field(wire_type, number, message, DecodeContext::default()).map_err(malformed)?;
        return Ok((number, &[]));
    }

    let length = decode_varint(message).map_err(malformed)?;
    let length = usize::try_from(length).unwrap_or(usize::MAX);
    let content = message.split_off(..length).ok_or_else(|| malformed("a field is truncated"))?;
    Ok((number, content))
}
