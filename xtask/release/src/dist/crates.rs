//! [`Crates`]: the crates that are linked into a binary.
//!
//! The packages' binaries carry this list in the format of `cargo auditable`, which Syft, Trivy and
//! `cargo audit bin` read. That tool would have to be installed first, and takes its list from
//! `cargo metadata`, which adds the optional dependencies that any member of the workspace enables.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use flate2::Compression;
use flate2::write::ZlibEncoder;
use serde_json::{Value, json};
use xtask::failure::{Context, Failure};
use xtask::workspace;

use super::output_of;

/// The ELF section in which scanners look for [`Crates::audit_data`].
pub(super) const SECTION: &str = ".dep-v0";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Crate {
    pub(super) name: String,
    pub(super) version: String,
    /// Whether the crate is a member of the workspace. `deny.toml` limits the others to crates.io.
    pub(super) is_local: bool,
}

#[derive(Debug)]
pub(super) struct Crates {
    binary: String,
    /// Each crate, with its direct dependencies.
    graph: BTreeMap<Crate, BTreeSet<Crate>>,
}

impl Crates {
    /// Asks cargo for the crates of a binary. Macros and build scripts are not linked.
    pub(super) fn of(binary: &str, triple: &str) -> Result<Self, Failure> {
        let mut tree = workspace::cargo(&["tree", "--locked", "--no-dedupe", "--target", triple]);
        tree.args(["--edges=normal,no-proc-macro", "--prefix=depth", "--format= {p}"]);
        tree.args(workspace::release_selection(binary));
        Self::parse(binary, &output_of(&mut tree)?)
    }

    /// `trees` has one tree for each of the packages that are built together.
    fn parse(binary: &str, trees: &str) -> Result<Self, Failure> {
        let mut graph = BTreeMap::<_, BTreeSet<_>>::new();
        let mut ancestors: Vec<Crate> = Vec::new();

        for line in trees.lines().filter(|line| !line.is_empty()) {
            let unexpected = || Failure::new(format!("cargo tree has printed {line:?}"));
            let (depth, found) = parse_line(line).ok_or_else(unexpected)?;
            ancestors.truncate(depth);

            if ancestors.first().unwrap_or(&found).name == binary {
                graph.entry(found.clone()).or_default();
                if let Some(parent) = ancestors.last() {
                    graph.entry(parent.clone()).or_default().insert(found.clone());
                }
            }
            ancestors.push(found);
        }
        Ok(Self { binary: binary.to_owned(), graph })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Crate> {
        self.graph.keys()
    }

    /// Returns the contents of [`SECTION`].
    pub(super) fn audit_data(&self) -> Result<Vec<u8>, Failure> {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::default());
        let written = encoder.write_all(self.to_json().to_string().as_bytes());
        written.and_then(|()| encoder.finish()).context(|| "cannot compress the crate list".into())
    }

    fn to_json(&self) -> Value {
        // A package refers to its dependencies by their positions in the list.
        let positions: BTreeMap<_, _> = self.iter().zip(0_usize..).collect();

        let packages = self.graph.iter().map(|(package, dependencies)| {
            let dependencies: Vec<_> = dependencies.iter().map(|it| positions[it]).collect();
            json!({
                "name": package.name,
                "version": package.version,
                "source": if package.is_local { "local" } else { "crates.io" },
                "dependencies": dependencies,
                "root": package.name == self.binary,
            })
        });
        json!({ "packages": packages.collect::<Vec<_>>() })
    }
}

/// Parses a depth and a package, such as `2 wire v0.1.6 (PATH)`. Only a local package has a path.
fn parse_line(line: &str) -> Option<(usize, Crate)> {
    let mut words = line.split(' ');
    let depth = words.next()?.parse().ok()?;
    let name = words.next()?.to_owned();
    let version = words.next()?.strip_prefix('v')?.to_owned();
    Some((depth, Crate { name, version, is_local: words.next().is_some() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_has_each_crate_of_one_binary_once() {
        let trees = "0 cli v1.0.0 (/my code/cli)\n1 clap v4.0.0\n\n\
                     0 server v1.0.0 (/my code/server)\n1 tls v0.2.0\n2 log v0.4.1\n1 log v0.4.1\n";
        let package = |name, version, source, dependencies: &[u8], root| {
            json!({
                "name": name, "version": version, "source": source,
                "dependencies": dependencies, "root": root,
            })
        };

        let expected = [
            package("log", "0.4.1", "crates.io", &[], false),
            package("server", "1.0.0", "local", &[0, 2], true),
            package("tls", "0.2.0", "crates.io", &[0], false),
        ];
        let crates = Crates::parse("server", trees).expect("the trees are valid");
        assert_eq!(crates.to_json(), json!({ "packages": expected }));
    }

    #[test]
    fn only_the_backup_tool_lists_the_library_for_encrypted_archives() {
        let lists = |binary, name| {
            let crates = Crates::of(binary, "x86_64-unknown-linux-gnu").expect("cargo lists them");
            crates.iter().any(|it| it.name == name)
        };
        assert!(lists("kv-backup", "age") && lists("kv-server", "rustls"));
        assert!(!lists("kv-server", "age"));
    }
}
