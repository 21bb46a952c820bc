//! Target for fuzz tests of snapshots: any pieces are refused or accepted, and a refused piece
//! changes nothing.

use kv_store::snapshot::{SnapshotError, Verifier};

pub(crate) trait Decoder: Default {
    fn take(&mut self, piece: &[u8]) -> Result<(), SnapshotError>;
    /// Returns the number of the next piece.
    fn due(&self) -> u64;
    fn ends_whole(self) -> bool;
}

impl Decoder for Verifier {
    fn take(&mut self, piece: &[u8]) -> Result<(), SnapshotError> {
        Self::take(self, piece)
    }

    fn due(&self) -> u64 {
        Self::due(self)
    }

    fn ends_whole(self) -> bool {
        self.finish().is_ok()
    }
}

/// Splits a string into pieces. Each consists of a length in two bytes, and the content of the
/// piece. The function adds the right checksum and length, because a piece with wrong ones is
/// refused at once.
pub(crate) fn pieces(bytes: &[u8]) -> Vec<Vec<u8>> {
    let mut rest = bytes;
    let mut pieces = Vec::new();
    while let [low, high, behind @ ..] = rest {
        let length = usize::from(u16::from_le_bytes([*low, *high])).min(behind.len());
        let (content, after) = behind.split_at(length);
        pieces.push(sealed(content));
        rest = after;
    }
    pieces
}

/// Returns a piece with this content, and with the right checksum and length.
pub(crate) fn sealed(content: &[u8]) -> Vec<u8> {
    let length = u32::try_from(content.len()).unwrap_or(u32::MAX);
    let body = [&length.to_le_bytes()[..], content].concat();
    [&crc32c::crc32c(&body).to_le_bytes()[..], &body].concat()
}

/// # Errors
///
/// The fault of the decoder.
pub(crate) fn check<D: Decoder>(bytes: &[u8]) -> Result<(), String> {
    let mut decoder = D::default();
    let mut taken = 0;
    for piece in pieces(bytes) {
        match decoder.take(&piece) {
            Ok(()) => taken += 1,
            Err(_) if decoder.take(&piece).is_ok() => {
                return Err("a piece was refused, and then taken".to_owned());
            }
            Err(_) => {}
        }
        if decoder.due() != taken {
            return Err(format!("{taken} pieces were taken, {} are counted", decoder.due()));
        }
    }
    if decoder.ends_whole() && taken < 2 {
        return Err(format!("a snapshot of {taken} pieces is none"));
    }
    Ok(())
}
