//! Finds import cycles between the modules of a crate. The modules of a cycle cannot be read,
//! tested or extracted one at a time.

use std::collections::{BTreeMap, BTreeSet};

use super::Finding;
use super::mask::{is_word, mask};
use super::outline::Outline;

/// The source directories of the crates whose top-level modules must form layers.
const LAYERED: [&str; 9] = [
    "crates/tools/kv-cli/src/",
    "crates/client/kv-client/src/",
    "crates/server/kv-data-dir/src/",
    "crates/server/kv-gateway/src/",
    "crates/server/kv-port/src/",
    "crates/store/kv-node/src/",
    "crates/server/kv-server/src/",
    "crates/raft/raft-driver/src/",
    "crates/raft/raft-node/src/",
];

/// The imports between the top-level modules of the layered crates.
#[derive(Debug, Default)]
pub(crate) struct Imports {
    /// For each module, the modules that it imports. A name includes the crate's source directory.
    by_module: BTreeMap<String, BTreeMap<String, Location>>,
}

/// Where a module first imports another one.
#[derive(Debug)]
struct Location {
    path: String,
    line: usize,
}

impl Imports {
    /// Adds the imports of the file at `path`, except for those of its tests.
    pub(crate) fn add(&mut self, path: &str, source: &str) {
        let Some((folder, file)) =
            LAYERED.iter().find_map(|folder| Some((folder, path.strip_prefix(folder)?)))
        else {
            return;
        };

        let module = file.split('/').next().unwrap_or(file).trim_end_matches(".rs");
        let outline = Outline::of(source);
        let imports = self.by_module.entry(format!("{folder}{module}")).or_default();

        for (line, text) in (1..).zip(mask(source).lines()) {
            if outline.is_test(line) {
                continue;
            }

            for (at, start) in text.match_indices("crate::") {
                let rest = &text[at + start.len()..];
                let name = rest.split(|c| !is_word(c)).next().unwrap_or_default();
                if name != module {
                    let location = Location { path: path.to_owned(), line };
                    imports.entry(format!("{folder}{name}")).or_insert(location);
                }
            }
        }
    }

    /// Returns every import that leads back to its own module.
    pub(crate) fn circles(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        for (module, imports) in &self.by_module {
            for (imported, Location { path, line }) in imports {
                if self.reaches(imported, module) {
                    let what = format!(
                        "a circle: `{module}` imports `{imported}`, which imports it again, \
                         directly or through others; move the shared part below both"
                    );
                    findings.push(Finding::new(path, *line, what));
                }
            }
        }
        findings
    }

    /// Returns whether `from` imports `to`, directly or through others.
    fn reaches(&self, from: &str, to: &str) -> bool {
        let mut seen = BTreeSet::new();
        let mut pending = vec![from];

        while let Some(module) = pending.pop() {
            if module == to {
                return true;
            }
            if seen.insert(module)
                && let Some(imports) = self.by_module.get(module)
            {
                pending.extend(imports.keys().map(String::as_str));
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circles(files: &[(&str, &str)]) -> Vec<String> {
        let mut imports = Imports::default();
        for (file, source) in files {
            imports.add(&format!("crates/server/kv-server/src/{file}"), source);
        }
        imports
            .circles()
            .iter()
            .map(|finding| format!("{}:{}", finding.path, finding.line))
            .collect()
    }

    #[test]
    fn every_import_of_a_circle_is_found() {
        let a = ("a/mod.rs", "use crate::b::B;\n");
        let b = ("b.rs", "\nfn b() { crate::c::c() }\n");
        let to_a = ("c.rs", "use crate::a::A;\n");
        let expected = ["a/mod.rs:1", "b.rs:2", "c.rs:1"];
        assert_eq!(
            circles(&[a, b, to_a]),
            expected.map(|it| format!("crates/server/kv-server/src/{it}"))
        );

        let only_in_tests = ("c.rs", "// crate::a\n#[cfg(test)]\nuse crate::a::A;\n");
        assert_eq!(circles(&[a, b, only_in_tests]), [""; 0]);
    }

    #[test]
    fn a_module_may_import_its_own_parts() {
        let parts = [("a/mod.rs", "use crate::a::b::B;\n"), ("a/b.rs", "use crate::a::A;\n")];
        assert_eq!(circles(&parts), [""; 0]);
    }
}
