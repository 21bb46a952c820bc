//! Data directories on the command line.

use std::path::PathBuf;

use clap::builder::TypedValueParser;

use crate::NewPath;

/// Returns a parser for a data directory, which the program creates if it is missing.
pub fn directory() -> impl TypedValueParser<Value = PathBuf> {
    NewPath::Directory.parser()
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
