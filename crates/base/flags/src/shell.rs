//! Quotes the words of a command that is printed for the user to paste.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Quotes a word only if a shell would change it, so that scripts can split an ordinary command at
/// its spaces.
pub fn shell_word(word: &str) -> String {
    if word.contains(char::is_control) {
        return escaped(word.as_bytes());
    }

    // Brackets are a pattern to a shell, but those of an IPv6 address match no file.
    let has_ipv6 = word.contains("]:");
    let is_plain =
        |c: char| c.is_alphanumeric() || "-_=,.:/@+%".contains(c) || (has_ipv6 && "[]".contains(c));
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }

    format!("'{}'", word.replace('\'', r"'\''"))
}

/// As [`shell_word`], for a path, which need not be text and must not be taken for a flag.
pub fn shell_path(path: impl AsRef<Path>) -> String {
    let path = path.as_ref();
    let bytes = path.as_os_str().as_bytes();
    let bytes = if bytes.starts_with(b"-") { &[b"./", bytes].concat() } else { bytes };

    str::from_utf8(bytes).map_or_else(|_| escaped(bytes), shell_word)
}

/// Returns the ANSI-C quoting of bash, zsh and ksh, in which a terminal interprets nothing.
fn escaped(word: &[u8]) -> String {
    format!("$'{}'", word.escape_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_no_flag_pattern_or_escape_code() {
        let words = ["-x", "a[1]", "a'\x1b"].map(shell_path);
        assert_eq!(words, ["./-x", "'a[1]'", r"$'a\'\x1b'"]);
    }

    #[test]
    fn words_are_quoted_where_a_shell_needs_it() {
        let words = ["1=a:1,2=b:1", "ann's data", "$HOME", ""].map(shell_word);
        assert_eq!(words, ["1=a:1,2=b:1", r"'ann'\''s data'", "'$HOME'", "''"]);
    }
}
