//! Keeps files, sockets, threads, clocks and randomness out of the code that a simulation runs.

use super::Finding;
use super::marks::has_word;
use super::mask::mask;
use super::outline::Outline;

/// Directories whose code must be deterministic.
const PURE: [&str; 4] = [
    "crates/raft/raft-core/src/",
    "crates/raft/raft-lifecycle/src/",
    "crates/raft/raft-driver/src/replica/",
    "crates/store/kv-node/src/replica/",
];

/// Names that reach outside, or whose behaviour differs from run to run.
const IMPURE: [&str; 10] = [
    "std::env",
    "std::fs",
    "std::io",
    "std::net",
    "std::process",
    "std::thread",
    "HashMap",
    "HashSet",
    "Instant",
    "SystemTime",
];

/// The rest of this folder may also have hash tables, and the error type of its host.
const NODE: &str = "crates/store/kv-node/src/";
const ALLOWED_IN_NODE: [&str; 3] = ["std::io", "HashMap", "HashSet"];

/// Finds impure names in the file at `path`, outside of its tests.
pub(crate) fn check(path: &str, source: &str) -> Vec<Finding> {
    let allowed: &[&str] = if PURE.iter().any(|folder| path.starts_with(folder)) {
        &[]
    } else if path.starts_with(NODE) && !path.ends_with("/tests.rs") {
        &ALLOWED_IN_NODE
    } else {
        return Vec::new();
    };

    let outline = Outline::of(source);
    let code = mask(source);

    let mut findings = Vec::new();
    for (line, text) in (1..).zip(code.lines()) {
        if outline.is_test(line) {
            continue;
        }

        let text = expand_std_imports(text);
        let impure = IMPURE.iter().find(|name| has_word(&text, name) && !allowed.contains(name));
        if let Some(name) = impure {
            let what =
                format!("`{name}` in code that must be pure: pass its result in as an input");
            findings.push(Finding::new(path, line, what));
        }
    }
    findings
}

/// Rewrites `use std::{fs, io};` so that a search finds `std::fs` and `std::io`.
fn expand_std_imports(line: &str) -> String {
    match line.strip_prefix("use std::{") {
        Some(list) => format!("std::{}", list.replace(", ", " std::")),
        None => line.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_impure_name_is_found_only_in_pure_code() {
        let source = "// Instant\nuse std::time::Instant;\n#[cfg(test)]\nuse std::fs;\n";
        let found = check("crates/store/kv-node/src/replica/a.rs", source);
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        let expected = "crates/store/kv-node/src/replica/a.rs:2: `Instant` in code that must be \
                        pure: pass its result in as an input";
        assert_eq!(found, [expected]);
        assert_eq!(check("crates/server/kv-server/src/server.rs", source), []);
    }

    #[test]
    fn a_node_may_have_hash_tables_but_no_socket_or_thread() {
        let source = "use std::collections::HashMap;\nuse std::net;\nuse std::{mem, thread};\n";
        assert_eq!(check("crates/store/kv-node/src/watches/hub.rs", source).len(), 2);
        assert_eq!(check("crates/store/kv-node/src/replica/mod.rs", source).len(), 3);
    }
}
