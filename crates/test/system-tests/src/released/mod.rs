//! The latest release, from the history of the repository. Its nodes must work in one cluster with
//! current ones, and the programs in its documentation must still compile (`library_users`).
//!
//! Earlier releases are never built. What they have stored is tested with samples: see
//! `tests/released/README.md`.

pub(crate) mod library_users;

use std::fs;

use xtask::failure::{Context, Failure};
use xtask::releases::{self, LATEST};
use xtask::workspace::Programs;

/// A test program for `raft-node`, which is also built beside the release's own binaries.
pub(crate) const TYPED_NODE: &str = "typed-node";
const TYPED_NODE_SOURCE: &str =
    include_str!("../../../../raft/raft-node/tests/released/typed-node.rs");

/// Builds the binaries of the release, unless an earlier run has done that.
pub(crate) fn programs() -> Result<Programs, Failure> {
    let copy = releases::directory(LATEST, "sources")?;
    let directory = copy.join("target/debug");
    let programs = Programs::in_directory(&directory);

    let binaries = ["kv-server", "kv-cli", "kv-backup", TYPED_NODE];
    let added = copy.join("crates/raft-node/src/bin");
    let typed_node = added.join(TYPED_NODE).with_extension("rs");

    let is_outdated = fs::read_to_string(&typed_node).is_ok_and(|it| it != TYPED_NODE_SOURCE);
    if !is_outdated && binaries.iter().all(|binary| directory.join(binary).exists()) {
        return Ok(programs);
    }

    releases::unpack(LATEST, "sources")?;
    fs::create_dir_all(&added)
        .and_then(|()| fs::write(&typed_node, TYPED_NODE_SOURCE))
        .context(|| format!("cannot write {}", typed_node.display()))?;

    releases::build(&copy, &binaries)?;
    Ok(programs)
}
