//! Data directories on the command line.

use std::path::PathBuf;

use clap::builder::TypedValueParser;

use crate::NewPath;

/// Returns a parser for a data directory, which the program creates if it is missing.
///
/// In addition to the check of [`NewPath`], it rejects quotes and `$VARIABLE`, which reach a
/// program from config files, unit files and `docker --env-file`, because no shell has processed
/// them. A node that already has its data under the literal name keeps working.
pub fn directory() -> impl TypedValueParser<Value = PathBuf> {
    NewPath::Directory.parser().try_map(|path| {
        let text = path.to_string_lossy();
        let has_variable = text.split('/').any(|part| part.starts_with('$')) || text.contains("${");

        let mistake = if text.starts_with(['"', '\'']) || text.ends_with(['"', '\'']) {
            "the quotes would be part of the name: remove them"
        } else if has_variable {
            "environment variables are expanded only by a shell: write the full path"
        } else {
            return Ok(path);
        };

        if path.is_dir() { Ok(path) } else { Err(mistake) }
    })
}

#[cfg(test)]
mod tests {
    use clap::Command;

    use super::*;

    fn parse(text: &str) -> Result<PathBuf, String> {
        let parsed = directory().parse_ref(&Command::new("program"), None, text.as_ref());
        parsed.map_err(|error| error.to_string())
    }

    #[test]
    fn what_a_shell_would_have_replaced_is_rejected() {
        for (text, part) in [
            ("\"/data\"", "quotes"),
            ("'data'", "quotes"),
            ("~/kv", "'~'"),
            ("~anna/kv", "'~'"),
            ("$HOME/kv", "variables"),
            ("/data/n${ID}", "variables"),
        ] {
            assert!(parse(text).expect_err(text).contains(part), "{text}");
        }

        for text in ["kv-data", "/srv/anna's data", "./~", "/data/kv~"] {
            assert_eq!(parse(text), Ok(text.into()));
        }
    }

    #[test]
    fn an_existing_directory_is_accepted_whatever_its_name() {
        let parent = tempfile::tempdir().expect("a directory");
        let path = parent.path().join("$HOME");
        let text = path.to_str().expect("it is text");
        assert!(parse(text).is_err());

        std::fs::create_dir(&path).expect("it is created");
        assert_eq!(parse(text), Ok(path.clone()));
    }
}
