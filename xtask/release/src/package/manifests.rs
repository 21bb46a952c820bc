//! Renames the packages in the manifests of the copy.
//!
//! Dependencies keep their keys, and libraries their crate names, so no source file changes.

use std::path::Path;

use toml::{Table, Value};
use xtask::failure::{Context, Failure};

use super::{Package, package_name, read};
use crate::dist::write;

/// Returns true if a crate's manifest has a version, instead of inheriting the workspace's.
pub(super) fn has_own_version(file: &Path) -> Result<bool, Failure> {
    let mut manifest = parse(file)?;
    Ok(section(&mut manifest, "package")?.get("version").is_some_and(Value::is_str))
}

/// Reduces the workspace to the libraries, and points its dependencies at their new names.
pub(super) fn rename_workspace(file: &Path, libraries: &[String]) -> Result<(), Failure> {
    let mut manifest = parse(file)?;
    // The profiles name crates that the copy lacks.
    manifest.remove("profile");

    let workspace = section(&mut manifest, "workspace")?;
    workspace.insert("members".into(), vec!["crates/*/*"].into());
    workspace.remove("default-members");

    let dependencies = section(workspace, "dependencies")?;
    for library in libraries {
        section(dependencies, library)?.insert("package".into(), package_name(library).into());
    }
    write(file, manifest.to_string())
}

/// Renames a library, and permits publishing it.
pub(super) fn rename_library(file: &Path, library: &str) -> Result<Package, Failure> {
    let mut manifest = parse(file)?;
    let name = package_name(library);

    let package = section(&mut manifest, "package")?;
    package.insert("name".into(), name.as_str().into());
    package.remove("publish");
    let Some(version) = package.get("version").and_then(Value::as_str).map(str::to_owned) else {
        return Err(Failure::new(format!("{library} needs a version of its own")));
    };

    section(&mut manifest, "lib")?.insert("name".into(), library.replace('-', "_").into());

    // Cargo omits these from a package, but would first look for them under their original names.
    section(&mut manifest, "dev-dependencies")?.retain(|_, it| it.get("path").is_none());

    write(file, manifest.to_string())?;
    Ok(Package { name, version })
}

fn parse(file: &Path) -> Result<Table, Failure> {
    read(file)?.parse::<Table>().context(|| format!("cannot parse {}", file.display()))
}

/// Returns the table under `key`, which is created if necessary.
fn section<'a>(parent: &'a mut Table, key: &str) -> Result<&'a mut Table, Failure> {
    let value = parent.entry(key).or_insert_with(|| Value::Table(Table::new()));
    value.as_table_mut().ok_or_else(|| Failure::new(format!("`{key}` must be a table")))
}
