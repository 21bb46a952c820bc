//! Splits a line into words. An unquoted word is taken exactly as typed.

use text_file::BYTE_ORDER_MARK;

/// Advice for a word that [`split`] would split or change.
const ADVICE: &str = "put the whole value in single quotes, as in '{\"name\": \"two words\"}'";

/// More words than any valid command has. Without a limit, a long line of short words would take
/// many times its size in memory.
const MAX_WORDS: usize = 100_000;

/// Splits `line` at blanks.
///
/// Quotes count only at the beginning of a word. Text in `'...'` is taken literally. Text in
/// `"..."` can contain the escapes `\"`, `\\`, `\n`, `\t`, and `\x` with two hexadecimal digits for
/// any byte. Elsewhere, a backslash escapes a space or a quote and is an ordinary character before
/// anything else. So `{"a":1}`, `C:\temp` and `it's` need no quotes.
pub(crate) fn split(line: &[u8]) -> Result<Vec<Vec<u8>>, String> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();

    while let [first, after @ ..] = rest {
        if words.len() == MAX_WORDS {
            return Err(format!("the line has more than {MAX_WORDS} words: split it"));
        }

        let mut word = Vec::new();
        rest = match first {
            b'\'' => after_quote(single_quoted(after, &mut word)?)?,
            b'"' => after_quote(double_quoted(after, &mut word)?)?,
            _ => unquoted(rest, &mut word)?,
        };
        words.push(word);

        // A carriage return among the blanks is an error only if another word follows.
        let next = rest.trim_ascii_start();
        if !next.is_empty() {
            let next_word_at = rest.len() - next.len();
            expect_one_line(&rest[..=next_word_at])?;
        }
        rest = next;
    }
    Ok(words)
}

/// Returns the quote that is open after `line`, given the one that was open before it.
///
/// Unlike [`split`], this continues after an error such as an invalid escape, because the next line
/// still belongs to the value.
pub(crate) fn open_quote(mut open: Option<u8>, line: &[u8]) -> Option<u8> {
    let mut rest = line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(line).trim_ascii_start();
    if open.is_none() && rest.starts_with(b"#") {
        return None;
    }

    let mut is_word_start = true;
    while let [byte, after @ ..] = rest {
        rest = match (open, *byte, after) {
            // Escapes neither open nor close a quote. In single quotes, they are `'\''` and
            // `'"'"'`.
            (
                Some(b'\''),
                b'\'',
                [b'\\', b'\'', b'\'', after @ ..] | [b'"', b'\'', b'"', b'\'', after @ ..],
            )
            | (Some(b'"'), b'\\', [_, after @ ..])
            | (None, b'\\', [b' ', after @ ..]) => after,
            // An apostrophe, as in `'it's`, is an error, but hardly the end of the value.
            (Some(b'\''), b'\'', [next, ..]) if next.is_ascii_alphanumeric() => after,
            (None, b'\'' | b'"', _) if is_word_start => {
                open = Some(*byte);
                after
            }
            _ => {
                open.take_if(|quote| quote == byte);
                after
            }
        };
        is_word_start = byte.is_ascii_whitespace();
    }
    open
}

/// Fails if text follows a carriage return. Otherwise a script with the line ends of old Macs would
/// be one long line, or one long comment.
pub(crate) fn expect_one_line(text: &[u8]) -> Result<(), String> {
    if text.trim_ascii_end().contains(&b'\r') {
        return Err("unexpected text after a carriage return: end lines with a newline".into());
    }
    Ok(())
}

/// Appends an unquoted word to `word` and returns the rest of the line.
fn unquoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], String> {
    let mut has_quote = false;
    let mut has_escape = false;

    loop {
        let (byte, after) = match rest {
            [b'\\', byte @ (b' ' | b'\'' | b'"'), after @ ..] => {
                has_escape = true;
                (*byte, after)
            }
            [byte, after @ ..] if !byte.is_ascii_whitespace() => {
                has_quote |= *byte == b'"';
                (*byte, after)
            }
            _ => break,
        };
        word.push(byte);
        rest = after;
    }

    // An example is {"a":"b\"c"}, which would be invalid JSON without its backslash.
    if has_quote && has_escape {
        return Err(format!("the backslash between the quotes would be lost: {ADVICE}"));
    }
    Ok(rest)
}

