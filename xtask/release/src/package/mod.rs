//! `cargo xtask package`: packages the libraries as `quorate-*`, and tests the packages.
//!
//! Some of the libraries' names belong to unrelated projects in the public registry. Renaming them
//! in the repository would break Git and path dependents, so only a temporary copy is renamed, by
//! `manifests` and `readme`. Imports and log filters keep their names. `programs` then builds and
//! runs two programs from the `.crate` files, and `rustdoc` checks their documentation.
//!
//! This command publishes nothing. `publish` does that: see `docs/internals/releasing.md`.

mod manifests;
mod programs;
pub(crate) mod publish;
mod readme;
mod rustdoc;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, source_path, succeed};

use crate::dist::{make_directory, output_of, temporary_directory, write};

/// The one crate with a version of its own that is not packaged: it needs most of the workspace.
const SERVER: &str = "kv-server";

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
    let output = output_directory()?;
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

/// Returns the crates that are packaged: those that do not share the product's version. The copy
/// has no others, so a dependency on another one fails.
pub(crate) fn libraries() -> Result<Vec<String>, Failure> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", ":(glob)crates/*/*/Cargo.toml"]).current_dir(workspace::root());

    let mut libraries = Vec::new();
    for file in output_of(&mut git)?.split_terminator('\0') {
        let name = file.rsplit('/').nth(1).unwrap_or(file);
        if name != SERVER && manifests::has_own_version(&source_path(file))? {
            libraries.push(name.to_owned());
        }
    }
    Ok(libraries)
}

fn output_directory() -> Result<PathBuf, Failure> {
    Ok(workspace::target_directory()?.join("libraries"))
}

fn package_name(library: &str) -> String {
    format!("quorate-{library}")
}

/// Creates a workspace of the renamed libraries in `copy`.
fn make_renamed_copy(copy: &Path) -> Result<Vec<Package>, Failure> {
    let libraries = libraries()?;

    // Only tracked files, so that no local data or key can end up in a package.
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "Cargo.toml", "Cargo.lock"]).current_dir(workspace::root());
    for library in &libraries {
        git.arg(workspace::crate_directory(library)?);
    }
    for file in output_of(&mut git)?.split_terminator('\0') {
        copy_file(&source_path(file), &copy.join(file))?;
    }

    manifests::rename_workspace(&copy.join("Cargo.toml"), &libraries)?;

    let mut packages = Vec::new();
    for library in &libraries {
        let directory = copy.join(workspace::crate_directory(library)?);
        let package = manifests::rename_library(&directory.join("Cargo.toml"), library)?;

        let page = directory.join("README.md");
        let crate_root = read(&directory.join("src/lib.rs"))?;
        let text = readme::rewrite(&read(&page)?, &crate_root, library, &package.version);
        write(&page, readme::rename_libraries(text, &libraries))?;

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

        let libraries = libraries().expect("git lists the crates");
        let order = publish::in_dependency_order(copy.path()).expect("there is no cycle");
        assert_eq!(order.len(), libraries.len());

        let renamed = members(copy.path());
        assert_eq!(renamed.len(), libraries.len());
        for member in renamed {
            let library = member.name.strip_prefix("quorate-").expect("it is renamed");
            let import = library.replace('-', "_");
            assert_eq!(member.publish, None, "{library}");
            assert!(member.targets.iter().any(|it| it.is_lib() && it.name == import), "{library}");

            for dependency in &member.dependencies {
                assert!(!libraries.contains(&dependency.name), "{dependency:?}");
            }

            let page = member.manifest_path.with_file_name("README.md");
            let page = read(page.as_std_path()).expect("it has a README");
            assert!(!page.contains("REPOSITORY"), "{page}");
        }
    }
}
