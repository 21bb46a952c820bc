//! The bounded codec: little-endian integers of fixed width, without padding.
//!
//! The layout is the "legacy" one of bincode, which `docs/internals/formats/encoding.md` describes
//! in full. Integers have their own width. `bool` and the tag of `Option` take one byte, and the
//! variant of an enum four bytes. Sequences, strings and maps follow an eight-byte count. Structs
//! and tuples are their fields, one after the other.

use bincode::config::{Configuration, Fixint, Limit, LittleEndian, legacy};
use bincode::serde::{decode_from_slice, encode_into_std_write};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The maximum size of one value's metadata: 1 MiB. Raw bytes after the metadata do not count.
pub const MAX_METADATA_BYTES: usize = 1 << 20;

const CONFIG: Configuration<LittleEndian, Fixint, Limit<MAX_METADATA_BYTES>> =
    legacy().with_limit::<MAX_METADATA_BYTES>();

/// Appends the encoded `value` to `out`.
///
/// # Errors
///
/// If the value would take more than [`MAX_METADATA_BYTES`], or cannot be serialised. `out` may
/// then end with a partial value.
pub fn encode(out: &mut Vec<u8>, value: &impl Serialize) -> Result<(), CodecError> {
    let start = out.len();
    encode_into_std_write(value, out, CONFIG).map_err(|error| CodecError(error.to_string()))?;

    if out.len() - start > MAX_METADATA_BYTES {
        return Err(CodecError(format!("metadata above its limit of {MAX_METADATA_BYTES} bytes")));
    }
    Ok(())
}

/// Decodes a value at the beginning of `bytes`. Returns it with the remaining bytes.
///
/// # Errors
///
/// If `bytes` is truncated or invalid. An announced length allocates at most
/// [`MAX_METADATA_BYTES`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), CodecError> {
    let (value, used) =
        decode_from_slice(bytes, CONFIG).map_err(|error| CodecError(error.to_string()))?;
    Ok((value, &bytes[used..]))
}

/// Decodes a value that spans all of `bytes`.
///
/// # Errors
///
/// Like [`decode`], and if any bytes remain.
pub fn decode_all<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    match decode(bytes)? {
        (value, []) => Ok(value),
        (_, rest) => Err(CodecError(format!("{} bytes too many", rest.len()))),
    }
}

/// Bytes that cannot be decoded, or a value that cannot be encoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed metadata: {0}")]
pub struct CodecError(String);

impl CodecError {
    pub(crate) fn too_long() -> Self {
        Self("a body above 4 GiB".into())
    }
}