/// Checks that a blank or the end of the line follows a closing quote. Anything else means that the
/// quotes belong to the value, as in `"a","b"`.
fn after_quote(rest: &[u8]) -> Result<&[u8], String> {
    match rest {
        [byte, ..] if !byte.is_ascii_whitespace() => {
            Err(format!("unexpected text after the closing quote: {ADVICE}"))
        }
        rest => Ok(rest),
    }
}

/// Appends the text before the closing quote to `word` and returns the rest of the line.
fn single_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], String> {
    loop {
        let end = rest.iter().position(|byte| *byte == b'\'').ok_or_else(|| unclosed('\''))?;
        word.extend_from_slice(&rest[..end]);
        rest = &rest[end + 1..];

        // Programs that quote for a shell write a single quote as 'it'\''s' or 'it'"'"'s'.
        let quote = [&br"\''"[..], br#""'"'"#].iter().find_map(|quote| rest.strip_prefix(*quote));
        match quote {
            Some(after) => rest = after,
            None => return Ok(rest),
        }
        word.push(b'\'');
    }
}

/// As [`single_quoted`], with escapes.
fn double_quoted<'a>(mut rest: &'a [u8], word: &mut Vec<u8>) -> Result<&'a [u8], String> {
    loop {
        let (byte, after) = match rest {
            [] => return Err(unclosed('"')),
            [b'"', after @ ..] => return Ok(after),
            [b'\\', b'n', after @ ..] => (b'\n', after),
            [b'\\', b't', after @ ..] => (b'\t', after),
            [b'\\', b'x', high, low, after @ ..] => (hex(*high, *low)?, after),
            [b'\\', byte @ (b'"' | b'\\'), after @ ..] => (*byte, after),
            [b'\\', ..] => {
                return Err("invalid escape in double quotes (valid: \\\" \\\\ \\n \
                      \\t \\x00): use \\\\ for a backslash, or use single quotes"
                    .into());
            }
            [byte, after @ ..] => (*byte, after),
        };
        word.push(byte);
        rest = after;
    }
}

fn hex(high: u8, low: u8) -> Result<u8, String> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    match (digit(high), digit(low)) {
        (Some(high), Some(low)) => Ok(high << 4 | low),
        _ => Err("\\x needs two hexadecimal digits, as in \\x0a".into()),
    }
}

fn unclosed(quote: char) -> String {
    format!("unterminated quote {quote}: add a closing quote, or use \\{quote} for a literal one")
}

#[cfg(test)]
mod tests {
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;
    use crate::escape::shown;

    #[track_caller]
    fn expect(line: &str, words: &[&[u8]]) {
        let found = split(line.as_bytes()).expect("the line is good");
        assert_eq!(found, words);
    }

    /// Returns up to `max` bytes, most of which mean something to the splitter.
    fn tricky(random: &mut SmallRng, max: usize) -> Vec<u8> {
        const BYTES: &[u8] = b"  ''\"\"\\\\\t\r\n\0\x1b\xff\xc3\xbc#xn0af";
        let length = random.random_range(0..=max);
        (0..length).map(|_| BYTES[random.random_range(0..BYTES.len())]).collect()
    }

    #[test]
    fn any_words_survive_both_kinds_of_quotes() {
        let mut random = SmallRng::seed_from_u64(1);
        for _ in 0..20_000 {
            let words: Vec<_> = (0..3).map(|_| tricky(&mut random, 6)).collect();
            let mut line = Vec::new();
            for word in &words {
                let quote = if random.random() { b'"' } else { b'\'' };
                line.push(quote);
                for &byte in word {
                    match (quote, byte) {
                        (b'\'', b'\'') => line.extend(br"'\''"),
                        (b'"', b'"' | b'\\') => line.extend([b'\\', byte]),
                        (b'"', _) if random.random() => {
                            line.extend(format!("\\x{byte:02x}").bytes());
                        }
                        _ => line.push(byte),
                    }
                }
                line.extend([quote, b' ']);
            }

            assert_eq!(split(&line), Ok(words), "{}", line.escape_ascii());
        }
    }

