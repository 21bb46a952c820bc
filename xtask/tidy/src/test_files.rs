//! Finds test files that cargo does not compile, because no test program contains them.

use std::fs;
use std::path::Path;

use super::Finding;

/// Checks the file at `path` in `root`. In a crate with `autotests = false`, a test file must be a
/// module of `tests/main.rs`, or a test program with a section in `Cargo.toml`.
pub(crate) fn check(root: &Path, path: &str, is_crate_root: bool) -> Vec<Finding> {
    let file = Path::new(path);
    let (Some(folder), Some(name)) = (file.parent(), file.file_stem()) else {
        return Vec::new();
    };
    if is_crate_root || !folder.ends_with("tests") {
        return Vec::new();
    }

    // Without `main.rs`, every file is a program of its own, and the crate roots include this one.
    let program = fs::read_to_string(root.join(folder).join("main.rs")).unwrap_or_default();
    let module = format!("mod {};", name.display());
    if program.lines().any(|line| line == module) {
        return Vec::new();
    }

    let what = format!("its tests never run: add `{module}` to {}/main.rs", folder.display());
    vec![Finding::new(path, 1, what)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_file_that_no_program_contains_is_found() {
        let root = tempfile::tempdir().expect("a temporary folder");
        let folder = root.path().join("a/tests");
        fs::create_dir_all(&folder).expect("a folder is made");
        fs::write(folder.join("main.rs"), "//! Tests.\n\nmod known;\n").expect("it is written");
        let found = |path, is_crate_root| {
            let findings = check(root.path(), path, is_crate_root);
            findings.iter().map(ToString::to_string).collect::<Vec<_>>()
        };

        for (path, is_crate_root) in [
            ("a/tests/main.rs", true),
            ("a/tests/alone.rs", true),
            ("a/tests/known.rs", false),
            ("a/tests/new/mod.rs", false),
            ("a/src/new.rs", false),
        ] {
            assert_eq!(found(path, is_crate_root), [""; 0], "{path}");
        }

        let expected = "a/tests/new.rs:1: its tests never run: add `mod new;` to a/tests/main.rs";
        assert_eq!(found("a/tests/new.rs", false), [expected]);
    }
}
