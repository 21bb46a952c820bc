//! Decodes text files in the encodings that editors write.

/// Decodes UTF-8, with or without a byte-order mark, and UTF-16 with one.
///
/// # Errors
///
/// A message for the user, if the bytes are in neither encoding.
pub(super) fn decode(bytes: &[u8]) -> Result<String, String> {
    match bytes {
        [0xff, 0xfe, text @ ..] => decode_utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => decode_utf16(text, u16::from_be_bytes),
        [0xef, 0xbb, 0xbf, text @ ..] => decode_utf8(text),
        _ => decode_utf8(bytes),
    }
}

fn decode_utf8(bytes: &[u8]) -> Result<String, String> {
    str::from_utf8(bytes).map(str::to_owned).map_err(|error| {
        let line = bytes[..error.valid_up_to()].split(|byte| *byte == b'\n').count();
        format!("line {line}: invalid UTF-8: save the file as UTF-8")
    })
}

fn decode_utf16(bytes: &[u8], read_unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let text: Option<String> = wire::decode_utf16(bytes, read_unit).collect();
    text.ok_or_else(|| "the file contains invalid UTF-16: save it as UTF-8".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_read_in_the_encodings_that_editors_write() {
        let text = "cluster = \"é\"\r\n";
        let utf_16 = |order: fn(u16) -> [u8; 2]| -> Vec<u8> {
            "\u{feff}".encode_utf16().chain(text.encode_utf16()).flat_map(order).collect()
        };
        let with_mark = ["\u{feff}", text].concat().into_bytes();
        let files = [text.into(), with_mark, utf_16(u16::to_le_bytes), utf_16(u16::to_be_bytes)];

        for file in files {
            assert_eq!(decode(&file).as_deref(), Ok(text), "{file:x?}");
        }

        assert!(decode(b"a = 1\nb = '\xe9'").is_err_and(|why| why.starts_with("line 2: ")));
        assert!(decode(b"\xff\xfea\0b").is_err());
    }
}
