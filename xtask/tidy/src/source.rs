//! Rules for a single Rust file.

use super::Finding;
use super::marks;
use super::outline::Outline;

/// rustfmt's width, which it does not enforce for comments and strings.
const MAX_LINE_CHARS: usize = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum FileKind {
    /// Only the items with `#[cfg(test)]` are test code.
    Product,
    /// The whole file is test code.
    Test,
}

/// Finds every problem in the file at `path`.
pub(crate) fn check(path: &str, source: &str, kind: FileKind) -> Vec<Finding> {
    let outline = Outline::of(source);
    let is_test = |line| kind == FileKind::Test || outline.is_test(line);
    let mut findings = Vec::new();
    let mut found = |line, what| findings.push(Finding::new(path, line, what));

    for (line, text) in (1..).zip(source.lines()) {
        let chars = text.chars().count();
        if chars > MAX_LINE_CHARS {
            found(line, format!("{chars} characters, {MAX_LINE_CHARS} are allowed"));
        }
        if let Some(mark) = marks::leftover(text) {
            found(line, format!("`{mark}` is left over"));
        }
        if let Some(folder) = marks::machine_path(text)
            && !is_test(line)
        {
            found(line, format!("a path under /{folder} is of one machine only"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_found(source: &str, kind: FileKind, expected: &[&str]) {
        let found = check("a.rs", source, kind);
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_long_line_is_found_in_characters_not_bytes() {
        assert_found(&"é".repeat(100), FileKind::Product, &[]);
        let expected = ["a.rs:1: 101 characters, 100 are allowed"];
        assert_found(&"é".repeat(101), FileKind::Product, &expected);
    }

    #[test]
    fn a_leftover_is_found_in_tests_too() {
        let source = concat!("x\n// FIX", "ME later\n");
        let expected = [concat!("a.rs:2: `FIX", "ME` is left over")];
        assert_found(source, FileKind::Product, &expected);
        assert_found(source, FileKind::Test, &expected);
    }

    #[test]
    fn a_machine_path_is_found_outside_tests() {
        let path = "open(\"/home/me/x\");\n";
        let expected = ["a.rs:1: a path under /home is of one machine only"];
        assert_found(path, FileKind::Product, &expected);
        assert_found(path, FileKind::Test, &[]);
        assert_found(&format!("#[cfg(test)]\nmod t {{\n{path}}}\n"), FileKind::Product, &[]);
    }
}
