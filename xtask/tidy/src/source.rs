//! Rules for a single Rust file.

use super::Finding;
use super::marks;
use super::outline::Outline;

/// rustfmt's width, which it does not enforce for comments and strings.
const MAX_LINE_CHARS: usize = 100;

/// Finds every problem in the file at `path`.
pub(crate) fn check(path: &str, source: &str, is_test_file: bool) -> Vec<Finding> {
    let outline = Outline::of(source);
    let is_test = |line| is_test_file || outline.is_test(line);
    let mut findings = Vec::new();
    let mut found = |line, what| findings.push(Finding::new(path, line, what));

    for (at, text) in source.lines().enumerate() {
        let line = at + 1;
        let chars = text.chars().count();
        if chars > MAX_LINE_CHARS {
            found(line, format!("{chars} characters, {MAX_LINE_CHARS} are allowed"));
        }
        if let Some(mark) = marks::leftover(text) {
            found(line, format!("`{mark}` is left over"));
        }
        if let (Some(folder), false) = (marks::machine_path(text), is_test(line)) {
            found(line, format!("a path under /{folder} is of one machine only"));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_found(source: &str, is_test_file: bool, expected: &[&str]) {
        let found = check("a.rs", source, is_test_file);
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn a_long_line_is_found_in_characters_not_bytes() {
        assert_found(&"é".repeat(100), false, &[]);
        let expected = ["a.rs:1: 101 characters, 100 are allowed"];
        assert_found(&"é".repeat(101), false, &expected);
    }

    #[test]
    fn a_leftover_is_found_in_tests_too() {
        let source = concat!("x\n// FIX", "ME later\n");
        let expected = [concat!("a.rs:2: `FIX", "ME` is left over")];
        assert_found(source, false, &expected);
        assert_found(source, true, &expected);
    }

    #[test]
    fn a_machine_path_is_found_outside_tests() {
        let path = "open(\"/home/me/x\");\n";
        let expected = ["a.rs:1: a path under /home is of one machine only"];
        assert_found(path, false, &expected);
        assert_found(path, true, &[]);
        assert_found(&format!("#[cfg(test)]\nmod t {{\n{path}}}\n"), false, &[]);
    }
}
