//! Allowed dependencies between the crates, and restrictions on a few external libraries.
//!
//! An *arrow* is one edge of the dependency graph, from a crate to a crate that it uses.

use cargo_metadata::{DependencyKind, Metadata, Package};

use super::Finding;

/// For every crate, the crates of this workspace that it may depend on. Dependencies of tests are
/// not restricted.
const ARROWS: &[(&str, &[&str])] = &[
    ("wire", &[]),
    ("wire-tls", &["wire", "text-file"]),
    ("handoff", &[]),
    ("addresses", &[]),
    ("allocator", &[]),
    ("durable-fs", &[]),
    ("pacing", &[]),
    ("platform", &[]),
    ("shared-features", &[]),
    ("text-file", &[]),
    ("units", &[]),
    ("flags", &["kv-proto", "addresses", "units", "text-file"]),
    ("etcd-file", &["kv-proto", "kv-store"]),
    ("etcd-messages", &[]),
    ("raft-core", &[]),
    // Users of the core depend on it for their tests, so it stays as light as the core.
    ("raft-core-sim", &["raft-core"]),
    ("raft-storage", &["raft-core", "wire", "handoff", "durable-fs"]),
    ("raft-lifecycle", &["raft-core"]),
    (
        "raft-net-tcp",
        &["raft-core", "raft-lifecycle", "wire", "wire-tls", "addresses", "durable-fs", "pacing"],
    ),
    (
        "raft-node",
        &[
            "wire",
            "addresses",
            "handoff",
            "durable-fs",
            "pacing",
            "raft-core",
            "raft-lifecycle",
            "raft-storage",
            "raft-net-tcp",
        ],
    ),
    ("raft-node-sim", &["raft-core", "raft-core-sim", "raft-storage", "raft-node"]),
    ("kv-proto", &["wire"]),
    // The store shares the abstraction of a disk with the log.
    ("kv-store", &["kv-proto", "raft-storage"]),
    ("kv-activity", &["kv-proto"]),
    (
        "kv-node",
        &[
            "allocator",
            "kv-activity",
            "wire",
            "handoff",
            "addresses",
            "flags",
            "raft-core",
            "raft-storage",
            "raft-node",
            "kv-proto",
            "kv-store",
        ],
    ),
    ("kv-client", &["kv-proto", "wire", "wire-tls", "addresses", "pacing"]),
    ("kv-connect", &["kv-client", "addresses", "durable-fs", "flags", "units", "text-file"]),
    (
        "etcd-migrate",
        &[
            "kv-client",
            "kv-doctor",
            "wire",
            "etcd-file",
            "etcd-messages",
            "addresses",
            "units",
            "text-file",
        ],
    ),
    ("kv-undo", &["kv-proto", "units"]),
    ("kv-limits", &["kv-proto"]),
    ("kv-doctor", &["kv-client", "kv-limits", "flags", "units"]),
    (
        "kv-console",
        &[
            "kv-proto",
            "kv-store",
            "kv-client",
            "kv-activity",
            "kv-doctor",
            "kv-undo",
            "raft-core",
            "raft-node",
        ],
    ),
    (
        "kv-gateway",
        &[
            "kv-limits",
            "allocator",
            "kv-proto",
            "kv-node",
            "wire",
            "wire-tls",
            "pacing",
            "etcd-file",
            "etcd-messages",
        ],
    ),
    // The client port passes HTTP connections to the gateway.
    (
        "kv-port",
        &[
            "wire",
            "wire-tls",
            "handoff",
            "pacing",
            "raft-core",
            "raft-node",
            "kv-proto",
            "kv-store",
            "kv-node",
            "kv-gateway",
        ],
    ),
    // Each library defines the names of its own files.
    ("kv-data-dir", &["flags", "raft-storage", "raft-net-tcp", "raft-node", "kv-store"]),
    (
        "kv-server",
        &[
            "shared-features",
            "allocator",
            "wire",
            "wire-tls",
            "handoff",
            "addresses",
            "durable-fs",
            "pacing",
            "platform",
            "flags",
            "raft-core",
            "raft-lifecycle",
            "raft-storage",
            "raft-net-tcp",
            "raft-node",
            "kv-proto",
            "kv-store",
            "kv-client",
            "etcd-file",
            "kv-console",
            "kv-data-dir",
            "kv-gateway",
            "kv-limits",
            "kv-port",
            "kv-node",
            "units",
            "text-file",
        ],
    ),
    // `kv-store` verifies the snapshots that are saved.
    (
        "kv-cli",
        &[
            "shared-features",
            "kv-activity",
            "kv-client",
            "kv-connect",
            "kv-doctor",
            "kv-undo",
            "etcd-migrate",
            "kv-store",
            "wire",
            "etcd-file",
            "addresses",
            "durable-fs",
            "platform",
            "flags",
            "units",
            "text-file",
        ],
    ),
    (
        "kv-backup",
        &[
            "shared-features",
            "allocator",
            "kv-client",
            "kv-connect",
            "kv-store",
            "etcd-file",
            "durable-fs",
            "flags",
            "pacing",
            "platform",
            "units",
            "text-file",
        ],
    ),
    ("test-budget", &[]),
    // No part of the product may depend on it: see its documentation.
    ("mutations", &[]),
    (
        "raft-sim",
        &[
            "raft-core",
            "raft-storage",
            "raft-node",
            "raft-node-sim",
            "kv-proto",
            "kv-store",
            "kv-node",
            "handoff",
            "flags",
            "mutations",
            "units",
        ],
    ),
    ("raft-model", &["raft-core", "flags", "mutations", "units"]),
    // The product may use the kit only as a dev-dependency.
    ("kv-testkit", &["wire", "kv-proto", "kv-client", "kv-gateway", "kv-server"]),
    ("system-tests", &["xtask", "kv-testkit", "kv-client", "kv-gateway", "flags", "units"]),
    (
        "raft-fuzz",
        &[
            "wire",
            "raft-core",
            "raft-storage",
            "raft-net-tcp",
            "raft-node-sim",
            "kv-proto",
            "kv-store",
            "kv-gateway",
        ],
    ),
    ("xtask", &[]),
    (
        "xtask-bench",
        &["xtask", "kv-testkit", "kv-client", "kv-proto", "etcd-messages", "flags", "units"],
    ),
    ("xtask-cluster", &["xtask", "kv-testkit", "flags", "units"]),
    ("xtask-release", &["xtask"]),
    ("xtask-sim", &["xtask", "mutations"]),
    ("xtask-stress", &["xtask"]),
    ("xtask-tidy", &["xtask"]),
    ("hot-paths", &["raft-core", "raft-storage", "raft-net-tcp", "kv-proto", "kv-store"]),
];