    #[test]
    fn any_line_is_rejected_or_split_without_inventing_bytes() {
        let mut random = SmallRng::seed_from_u64(2);
        for _ in 0..50_000 {
            let line = tricky(&mut random, 12);
            let Ok(words) = split(&line) else { continue };

            assert!(words.concat().len() <= line.len(), "{}", line.escape_ascii());
            if !line.iter().any(|byte| br#"'"\"#.contains(byte)) {
                let plain = line.split(u8::is_ascii_whitespace).filter(|word| !word.is_empty());
                assert_eq!(words, plain.collect::<Vec<_>>());
            }
        }

        assert!(split(&b"a ".repeat(MAX_WORDS)).is_ok());
        assert!(split(&b"a ".repeat(MAX_WORDS + 1)).is_err());
    }

    #[test]
    fn a_quote_is_open_exactly_if_the_splitter_misses_its_end() {
        let mut random = SmallRng::seed_from_u64(3);
        for _ in 0..50_000 {
            let line = [b"put ", &*tricky(&mut random, 12)].concat();
            let expected = match split(&line) {
                Ok(_) => None,
                Err(why) if why == unclosed('"') => Some(b'"'),
                Err(why) if why == unclosed('\'') => Some(b'\''),
                Err(_) => continue,
            };

            assert_eq!(open_quote(None, &line), expected, "{}", line.escape_ascii());
        }
    }

    #[test]
    fn blanks_separate_words() {
        expect("  put  a\tb \n", &[b"put", b"a", b"b"]);
        expect("", &[]);
        expect(" \t ", &[]);
    }

    /// A shell would turn `{"a":1}` into `{a:1}`, and drop the backslashes of `C:\temp\new`.
    #[test]
    fn a_word_without_quotes_is_taken_as_it_was_typed() {
        for typed in [
            r#"{"a":1}"#,
            r"C:\temp\new",
            r"\\server\share\",
            "it's",
            r#"{"path":"C:\\x","re":"\d+"}"#,
            "a#b",
            "$HOME",
            "*",
            "“curly”",
        ] {
            expect(&format!("put k {typed}\r\n"), &[b"put", b"k", typed.as_bytes()]);
        }
    }

    #[test]
    fn quotes_keep_words_together_and_make_empty_ones() {
        expect("put 'two words' \"and two\"", &[b"put", b"two words", b"and two"]);
        expect("put k ''", &[b"put", b"k", b""]);
        expect("'\\n \"'", &[b"\\n \""]);
        expect(r#"'{"a": "it'\''s"}' 'it'"'"'s'"#, &[br#"{"a": "it's"}"#, b"it's"]);
    }

    #[test]
    fn every_byte_can_be_written() {
        expect(r#""\x00\xFf\n\t\"\\""#, &[b"\x00\xff\n\t\"\\"]);
        expect(r#"a\ b\\c\' \"quoted\" \'tis"#, &[br"a b\\c'", b"\"quoted\"", b"'tis"]);
    }

    /// A key that contains a newline must not take two lines of a list.
    #[test]
    fn what_is_no_plain_text_is_shown_as_it_can_be_typed() {
        for plain in ["colour", "two words", "it's", "a\\b", "grün", ""] {
            assert_eq!(*shown(plain.as_bytes()), *plain.as_bytes());
        }
        let odd: [(&[u8], &str); 5] = [
            (b"new\nline\t", r#""new\nline\t""#),
            (b"\x1b[2J\0", r#""\x1b[2J\x00""#),
            (b"a\xff\"b\\", r#""a\xff\"b\\""#),
            (b"\"a\"", r#""\"a\"""#),
            ("\u{85}ü".as_bytes(), r#""\xc2\x85ü""#),
        ];

        for (word, line) in odd {
            assert_eq!(String::from_utf8_lossy(&shown(word)), line);
            expect(line, &[word]);
        }
    }

    #[test]
    fn what_cannot_be_taken_apart_is_an_error() {
        for bad in
            ["get a\rget b", "'a", "\"a", "\"\\", "\"\\q\"", "\"\\xg0\"", "\"\\x0", "\"\\x0\""]
        {
            assert!(split(bad.as_bytes()).is_err(), "{bad}");
        }
    }

    /// A word that would not be stored as it was typed is rejected, with advice on quoting it.
    #[test]
    fn quotes_that_could_belong_to_the_value_are_an_error() {
        for bad in [r#""a","b""#, r#"{"a": "b"}"#, "'it's'", r#"{"a":"b\"c"}"#, r#""6"x"#] {
            let error = split(bad.as_bytes()).expect_err(bad);
            assert!(error.contains("in single quotes, as in '"), "{bad}: {error}");
        }
    }
}
