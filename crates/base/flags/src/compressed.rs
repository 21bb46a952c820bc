//! Recognises a compressed input file, so that a command does not report it as damaged.

/// The number of bytes at the start of a file that [`check_uncompressed`] needs.
pub const SIGNATURE_BYTES: u64 = 512;

/// Rejects a file that begins with `start` if it is compressed or an archive. The error continues a
/// sentence whose subject is the file.
///
/// No text has one of these signatures. A format that begins with a checksum can, so the caller
/// must recognise that first.
pub fn check_uncompressed(start: &[u8]) -> Result<(), String> {
    let compressed = |tool| format!("is compressed with {tool}: unpack it first, with '{tool} -d'");
    let archive = |kind, command| format!("is a {kind} archive: unpack it first, with '{command}'");

    Err(match start {
        [0x1f, 0x8b, ..] => compressed("gzip"),
        [0x1f, 0x9d, ..] => compressed("compress"),
        // `pzstd` begins with a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50, 0x2a, 0x4d, 0x18, ..] => compressed("zstd"),
        [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => compressed("xz"),
        [0x5d, 0, 0, ..] => compressed("lzma"),
        [b'B', b'Z', b'h', _, block @ ..] if block.starts_with(b"1AY&SY") => compressed("bzip2"),
        [0x04, 0x22, 0x4d, 0x18, ..] | [0x02, 0x21, 0x4c, 0x18, ..] => compressed("lz4"),
        [b'L', b'Z', b'I', b'P', 1, ..] => compressed("lzip"),
        [0x89, b'L', b'Z', b'O', ..] => compressed("lzop"),
        [b'P', b'K', 3, 4, ..] => archive("compressed zip", "unzip"),
        [b'7', b'z', 0xbc, 0xaf, ..] => archive("compressed 7z", "7z x"),
        _ if is_tar(start) => archive("tar", "tar -xf"),
        _ => return Ok(()),
    })
}

/// Recognises the headers of POSIX and of GNU.
fn is_tar(start: &[u8]) -> bool {
    let magic = start.get(257..).unwrap_or_default();
    magic.starts_with(b"ustar\0") || magic.starts_with(b"ustar  \0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_is_recognised_but_similar_text_is_not() {
        let tar = [&[0; 257][..], b"ustar\0"].concat();
        for (start, command) in [(&b"\x1f\x8b\x08"[..], "gzip -d"), (&tar, "tar -xf")] {
            assert!(check_uncompressed(start).is_err_and(|why| why.contains(command)), "{command}");
        }

        for text in ["LZIP_LEVEL=9", "BZh: 1", &format!("{:256}mustard", "sauce =")] {
            assert_eq!(check_uncompressed(text.as_bytes()), Ok(()), "{text}");
        }
    }
}
