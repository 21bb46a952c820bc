//! Checks which packages `cargo test` selects, and that every selection has the same features.
//!
//! `cargo test`, `cargo xtask check CRATE` and the steps of CI select different packages, with
//! `shared-features` always among them. If another package enabled one more feature of a
//! dependency, that dependency and every crate above it would be compiled twice.

use std::collections::BTreeSet;
use std::process::Stdio;

use cargo_metadata::Metadata;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, SHARED_FEATURES, SLOW_CRATES};

use super::Finding;

/// Whether a package is among the `default-members` of the workspace.
#[derive(Clone, Copy)]
enum Membership {
    Default,
    WorkspaceOnly,
}

pub(crate) fn check(metadata: &Metadata) -> Result<Vec<Finding>, Failure> {
    let missing =
        missing_features(&tree(&["--package", SHARED_FEATURES])?, &tree(&["--workspace"])?);
    let manifest = format!("crates/base/{SHARED_FEATURES}/Cargo.toml");
    let mut findings: Vec<_> =
        missing.into_iter().map(|what| Finding::new(&manifest, 1, what)).collect();

    for package in metadata.workspace_packages() {
        let is_default = metadata.workspace_default_members.contains(&package.id);
        let membership = if is_default { Membership::Default } else { Membership::WorkspaceOnly };
        let problem = misplaced(&package.name, membership);
        findings.extend(problem.map(|what| Finding::new("Cargo.toml", 1, what)));
    }
    Ok(findings)
}

/// Returns the message if CI would test a package twice, or not at all.
fn misplaced(package: &str, membership: Membership) -> Option<String> {
    // The step `tools` of CI selects the same names.
    let is_tool =
        package.starts_with("xtask-") || ["xtask", "hot-paths", "system-tests"].contains(&package);
    let has_own_step = is_tool || SLOW_CRATES.contains(&package);

    match membership {
        Membership::WorkspaceOnly if !has_own_step => {
            Some(format!("`cargo test` omits `{package}`: add it to default-members"))
        }
        Membership::Default if has_own_step => {
            Some(format!("another step of CI tests `{package}`: remove it from default-members"))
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

/// Returns a message for each package that has more features in the workspace than in the tree of
/// `shared-features`. A package without features is the same in every selection.
fn missing_features(shared_tree: &str, workspace_tree: &str) -> Vec<String> {
    let shared = parse(shared_tree);
    let workspace = parse(workspace_tree);

    let missing = workspace.difference(&shared).filter(|(_, features)| !features.is_empty());
    let describe = |(package, features): &(&str, &str)| {
        format!(
            "`{package}` can be compiled twice, because the workspace enables `{features}` and \
             this crate does not: add it, or what needs it, to the dev-dependencies"
        )
    };
    missing.map(describe).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_forgotten_crate_and_a_tool_among_the_default_members_are_found() {
        assert!(misplaced("kv-new", Membership::WorkspaceOnly).is_some());
        assert!(misplaced("xtask-bench", Membership::Default).is_some());
        assert!(misplaced("raft-sim", Membership::Default).is_some());
        assert_eq!(misplaced("raft-sim", Membership::WorkspaceOnly), None);
        assert_eq!(misplaced("kv-new", Membership::Default), None);
        assert_eq!(misplaced("system-tests", Membership::WorkspaceOnly), None);
    }

    #[test]
    fn a_feature_or_a_package_with_features_that_is_not_shared_is_found() {
        let shared = "a v1|std|\n\nb v1||\na v1|std| (*)\n";
        assert_eq!(missing_features(shared, "a v1|std|\nb v1||\nc v1||\n"), [""; 0]);

        let problems = missing_features(shared, "a v1|rc,std|\nb v1||\nc v1|x|\n");
        assert_eq!(problems.len(), 2);
        assert!(problems[0].starts_with("`a v1`") && problems[0].contains("`rc,std`"));
        assert!(problems[1].starts_with("`c v1`"));
    }
}
