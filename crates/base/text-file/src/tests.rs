//! Valid and damaged files in each encoding.

use std::io::BufReader;

use super::*;

/// In UTF-16, the second line has the bytes of a newline inside its characters.
const TEXT: &str = "a = grün\r\nb = \u{a0a}\u{100}\u{a0a}\u{10a}🙂\u{fffd}\n\nc";

fn utf_16(text: &str) -> [Vec<u8>; 2] {
    [u16::to_le_bytes, u16::to_be_bytes].map(|order| text.encode_utf16().flat_map(order).collect())
}

fn lines(input: impl BufRead) -> Vec<Result<Vec<u8>, String>> {
    Lines::new(input, 100).map(|line| line.map_err(|why| why.to_string())).collect()
}

#[track_caller]
fn assert_rejected(file: &[u8], expected: &str) {
    let error = decode(file).expect_err("it is no text");
    assert!(error.kind() == InvalidData && error.to_string().contains(expected), "{error}");
}

#[test]
fn every_encoding_gives_the_same_lines() {
    let expected: Vec<_> = TEXT.split_inclusive('\n').map(|line| Ok(line.into())).collect();

    for marks in ["\u{feff}", "\u{feff}\u{feff}"] {
        let marked = format!("{marks}{TEXT}");
        let [little, big] = utf_16(&marked);

        for file in [TEXT.as_bytes(), marked.as_bytes(), &little, &big] {
            assert_eq!(decode(file).unwrap(), TEXT);
            assert_eq!(lines(BufReader::with_capacity(1, file)), expected, "{file:x?}");
        }
    }
}

#[test]
fn a_file_without_text_is_empty() {
    for file in [&b""[..], BYTE_ORDER_MARK, b"\xff\xfe", b"\xfe\xff"] {
        assert_eq!(decode(file).unwrap(), "");
    }
}

#[test]
fn utf_16_without_a_mark_is_rejected() {
    for file in utf_16(TEXT) {
        assert_rejected(&file, "line 1: the file looks like UTF-16 without a byte order mark");
        assert_eq!(lines(&file[..]).len(), 1, "the other lines must not be used");
    }

    for file in utf_16("\nя = 1").into_iter().chain(utf_16("я = 1")) {
        assert_rejected(&file, "as UTF-8");
    }
}

#[test]
fn invalid_utf_16_is_an_error_of_its_line() {
    let half_of_a_pair = &b"\xff\xfea\0\n\0\0\xd8\n\0b\0"[..];
    let cut_off = b"\xfe\xff\0a\0\n\0";
    let with_appended_ascii = b"\xff\xfea\0\n\0B=2\n";
    let appended_by_cmd = b"\xff\xfea\0\n\0B=22\r\n";
    let with_umlaut = b"\xff\xfea\0\n\0B=gr\xc3\xbcn\n";
    for file in [half_of_a_pair, cut_off, with_appended_ascii, appended_by_cmd, with_umlaut] {
        assert_rejected(file, "line 2: the file starts as UTF-16");
    }
    assert_eq!(lines(half_of_a_pair)[2], Ok(b"b".into()));

    let utf_32 = b"\xff\xfe\0\0a\0\0\0";
    assert_rejected(utf_32, "line 1: the file starts as UTF-16");
}

#[test]
fn a_last_character_that_has_the_byte_of_a_newline_is_no_appended_text() {
    for file in utf_16("\u{feff}a=\u{4e0a}") {
        assert_eq!(decode(&file).unwrap(), "a=\u{4e0a}");
    }
}

#[test]
fn other_bytes_are_lines_but_no_text() {
    let file = b"put a 1\nput b Andr\xe9\nput c '\0\r'\n";
    let expected = file.split_inclusive(|byte| *byte == b'\n').map(|line| Ok(line.into()));
    assert_eq!(lines(&file[..]), expected.collect::<Vec<_>>());

    assert_rejected(file, "line 2: invalid UTF-8");
}

#[test]
fn an_endless_line_ends_the_iteration() {
    let error = "line is longer than 100 bytes: is this the right file?";
    assert_eq!(lines(BufReader::new(io::repeat(b'a'))), [Err(error.into())]);
}

#[test]
fn no_read_goes_past_the_current_line() {
    let mut input = &b"a\nb\n"[..];
    assert_eq!(Lines::new(&mut input, 100).next().unwrap().unwrap(), b"a\n");
    assert_eq!(input, b"b\n");
}
