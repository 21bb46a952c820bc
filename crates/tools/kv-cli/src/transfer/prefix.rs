//! Checks the prefix that goes in front of the names of a file.

use crate::escape;

/// Returns whether a prefix ends between two names. `app` does not, and also covers `apple/`.
pub(super) fn is_folder(prefix: &[u8], separator: &str) -> bool {
    prefix.ends_with(b"/") || prefix.ends_with(separator.as_bytes())
}

/// Returns whether a name would continue the last word of the prefix, as `host` does after `app`.
/// Punctuation on either side is likely intended, as in `APP_`.
pub(super) fn splits_word(prefix: &[u8], name: &[u8], separator: &str) -> bool {
    let is_in_word = |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii();
    let is_separated = is_folder(prefix, separator) || name.starts_with(separator.as_bytes());
    !is_separated && prefix.last().is_some_and(is_in_word) && name.first().is_some_and(is_in_word)
}

/// Returns the advice for a prefix that lacks its final separator.
pub(super) fn suggest_folder(prefix: &[u8], separator: &str) -> String {
    format!("did you mean {}?", escape::abridged(&[prefix, separator.as_bytes()].concat()))
}

/// Returns whether `--separator` has no effect on a format without nesting. Even there, it says how
/// a prefix ends.
pub(super) fn ignores_separator(prefix: &[u8], separator: &str) -> bool {
    separator != "/" && !prefix.ends_with(separator.as_bytes())
}
