//! `cargo xtask package`: packages the libraries as `quorate-*`, and tests the packages.
//!
//! Some of the libraries' names belong to unrelated projects in the public registry. Renaming them
//! in the repository would break Git and path dependents, so only a temporary copy is renamed, by
//! `manifests` and `readme`. Imports and log filters keep their names. `programs` then builds and
//! runs two programs from the `.crate` files.
//!
//! This command publishes nothing: see `docs/internals/releasing.md`.

mod manifests;
mod programs;
mod readme;

use std::fs;
use std::path::Path;
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, source_path, succeed};

use crate::dist::{make_directory, output_of, temporary_directory, write};

/// The crates that are packaged. The copy has no others, so a dependency on another one fails.
pub(crate) const LIBRARIES: [&str; 15] = [
    "addresses",
    "durable-fs",
    "handoff",
    "kv-client",
    "kv-proto",
    "pacing",
    "raft-core",
    "raft-core-sim",
    "raft-lifecycle",
    "raft-net-tcp",
    "raft-node",
    "raft-node-sim",
    "raft-storage",
    "wire",
    "wire-tls",
];

/// A renamed library.
struct Package {
    name: String,
    version: String,
}

impl Package {
    /// Returns the name of the directory inside the `.crate` file.
    fn directory_name(&self) -> String {
        format!("{}-{}", self.name, self.version)
    }

    fn file_name(&self) -> String {
        format!("{}.crate", self.directory_name())
    }
}

/// Writes the packages and the renamed copy to `target/libraries`, but only if they pass the test.
pub(crate) fn run() -> Result<(), Failure> {
    let output = workspace::target_directory()?.join("libraries");
    if output.exists() {
        fs::remove_dir_all(&output).context(|| format!("cannot remove {}", output.display()))?;
    }

    let temporary = temporary_directory()?;
    let copy = temporary.path().join("source");
    let packages = make_renamed_copy(&copy)?;

    // The programs depend on every package, so cargo's verification would be a second build.
    let mut cargo = workspace::cargo(&["package", "--workspace", "--no-verify", "--target-dir"]);
    succeed(cargo.arg(temporary.path()).current_dir(&copy))?;
    let archives = temporary.path().join("package");
    programs::build_and_run(&packages, &archives)?;

    for package in &packages {
        let file = output.join(package.file_name());
        copy_file(&archives.join(package.file_name()), &file)?;
        println!("{}", file.display());
    }
    succeed(Command::new("cp").arg("-R").arg(&copy).arg(&output))
}

fn package_name(library: &str) -> String {
    format!("quorate-{library}")
}

/// Creates a workspace of the renamed libraries in `copy`.
fn make_renamed_copy(copy: &Path) -> Result<Vec<Package>, Failure> {
    // Only tracked files, so that no local data or key can end up in a package.
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "Cargo.toml", "Cargo.lock"]).current_dir(workspace::root());
    git.args(LIBRARIES.map(|library| format!("crates/{library}")));
    for file in output_of(&mut git)?.split_terminator('\0') {
        copy_file(&source_path(file), &copy.join(file))?;
    }

    manifests::rename_workspace(&copy.join("Cargo.toml"))?;

    let mut packages = Vec::new();
    for library in LIBRARIES {
        let directory = copy.join("crates").join(library);
        let package = manifests::rename_library(&directory.join("Cargo.toml"), library)?;

        let page = directory.join("README.md");
        write(&page, readme::rewrite(&read(&page)?, library, &package.version))?;

        for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
            copy_file(&source_path(licence), &directory.join(licence))?;
        }
        packages.push(package);
    }
    Ok(packages)
}

fn read(file: &Path) -> Result<String, Failure> {
    fs::read_to_string(file).context(|| format!("cannot read {}", file.display()))
}

/// Copies a file, and creates the parents of `to`.
fn copy_file(from: &Path, to: &Path) -> Result<(), Failure> {
    to.parent().map_or(Ok(()), make_directory)?;
    fs::copy(from, to).context(|| format!("cannot copy {}", from.display())).map(drop)
}

#[cfg(test)]
mod tests {
    use cargo_metadata::MetadataCommand;

    use super::*;

    fn members(root: &Path) -> Vec<cargo_metadata::Package> {
        let metadata = MetadataCommand::new().current_dir(root).no_deps().exec();
        metadata.expect("cargo describes the workspace").packages
    }

    #[test]
    fn nothing_can_be_published_from_the_repository() {
        for member in members(workspace::root()) {
            assert_eq!(member.publish, Some(Vec::new()), "{}", member.name);
        }
    }

    #[test]
    fn the_copy_can_be_published_and_asks_for_no_original_name() {
        let copy = temporary_directory().expect("a temporary directory");
        make_renamed_copy(copy.path()).expect("the libraries are renamed");

        let renamed = members(copy.path());
        assert_eq!(renamed.len(), LIBRARIES.len());
        for member in renamed {
            let library = member.name.strip_prefix("quorate-").expect("it is renamed");
            let import = library.replace('-', "_");
            assert_eq!(member.publish, None, "{library}");
            assert!(member.targets.iter().any(|it| it.is_lib() && it.name == import), "{library}");

            for dependency in &member.dependencies {
                assert!(!LIBRARIES.contains(&dependency.name.as_str()), "{dependency:?}");
            }

            let page = member.manifest_path.with_file_name("README.md");
            let page = read(page.as_std_path()).expect("it has a README");
            assert!(!page.contains("REPOSITORY"), "{page}");
        }
    }
}
