//! Escapes keys and values for terminals, scripts and shells.

use std::borrow::Cow;

/// Returns plain text unchanged, and anything else in double quotes as the interactive prompt reads
/// it: on one line, and without control characters.
pub(crate) fn shown(word: &[u8]) -> Cow<'_, [u8]> {
    let is_plain = |text: &str| !text.starts_with('"') && !text.contains(is_control);
    if str::from_utf8(word).is_ok_and(is_plain) {
        return Cow::Borrowed(word);
    }

    let mut quoted = String::from('"');
    escape(word, &mut quoted, |char| match char {
        '"' => Some("\\\""),
        '\\' => Some("\\\\"),
        '\n' => Some("\\n"),
        '\t' => Some("\\t"),
        _ => None,
    });
    quoted.push('"');
    Cow::Owned(quoted.into_bytes())
}

/// Returns [`shown`] as text, for a cell of a table.
pub(crate) fn cell(word: &[u8]) -> String {
    String::from_utf8_lossy(&shown(word)).into_owned()
}

/// Quotes a word so that a shell reads it back unchanged.
pub(crate) fn for_shell(word: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/_.:=@%+,-".contains(byte);
    match str::from_utf8(word) {
        Ok(text) if !word.is_empty() && word.iter().all(is_plain) => text.to_owned(),
        Ok(text) if !text.contains(is_control) => format!("'{}'", text.replace('\'', r"'\''")),
        // ANSI-C quoting, which bash, zsh and ksh support.
        _ => {
            let bytes = word.iter().map(|byte| format!("\\x{byte:02x}"));
            format!("$'{}'", bytes.collect::<String>())
        }
    }
}

/// As [`for_shell`], but only the beginning of a word that is too long for a message.
pub(crate) fn abridged(word: &[u8]) -> String {
    const MAX_BYTES: usize = 200;
    match word.split_at_checked(MAX_BYTES) {
        Some((start, [_, ..])) => format!("{}...", for_shell(start)),
        _ => for_shell(word),
    }
}

/// Escapes control characters in a text of several lines, as in `\x1b`. The result is only for
/// display, because backslashes are not escaped.
pub(crate) fn visible(text: &[u8]) -> String {
    let mut visible = String::with_capacity(text.len());
    escape(text, &mut visible, |char| match char {
        '\n' => Some("\n"),
        '\t' => Some("\t"),
        _ => None,
    });
    visible
}

/// Appends `text` to `out`, with the escapes that `special` returns. All other control characters
/// and bytes that are not UTF-8 become `\x` and two digits.
fn escape(text: &[u8], out: &mut String, special: fn(char) -> Option<&'static str>) {
    let hex = |byte: &u8| format!("\\x{byte:02x}");

    for chunk in text.utf8_chunks() {
        for char in chunk.valid().chars() {
            match special(char) {
                Some(escaped) => out.push_str(escaped),
                None if is_control(char) => {
                    out.extend(char.encode_utf8(&mut [0; 4]).as_bytes().iter().map(hex));
                }
                None => out.push(char),
            }
        }
        out.extend(chunk.invalid().iter().map(hex));
    }
}

/// Returns whether a terminal interprets this character instead of displaying it: control
/// characters, line separators, and characters that change the text direction.
pub(crate) fn is_control(char: char) -> bool {
    char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_terminal_obeys_nothing_of_a_text_that_is_made_visible() {
        assert_eq!(visible("a\tb\\\nü".as_bytes()), "a\tb\\\nü");
        assert_eq!(visible(b"\x1b[2J\r\xff"), r"\x1b[2J\x0d\xff");
        assert_eq!(visible("\u{202e}".as_bytes()), r"\xe2\x80\xae");
    }
}
