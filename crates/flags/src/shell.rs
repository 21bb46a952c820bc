//! Quotes the words of a command that is printed for the user to paste.

/// Quotes a word only if a shell would change it, so that scripts can split an ordinary command at
/// its spaces.
pub fn shell_word(word: &str) -> String {
    // The brackets are those of IPv6 addresses.
    let is_plain = |c: char| c.is_alphanumeric() || "-_=,.:/@+%[]".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }

    format!("'{}'", word.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_quoted_where_a_shell_needs_it() {
        let words = ["1=a:1,2=b:1", "ann's data", "$HOME", ""].map(shell_word);
        assert_eq!(words, ["1=a:1,2=b:1", r"'ann'\''s data'", "'$HOME'", "''"]);
    }
}
