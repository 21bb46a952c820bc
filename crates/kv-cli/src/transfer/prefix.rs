//! Checks the prefix that goes in front of the names of a file.

use crate::{escape, output};

/// Returns whether a prefix ends between two names. `app` does not, and also covers `apple/`.
pub(super) fn is_folder(prefix: &[u8], separator: &str) -> bool {
    prefix.ends_with(b"/") || prefix.ends_with(separator.as_bytes())
}

/// Warns if a prefix ends inside a word. Any punctuation is likely intended, as in `APP_`.
pub(super) fn warn_unless_folder(prefix: &[u8], separator: &str) {
    let ends_in_word = prefix.last().is_some_and(|byte| !byte.is_ascii_punctuation());
    if !ends_in_word || is_folder(prefix, separator) {
        return;
    }

    output::warn(&format!(
        "the prefix {} lacks a final separator, so the name x stands for the key {}; did you mean \
         {}?",
        escape::abridged(prefix),
        escape::abridged(&[prefix, b"x"].concat()),
        escape::abridged(&[prefix, separator.as_bytes()].concat())
    ));
}