/// The only crate that may depend on `bincode`. That project has ended, so replacing it must stay
/// easy.
const BINCODE_HOME: &str = "wire";

/// The only crates that may depend on an async runtime: to serve etcd's API, to import from it,
/// to test it, and for S3. Everything else is built on threads; examples and tests may show how to
/// call it.
const RUNTIME_HOMES: [&str; 6] =
    ["kv-gateway", "kv-http2", "kv-cli", "etcd-migrate", "kv-testkit", "kv-backup"];

/// The async runtimes, and the libraries that need one.
const RUNTIMES: [&str; 7] = ["tokio", "async-std", "smol", "hyper", "hyper-util", "axum", "tonic"];

/// The crate that a simulation runs in place of a server, and the libraries of sockets that it must
/// not have. `pure` keeps those of `std` out.
const NODE: &str = "kv-node";
const SOCKETS: [&str; 3] = ["mio", "socket2", "rustix"];

/// A dependency, reduced to what the rules need.
#[derive(Clone, Copy, Debug)]
struct Arrow<'a> {
    from: &'a str,
    to: &'a str,
    is_for_tests: bool,
    is_optional: bool,
}

pub(crate) fn check(metadata: &Metadata) -> Vec<Finding> {
    let packages = metadata.workspace_packages();
    let members: Vec<&str> = packages.iter().map(|package| package.name.as_str()).collect();

    let mut findings = Vec::new();
    for package in &packages {
        let manifest = package.manifest_path.strip_prefix(&metadata.workspace_root);
        let manifest = manifest.unwrap_or(&package.manifest_path).as_str();
        let mut report = |what| findings.push(Finding::new(manifest, 1, what));

        if let Err(what) = allowed_dependencies(&package.name) {
            report(what);
            continue;
        }
        for arrow in arrows(package) {
            if let Some(what) = broken_rule(arrow, &members) {
                report(what);
            }
        }
    }
    findings
}

fn arrows(package: &Package) -> impl Iterator<Item = Arrow<'_>> {
    package.dependencies.iter().map(|dependency| Arrow {
        from: &package.name,
        to: &dependency.name,
        is_for_tests: dependency.kind == DependencyKind::Development,
        is_optional: dependency.optional,
    })
}

/// Returns the crates that `name` may depend on.
fn allowed_dependencies(name: &str) -> Result<&'static [&'static str], String> {
    let row = ARROWS.iter().find(|(from, _)| *from == name);
    row.map(|(_, to)| *to).ok_or_else(|| {
        format!("`{name}` is a new crate: say in xtask/tidy/src/arrows.rs whom it may know")
    })
}

