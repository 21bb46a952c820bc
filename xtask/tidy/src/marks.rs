//! Finds leftovers that must not be committed: marks of unfinished work, and paths of one machine.

use super::mask::is_word;

/// Returns the mark of unfinished work in this line, in code or in a comment.
///
/// The marks are split in two halves here, so that this file passes its own check.
pub(crate) fn leftover(line: &str) -> Option<&'static str> {
    const MARKS: [&str; 5] = [
        concat!("TO", "DO"),
        concat!("FIX", "ME"),
        concat!("XX", "X"),
        concat!("HA", "CK"),
        concat!("#[ig", "nore"),
    ];
    MARKS.into_iter().find(|mark| has_word(line, mark))
}

/// Returns the first folder of an absolute path that exists only on its author's machine.
pub(crate) fn machine_path(line: &str) -> Option<&'static str> {
    const FOLDERS: [&str; 4] = ["home", "root", "tmp", "Users"];
    FOLDERS.into_iter().find(|folder| has_top_level_folder(line, folder))
}

/// Returns whether `line` contains an absolute path whose first component is `folder`.
fn has_top_level_folder(line: &str, folder: &str) -> bool {
    line.match_indices(folder).any(|(at, _)| {
        let Some(before) = line[..at].strip_suffix('/') else { return false };
        let after = &line[at + folder.len()..];

        // In `a/home/b`, `./tmp` and `https://home.org`, the slash does not begin an absolute path.
        let is_absolute =
            !before.ends_with(|c| is_word(c) || matches!(c, '.' | '/' | '-' | '}' | ')'));
        let is_longer_name = after.starts_with(|c| is_word(c) || c == '-');
        is_absolute && !is_longer_name
    })
}

/// Returns whether `line` contains `word` outside of a longer word.
pub(crate) fn has_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let joined_before = word.starts_with(is_word) && line[..at].ends_with(is_word);
        let joined_after = word.ends_with(is_word) && line[at + word.len()..].starts_with(is_word);
        !joined_before && !joined_after
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_mark_is_found_and_only_as_a_word() {
        let bad = [
            concat!("// TO", "DO: more"),
            concat!("/// FIX", "ME"),
            concat!("// XX", "X what is this"),
            concat!("// HA", "CK"),
            concat!("#[ig", "nore]"),
            concat!("#[ig", "nore = \"slow\"]"),
        ];
        for line in bad {
            assert!(leftover(line).is_some(), "{line}");
        }

        let good = [concat!("let XX", "XL = 1;"), "fn ignore() {}"];
        for line in good {
            assert_eq!(leftover(line), None, "{line}");
        }
    }

    #[test]
    fn paths_of_a_machine_are_told_from_others() {
        for line in ["see /root", "\"/home/me\"", "(/tmp/x)", "`/Users/me`", "a=/tmp"] {
            assert!(machine_path(line).is_some(), "{line}");
        }

        let good = [
            "src/root/mod.rs",
            "./tmp/x",
            "https://home.org",
            "/tmpfs",
            "the home of /etc",
            "{dir}/tmp",
            "/root-cause",
        ];
        for line in good {
            assert_eq!(machine_path(line), None, "{line}");
        }
    }
}
