//! The rule for dependencies between the crates, and restrictions on a few external libraries.
//!
//! A crate depends only on its own [layer](LAYERS) and on those before it. Tests may use any crate.
//!
//! An *arrow* is one edge of the dependency graph, from a crate to a crate that it uses.

use std::collections::BTreeMap;

use cargo_metadata::{DependencyKind, Metadata, Package};
use xtask::workspace::LAYERS;

use super::Finding;

/// The layer of each crate of the workspace, as an index of [`LAYERS`].
type Layers<'a> = BTreeMap<&'a str, usize>;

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
    let manifest = |package: &Package| {
        let path = &package.manifest_path;
        path.strip_prefix(&metadata.workspace_root).unwrap_or(path).to_string()
    };

    let mut findings = Vec::new();
    let mut layers = Layers::new();
    for package in &packages {
        match layer(&manifest(package)) {
            Ok(layer) => layers.extend([(package.name.as_str(), layer)]),
            Err(what) => findings.push(Finding::new(&manifest(package), 1, what)),
        }
    }

    for package in &packages {
        let broken = arrows(package).filter_map(|arrow| broken_rule(arrow, &layers));
        findings.extend(broken.map(|what| Finding::new(&manifest(package), 1, what)));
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

/// Returns the layer of the crate with this manifest. The tools in `xtask` count as tests.
fn layer(manifest: &str) -> Result<usize, String> {
    let in_crates = manifest.strip_prefix("crates/");
    let directory = in_crates.map_or(Some("test"), |path| path.split('/').next());

    let layer = LAYERS.iter().position(|layer| Some(*layer) == directory);
    layer.ok_or_else(|| format!("a crate belongs in one of the directories {LAYERS:?}"))
}

/// Returns the message if this dependency violates a rule.
fn broken_rule(arrow: Arrow<'_>, layers: &Layers<'_>) -> Option<String> {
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
    if to == "raft-node"
        && layers.get(from).is_some_and(|own| !matches!(LAYERS[*own], "raft" | "test"))
    {
        return Some(format!(
            "`{from}` depends on `{to}`, which is for other projects: use `raft-driver`"
        ));
    }
    if from == "raft-core" && !(arrow.is_optional && to == "serde") {
        return Some(format!("`raft-core` depends on `{to}`, and may depend on nothing"));
    }

    // External libraries have no layer.
    let own = *layers.get(from)?;
    let other = *layers.get(to)?;
    (other > own).then(|| {
        format!("`{from}` in `{}` depends on `{to}` in the later `{}`", LAYERS[own], LAYERS[other])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(from: &str, to: &str, kind: &str) -> Option<String> {
        let placed = |name| {
            let directory = xtask::workspace::crate_directory(name).ok()?;
            Some((name, layer(&directory).unwrap()))
        };
        let layers = [from, to].into_iter().filter_map(placed).collect();

        let arrow =
            Arrow { from, to, is_for_tests: kind == "tests", is_optional: kind == "optional" };
        broken_rule(arrow, &layers)
    }

    #[test]
    fn a_crate_depends_only_on_its_own_layer_and_on_earlier_ones() {
        assert_eq!(rule("raft-storage", "raft-core", ""), None);
        assert_eq!(rule("raft-storage", "wire", ""), None);
        assert!(rule("raft-storage", "kv-proto", "").is_some());
        assert!(rule("kv-server", "kv-cli", "optional").is_some());
        assert_eq!(rule("kv-store", "redb", ""), None);
        assert_eq!(rule("raft-storage", "kv-proto", "tests"), None);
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
    fn the_store_is_built_on_the_driver_and_not_on_the_library() {
        assert!(rule("kv-server", "raft-node", "").is_some());
        assert!(rule("kv-node", "raft-node", "").is_some());
        assert_eq!(rule("kv-node", "raft-driver", ""), None);
        assert_eq!(rule("raft-node-sim", "raft-node", ""), None);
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
        assert_eq!(layer("crates/raft/raft-core/Cargo.toml"), Ok(1));
        assert_eq!(layer("xtask/tidy/Cargo.toml"), Ok(LAYERS.len() - 1));
        assert!(layer("crates/misc/kv-new/Cargo.toml").is_err());
    }

    #[test]
    fn this_workspace_is_read_as_it_is() {
        let metadata = crate::metadata().expect("cargo metadata");
        let arrows = metadata.workspace_packages().into_iter().flat_map(arrows);
        let seen: Vec<_> = arrows.map(|arrow| (arrow.from, arrow.to)).collect();
        assert!(seen.contains(&("wire", "bincode")) && seen.contains(&("xtask-tidy", "xtask")));
    }
}
