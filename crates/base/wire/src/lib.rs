//! Framing, checksums and a bounded codec. Quorate's on-disk and network formats are built on them.
//!
//! - [`codec`] encodes and decodes small metadata, with a limit that is enforced before any
//!   allocation. It is the only user of `bincode` in the project.
//! - [`frame`] prefixes a body with a checksummed header, and reads frames from an untrusted
//!   stream.
//! - [`transport`] is the underlying connection: plain TCP, or TLS from `wire-tls`.
//! - [`timed`] reads from that connection with a timeout that signals do not restart.
//!
//! Every format built on it follows one rule: **metadata goes through the codec, keys and values
//! follow it as raw bytes.** No serializer processes a large value byte by byte, and an announced
//! length allocates memory only as the bytes arrive.
//!
//! This crate defines no messages, opens no files or connections, and does not compress.

#![warn(missing_docs, clippy::missing_errors_doc)]

pub mod codec;
pub mod frame;
mod platform;
pub mod timed;
pub mod transport;

/// Returns the CRC-32C (Castagnoli) of `bytes`. Uses hardware acceleration if available.
pub fn checksum(bytes: &[u8]) -> u32 {
    crc32c::crc32c(bytes)
}

/// Extends the checksum `so_far` with `bytes`.
pub fn checksum_append(so_far: u32, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(so_far, bytes)
}
