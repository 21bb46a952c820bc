//! Compares what `cargo test` selects with what `--workspace` selects.
//!
//! The rest of CI builds with `--workspace`. If a tool enabled one more feature of a shared
//! dependency, that dependency and every crate above it would be compiled twice.

use std::collections::BTreeSet;
use std::process::Stdio;

use cargo_metadata::Metadata;
use xtask::failure::{Context, Failure};
use xtask::workspace;

use super::Finding;

/// Whether a package is among the `default-members` of the workspace.
#[derive(Clone, Copy)]
enum Membership {
    Default,
    WorkspaceOnly,
}

pub(crate) fn check(metadata: &Metadata) -> Result<Vec<Finding>, Failure> {
    let mut problems = differing_features(&tree(&[])?, &tree(&["--workspace"])?);

    for package in metadata.workspace_packages() {
        let is_default = metadata.workspace_default_members.contains(&package.id);
        let membership = if is_default { Membership::Default } else { Membership::WorkspaceOnly };
        problems.extend(misplaced(&package.name, membership));
    }

    Ok(problems.into_iter().map(|what| Finding::new("Cargo.toml", 1, what)).collect())
}

/// Returns the message if a tool is a default member, or if any other package is not.
fn misplaced(package: &str, membership: Membership) -> Option<String> {
    // The step `tools` of CI selects the same names.
    let is_tool =
        package.starts_with("xtask-") || ["xtask", "hot-paths", "system-tests"].contains(&package);

    match membership {
        Membership::WorkspaceOnly if !is_tool => {
            Some(format!("`cargo test` omits `{package}`: add it to default-members"))
        }
        Membership::Default if is_tool => {
            Some(format!("`{package}` is a tool: remove it from default-members"))
        }
        _ => None,
    }
}

/// Returns a line `PACKAGE|FEATURES|` for each package that the tests of a selection need.
fn tree(selection: &[&str]) -> Result<String, Failure> {
    let mut tree = workspace::cargo(&["tree", "--prefix", "none", "--format", "{p}|{f}|"]);
    tree.args(selection).stderr(Stdio::inherit());

    let output = tree.output().context(|| "cannot run cargo".into())?;
    if !output.status.success() {
        return Err(Failure::new("cargo cannot list the dependencies: see above"));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

/// Returns the packages of a [`tree`] with their features. One that build scripts or macros use too
/// can appear twice, with different features.
fn parse(tree: &str) -> BTreeSet<(&str, &str)> {
    let packages = tree.lines().filter_map(|line| {
        // After the last bar, cargo marks a repeated package with `(*)`.
        let (fields, _mark) = line.rsplit_once('|')?;
        fields.rsplit_once('|')
    });
    packages.collect()
}

fn differing_features(default_tree: &str, workspace_tree: &str) -> Vec<String> {
    let default = parse(default_tree);
    let workspace = parse(workspace_tree);

    let mut problems = Vec::new();
    for (package, features) in default.difference(&workspace) {
        let others = workspace.iter().filter(|(name, _)| name == package);
        let mut added: BTreeSet<_> = others.flat_map(|(_, all)| all.split(',')).collect();
        added.retain(|feature| features.split(',').all(|known| known != *feature));
        problems.push(format!(
            "`{package}` is compiled twice, because only --workspace enables {added:?}: enable \
             that in kv-testkit too"
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_crate_and_a_tool_among_the_default_members_are_found() {
        assert!(misplaced("kv-new", Membership::WorkspaceOnly).is_some());
        assert!(misplaced("xtask-bench", Membership::Default).is_some());
        assert_eq!(misplaced("kv-new", Membership::Default), None);
        assert_eq!(misplaced("system-tests", Membership::WorkspaceOnly), None);
    }

    #[test]
    fn a_tool_may_add_packages_but_no_features_to_shared_ones() {
        let default = "a v1|std|\n\nb v1||\na v1|std| (*)\n";
        assert_eq!(differing_features(default, "a v1|std|\nb v1||\nc v1|x|\n"), [""; 0]);

        let problems = differing_features(default, "a v1|rc,std|\nb v1||\n");
        assert_eq!(problems.len(), 1);
        assert!(problems[0].starts_with("`a v1`") && problems[0].contains(r#"{"rc"}"#));
    }
}
