//! The released versions, from the history of the repository: builds their programs, and
//! compiles code that was written for their libraries with the current ones.

use std::fs;
use std::process::Command;

use kv_client::kv_proto::levels::DEFAULT_LEVEL;
use xtask::failure::{Context, Failure};
use xtask::releases::{self, read_manifest, write_manifest};
use xtask::workspace::{self, Programs, source_path, succeed};

use crate::typed_cluster::WhenFull;

/// A released version. Its nodes must work in one cluster with current ones, and programs that were
/// written for its libraries must still compile.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Release {
    pub(crate) commit: &'static str,
    /// The highest feature level that its nodes support.
    pub(crate) feature_level: u32,
    libraries: &'static [&'static str],
    /// Its programs. Together they use most of what the libraries offer.
    programs: &'static [&'static str],
    /// Cargo's flags for the targets of these programs.
    targets: &'static [&'static str],
}

impl Release {
    /// Returns the feature level of its clusters with default settings.
    pub(crate) fn default_level(&self) -> u32 {
        self.feature_level.min(DEFAULT_LEVEL)
    }

    /// Returns true from version 0.2.0 on, whose `raft-node` can run [`TYPED_NODE`].
    pub(crate) fn has_typed_node(&self) -> bool {
        self.feature_level >= FOURTH.feature_level
    }

    /// Returns how the release's `raft-node` treats a new idempotency key that does not fit.
    pub(crate) fn when_full(&self) -> WhenFull {
        if self.commit == FOURTH.commit { WhenFull::RejectsKeys } else { WhenFull::DropsResults }
    }
}

/// A test program for `raft-node`, which is also built beside a release's own binaries.
pub(crate) const TYPED_NODE: &str = "typed-node";
const TYPED_NODE_SOURCE: &str = include_str!("../../raft-node/tests/released/typed-node.rs");

/// The name of the package in `xtask/released/COMMIT`, if a release has one.
const USERS: &str = "library-users";

/// Version 0.1.0.
const FIRST: Release = Release {
    commit: "772ba77",
    feature_level: 0,
    libraries: &[
        "wire",
        "handoff",
        "raft-core",
        "raft-storage",
        "raft-net-tcp",
        "kv-proto",
        "kv-client",
    ],
    programs: &["kv-server", "kv-cli", "durable-counter"],
    targets: &[],
};

/// The release with etcd's API and `raft-node`.
const SECOND: Release = Release {
    commit: "fdf782e",
    feature_level: 3,
    libraries: &[
        "wire",
        "handoff",
        "addresses",
        "durable-fs",
        "pacing",
        "raft-core",
        "raft-storage",
        "raft-net-tcp",
        "raft-node",
        "raft-node-sim",
        "kv-proto",
        "kv-client",
    ],
    // The simulator is the user of `raft-node-sim`, and of the inner parts of `raft-node`.
    programs: &["kv-server", "kv-cli", "durable-counter", "raft-sim"],
    targets: &[],
};

/// Version 0.1.2, with segment files, TLS and users.
const THIRD: Release = Release {
    commit: "182acb7d",
    feature_level: 5,
    libraries: &[
        "wire",
        "wire-tls",
        "handoff",
        "addresses",
        "durable-fs",
        "pacing",
        "raft-core",
        "raft-storage",
        "raft-net-tcp",
        "raft-node",
        "raft-node-sim",
        "kv-proto",
        "kv-client",
        "kv-server",
        "kv-store",
    ],
    // Its server and its store match the operations of `kv-proto` exhaustively, which no other
    // program can. They would stop compiling at the first new operation, so they are not listed.
    programs: &["kv-cli", USERS],
    targets: &["--bins", "--test", "released_*"],
};

/// Version 0.2.0.
const FOURTH: Release = Release {
    commit: "07a055ed",
    feature_level: 6,
    libraries: &[
        "wire",
        "wire-tls",
        "handoff",
        "addresses",
        "durable-fs",
        "pacing",
        "raft-core",
        "raft-lifecycle",
        "raft-storage",
        "raft-net-tcp",
        "raft-node",
        "raft-node-sim",
        "kv-proto",
        "kv-client",
        "kv-server",
        "kv-store",
    ],
    ..THIRD
};