/// Returns the message if this dependency violates a rule.
fn broken_rule(arrow: Arrow<'_>, members: &[&str]) -> Option<String> {
    let Arrow { from, to, .. } = arrow;

    if to == "bincode" && from != BINCODE_HOME {
        return Some(format!("`{from}` names bincode, which only `{BINCODE_HOME}` may"));
    }
    if from == "xtask" {
        return Some(format!("the launcher depends on `{to}`, which every command would wait for"));
    }

    // The remaining rules do not apply to dev-dependencies.
    if arrow.is_for_tests {
        return None;
    }

    if from == NODE && SOCKETS.contains(&to) {
        return Some(format!("`{from}` depends on `{to}`: its host must do the I/O"));
    }
    if RUNTIMES.contains(&to) && !RUNTIME_HOMES.contains(&from) {
        return Some(format!(
            "`{from}` depends on `{to}`, which only {RUNTIME_HOMES:?} and tests may"
        ));
    }
    if from == "raft-core" && !(arrow.is_optional && to == "serde") {
        return Some(format!("`raft-core` depends on `{to}`, and may depend on nothing"));
    }

    let allowed = allowed_dependencies(from).unwrap_or_default();
    let is_broken = members.contains(&to) && !allowed.contains(&to);
    is_broken.then(|| format!("`{from}` must not know `{to}`"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBERS: [&str; 6] =
        ["wire", "raft-core", "raft-storage", "kv-store", "raft-sim", "raft-model"];

    fn rule(from: &str, to: &str, kind: &str) -> Option<String> {
        let arrow =
            Arrow { from, to, is_for_tests: kind == "tests", is_optional: kind == "optional" };
        broken_rule(arrow, &MEMBERS)
    }

    #[test]
    fn the_arrows_of_the_design_are_allowed_and_no_others() {
        assert_eq!(rule("raft-storage", "raft-core", ""), None);
        assert!(rule("kv-store", "raft-core", "").is_some());
        assert!(rule("raft-storage", "raft-storage", "optional").is_some());
        assert_eq!(rule("kv-store", "redb", ""), None);
        assert_eq!(rule("kv-store", "raft-core", "tests"), None);
    }

    #[test]
    fn the_core_depends_on_nothing() {
        assert!(rule("raft-core", "log", "").is_some());
        assert!(rule("raft-core", "log", "optional").is_some());
        assert!(rule("raft-core", "serde", "").is_some());
        assert_eq!(rule("raft-core", "serde", "optional"), None);
        assert_eq!(rule("raft-core", "proptest", "tests"), None);
    }

    #[test]
    fn the_launcher_depends_on_nothing() {
        assert!(rule("xtask", "clap", "").is_some());
        assert_eq!(rule("xtask-tidy", "clap", ""), None);
    }

    #[test]
    fn bincode_stays_behind_its_wall_even_in_tests() {
        assert_eq!(rule("wire", "bincode", ""), None);
        assert!(rule("kv-store", "bincode", "").is_some());
        assert!(rule("kv-store", "bincode", "tests").is_some());
    }

    #[test]
    fn an_asynchronous_runtime_stays_in_its_crate_and_in_tests() {
        assert_eq!(rule("kv-gateway", "tokio", ""), None);
        assert!(rule("raft-node", "tokio", "").is_some());
        assert_eq!(rule("raft-node", "tokio", "tests"), None);
        assert!(rule("kv-node", "tokio", "").is_some() && rule("kv-node", "mio", "").is_some());
    }

    /// Only a release runs `cargo deny`, which would be a late time to find this.
    #[test]
    fn cargo_deny_admits_every_home_of_the_runtime() {
        let bans = include_str!("../../../deny.toml");
        let ban = bans.lines().find(|line| line.contains(r#"crate = "tokio""#));
        let ban = ban.expect("deny.toml restricts tokio");

        for home in RUNTIME_HOMES {
            assert!(ban.contains(&format!("{home:?}")), "add {home} to its wrappers: {ban}");
        }
    }

    #[test]
    fn only_tests_know_the_simulator_and_the_model() {
        assert!(rule("kv-store", "raft-sim", "").is_some());
        assert!(rule("kv-server", "raft-model", "").is_some());
        assert_eq!(rule("kv-store", "raft-sim", "tests"), None);
    }

    #[test]
    fn a_crate_that_nobody_placed_is_an_error() {
        assert_eq!(allowed_dependencies("kv-proto"), Ok(["wire"].as_slice()));
        assert!(allowed_dependencies("kv-new").is_err());
    }

    #[test]
    fn this_workspace_is_read_as_it_is() {
        let metadata = crate::metadata().expect("cargo metadata");
        let arrows = metadata.workspace_packages().into_iter().flat_map(arrows);
        let seen: Vec<_> = arrows.map(|arrow| (arrow.from, arrow.to)).collect();
        assert!(seen.contains(&("wire", "bincode")) && seen.contains(&("xtask-tidy", "xtask")));
    }
}
