//! `cargo xtask tidy`: rules that neither the compiler nor clippy checks.
//!
//! 1. Crates depend on each other only as the design allows (`arrows`).
//! 2. Comments and strings fit into a line, and nothing unfinished and no path of one machine is
//!    committed (`source`).
//! 3. Links between documents work, as do references to the manual in Rust code (`links`).
//! 4. Code that a simulation runs is pure (`pure`), and the modules of the larger crates have no
//!    import cycles (`circles`).
//! 5. Every test file is part of a test program (`test_files`).
//! 6. CI tests every crate, and every selection of crates has the same features (`selection`).
//!
//! Every rule is a pure function from text to findings, with tests for bad samples. The files are
//! read from the working tree and not from git, to find mistakes before a commit.
//!
//! To add a rule, write its bad sample first. In Rust code, name a page of the manual by its path
//! from the repository's root, so that rule 3 finds it.

mod arrows;
mod circles;
mod links;
mod marks;
mod mask;
mod outline;
mod pure;
mod selection;
mod source;
mod test_files;

use std::fmt;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use cargo_metadata::{Metadata, MetadataCommand};
use clap::Parser;
use xtask::failure::{self, Context, Failure};
use xtask::workspace;

use crate::source::FileKind;

const SKIPPED_FOLDERS: [&str; 3] = ["target", "kv-data", "node_modules"];

/// A violation of a rule, and its location.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Finding {
    /// Path relative to the root of the workspace.
    path: String,
    /// Line number, starting at 1.
    line: usize,
    what: String,
}

impl Finding {
    fn new(path: &str, line: usize, what: String) -> Self {
        let path = path.into();
        Self { path, line, what }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { path, line, what } = self;
        write!(f, "{path}:{line}: {what}")
    }
}

#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Check project conventions: crate dependencies, pure code, leftovers and links
    Tidy,
}

fn main() -> ExitCode {
    let Task::Tidy = Task::parse();
    failure::exit_code(run())
}

/// Checks the workspace. Prints every finding with its place, or the number of checked files.
fn run() -> Result<(), Failure> {
    let metadata = metadata()?;
    let root = metadata.workspace_root.as_std_path();
    let paths = files(root)?;

    let mut findings = arrows::check(&metadata);
    findings.extend(selection::check(&metadata)?);

    let mut imports = circles::Imports::default();
    for path in &paths {
        let text = fs::read_to_string(root.join(path)).context(|| format!("cannot read {path}"))?;
        if is_rust(path) {
            let kind = if is_test(path) { FileKind::Test } else { FileKind::Product };
            findings.extend(source::check(path, &text, kind));
            findings.extend(test_files::check(root, path, is_crate_root(path, &metadata)));
            findings.extend(pure::check(path, &text));
            findings.extend(links::check_references(root, path, &text));
            if kind == FileKind::Product {
                imports.add(path, &text);
            }
        } else {
            findings.extend(links::check(root, path, &text));
        }
    }
    findings.extend(imports.circles());

    findings.sort();
    for finding in &findings {
        println!("{finding}");
    }

    match findings.len() {
        0 => {
            println!("tidy: {} files, nothing to complain about", paths.len());
            Ok(())
        }
        1 => Err(Failure::new("tidy: 1 finding, listed above")),
        count => Err(Failure::new(format!("tidy: {count} findings, listed above"))),
    }
}

/// Returns the members of the workspace and their dependencies. Downloads nothing.
fn metadata() -> Result<Metadata, Failure> {
    let mut command = MetadataCommand::new();
    command.current_dir(workspace::root()).no_deps();
    command.exec().context(|| "cargo cannot describe the workspace".into())
}

/// Returns all Rust and Markdown files below `root`, as sorted relative paths.
fn files(root: &Path) -> Result<Vec<String>, Failure> {
    let mut files = Vec::new();
    let mut folders = vec![root.to_path_buf()];

    while let Some(folder) = folders.pop() {
        let cannot_list = || format!("cannot list {}", folder.display());
        for entry in fs::read_dir(&folder).context(cannot_list)? {
            let entry = entry.context(cannot_list)?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let kind = entry.file_type().context(cannot_list)?;
            let is_hidden = name.starts_with('.');
            let path = entry.path();

            if kind.is_dir() && !is_hidden && !SKIPPED_FOLDERS.contains(&name.as_str()) {
                folders.push(path);
            } else if kind.is_file() && (is_rust(&name) || is_markdown(&name)) {
                let path = path.strip_prefix(root).unwrap_or(&path);
                files.push(path.to_string_lossy().into_owned());
            }
        }
    }

    files.sort();
    Ok(files)
}

fn is_rust(path: &str) -> bool {
    Path::new(path).extension().is_some_and(|ext| ext == "rs")
}

fn is_markdown(path: &str) -> bool {
    Path::new(path).extension().is_some_and(|ext| ext == "md")
}

fn is_crate_root(path: &str, metadata: &Metadata) -> bool {
    let packages = metadata.workspace_packages();
    let mut targets = packages.iter().flat_map(|package| &package.targets);
    let place = metadata.workspace_root.join(path);
    targets.any(|target| target.src_path == place)
}

/// Returns whether the whole file is test code.
fn is_test(path: &str) -> bool {
    Path::new(path).iter().any(|part| part == "tests" || part == "tests.rs" || part == "benches")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sources_and_documents_are_found_and_what_was_built_is_not() {
        let root = tempfile::tempdir().expect("a temporary folder");
        for path in ["b.md", "a/src/lib.rs", "a/x.txt", "target/t.rs", ".git/g.md", "kv-data/k.md"]
        {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a folder is made");
            fs::write(path, "").expect("a file is written");
        }

        assert_eq!(files(root.path()), Ok(vec!["a/src/lib.rs".into(), "b.md".into()]));
    }

    #[test]
    fn crate_roots_and_tests_are_told_from_other_files() {
        let metadata = metadata().expect("cargo metadata");
        assert!(is_crate_root("crates/base/wire/src/lib.rs", &metadata));
        assert!(!is_crate_root("crates/base/wire/src/frame.rs", &metadata));
        assert!(!is_test("crates/base/wire/src/frame.rs"));
        assert!(is_test("crates/base/wire/tests/some.rs"));
        assert!(is_test("crates/base/wire/src/frame/tests.rs"));
    }
}
