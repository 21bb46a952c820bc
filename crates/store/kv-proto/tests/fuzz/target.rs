//! The property to test: a decoder either rejects its input, or encoding the result returns the
//! same bytes. For errors and replies to operators, other bytes with the same meaning will do.

use kv_proto::{ClientHello, RpcReply, RpcRequest, RpcResponse, ServerHello, WatchReply, Write};
use wire::frame::HEADER_BYTES;

/// Decodes a body and encodes it again. Returns `None` if the body is rejected.
pub(crate) type Decoder = fn(kind: u8, body: &[u8]) -> Option<Vec<u8>>;

/// Decodes `body` as the kind of frame that `kind` selects.
pub(crate) fn decode(kind: u8, body: &[u8]) -> Option<Vec<u8>> {
    let mut frame = Vec::new();
    match kind % 5 {
        0 => RpcRequest::decode(body).ok()?.write(&mut frame).ok()?,
        1 => {
            let response = RpcResponse::decode(body).ok()?;
            response.write(&mut frame).ok()?;

            // The error of a watch is read as its typed form, and the maps in replies to operators
            // are sorted.
            let has_one_form = !matches!(&response, RpcResponse::Done { reply, .. }
                if matches!(reply, RpcReply::Admin(_) | RpcReply::Watch(WatchReply::Ended(_))));
            let is_equivalent = !has_one_form
                && RpcResponse::decode(&frame[HEADER_BYTES..]) == Ok(response)
                && RpcResponse::decode(body.split_last()?.1).is_err();
            if is_equivalent {
                return Some(body.to_vec());
            }
        }
        2 => ClientHello::decode(body).ok()?.write(&mut frame).ok()?,
        3 => {
            let (hello, timeline) = ServerHello::decode_with_timeline(body).ok()?;
            hello.write_with_timeline(timeline, &mut frame).ok()?;

            // The error of a rejection is read as its typed form too.
            let is_equivalent = matches!(hello, ServerHello::Refused(_))
                && ServerHello::decode(&frame[HEADER_BYTES..]) == Ok(hello)
                && ServerHello::decode(body.split_last()?.1).is_err();
            if is_equivalent {
                return Some(body.to_vec());
            }
        }
        _ => {
            let mut write = Vec::new();
            Write::decode(body).ok()?.encode(&mut write).ok()?;
            return Some(write);
        }
    }

    Some(frame.split_off(HEADER_BYTES))
}

/// Tests `decoder` with `bytes`. The first byte selects the kind of frame.
///
/// # Errors
///
/// The problem with the decoder.
pub(crate) fn check(bytes: &[u8], decoder: Decoder) -> Result<(), String> {
    let Some((kind, body)) = bytes.split_first() else { return Ok(()) };
    match decoder(*kind, body) {
        Some(again) if again != body => {
            Err(format!("it was read as something else: {body:02x?} and {again:02x?}"))
        }
        _ => Ok(()),
    }
}
