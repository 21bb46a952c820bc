//! Target for fuzz tests of the peers file: any bytes are refused, or decoded to a value that is
//! encoded in the same bytes.

use raft_net_tcp::peers_file::{MAX_FILE_BYTES, decode, encode};

/// Decodes and encodes again. Returns `None` if the bytes are refused.
pub(crate) type Decoder = fn(bytes: &[u8]) -> Option<Vec<u8>>;

/// Decodes the file with the decoder of the crate.
pub(crate) fn read(bytes: &[u8]) -> Option<Vec<u8>> {
    decode(bytes).ok().map(|peers| encode(&peers))
}

/// Most changes of a valid file only break its checksum at the end, so the bytes are also tried
/// with a corrected one.
///
/// # Errors
///
/// The fault of the decoder.
pub(crate) fn check(bytes: &[u8], decoder: Decoder) -> Result<(), String> {
    check_one(bytes, decoder)?;
    match bytes.split_last_chunk::<4>() {
        Some((body, _)) => {
            let checksum = wire::checksum(body).to_le_bytes();
            check_one(&[body, &checksum].concat(), decoder)
        }
        None => Ok(()),
    }
}

fn check_one(bytes: &[u8], decoder: Decoder) -> Result<(), String> {
    match decoder(bytes) {
        Some(_) if bytes.len() > MAX_FILE_BYTES => Err("a file beyond the limit".to_owned()),
        Some(again) if again != bytes => {
            Err(format!("it was read as something else: {bytes:02x?} and {again:02x?}"))
        }
        _ => Ok(()),
    }
}