/// Version 0.3.0, with larger requests.
const FIFTH: Release = Release { commit: "231a0418", feature_level: 7, ..FOURTH };

/// Version 0.4.0, with standbys.
pub(crate) const LATEST: Release = Release { commit: releases::LATEST, feature_level: 8, ..FIFTH };

/// All releases, oldest first.
pub(crate) const RELEASES: [Release; 6] = [FIRST, SECOND, THIRD, FOURTH, FIFTH, LATEST];

/// Builds the binaries of a release, unless an earlier run has done that.
pub(crate) fn programs(release: &Release) -> Result<Programs, Failure> {
    let copy = releases::directory(release.commit, "sources")?;
    let directory = copy.join("target/debug");
    let programs = Programs::in_directory(&directory);

    let mut binaries = vec!["kv-server", "kv-cli"];
    binaries.extend(release.has_typed_node().then_some(TYPED_NODE));
    let added = copy.join("crates/raft-node/src/bin");
    let typed_node = added.join(TYPED_NODE).with_extension("rs");

    let is_outdated = fs::read_to_string(&typed_node).is_ok_and(|it| it != TYPED_NODE_SOURCE);
    if !is_outdated && binaries.iter().all(|binary| directory.join(binary).exists()) {
        return Ok(programs);
    }

    releases::unpack(release.commit, "sources")?;
    if release.has_typed_node() {
        fs::create_dir_all(&added)
            .and_then(|()| fs::write(&typed_node, TYPED_NODE_SOURCE))
            .context(|| format!("cannot write {}", typed_node.display()))?;
    }

    releases::build(&copy, &binaries)?;
    Ok(programs)
}

/// Checks that the programs of `release` compile with the current libraries. They may use items
/// that have been deprecated since.
pub(crate) fn check_programs(release: &Release) -> Result<(), Failure> {
    let copy = releases::unpack(release.commit, "programs")?;
    if release.programs.contains(&USERS) {
        let users = source_path("xtask/released").join(release.commit);
        succeed(Command::new("cp").arg("-R").arg(users).arg(copy.join("crates").join(USERS)))?;
    }

    write_manifest(&copy, &with_current_libraries(release, &read_manifest(&copy)?))?;
    // The versions that are already downloaded.
    fs::copy(source_path("Cargo.lock"), copy.join("Cargo.lock"))
        .context(|| "cannot copy Cargo.lock".into())?;

    let mut check = workspace::cargo(&["check"]);
    check.args(release.targets).env("CARGO_INCREMENTAL", "0");
    check.args(release.programs.iter().flat_map(|program| ["--package", program]));
    workspace::share_dependencies(&mut check, &workspace::target_directory()?, &copy, "")?;
    succeed(&mut check)
}

/// Returns the manifest of a workspace that has only the programs, and takes the libraries from
/// this workspace.
fn with_current_libraries(release: &Release, manifest: &str) -> String {
    let members: Vec<_> = release.programs.iter().map(|it| format!("crates/{it}")).collect();
    let mut lines = vec![format!("[workspace]\nresolver = \"3\"\nmembers = {members:?}\n")];

    for line in manifest.lines().skip_while(|line| *line != "[workspace.package]") {
        let key = line.split(' ').next().unwrap_or_default();
        let is_library = release.libraries.contains(&key);

        // The versions of internal crates follow the product's, and promise nothing.
        let is_internal = line.contains("{ path = ") && (!is_library || key == "kv-store");
        let line = match line.split_once(", version = ") {
            Some((start, _)) if is_internal => format!("{start} }}"),
            _ => line.to_owned(),
        };

        lines.push(match key {
            // A lock file cannot have a released and a current crate of one name and version.
            "version" => "version = \"0.0.0\"".into(),
            "[workspace.lints.rust]" => line + "\ndeprecated = \"allow\"",
            _ if is_library => line.replace("crates/", &source_path("crates/").to_string_lossy()),
            _ => line,
        });
    }
    lines.join("\n")
}
