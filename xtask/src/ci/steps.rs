//! The steps of `cargo xtask ci`.
//!
//! Steps share their builds with `cargo test`. For that, they select a test or an example, and
//! either `--workspace` or the package `shared-features`. Otherwise, cargo selects other features
//! for the dependencies and compiles them again.

use self::CiStage::{Analysis, Clusters, Compiler, Release, System, Tests};

/// When a job runs, and what runs concurrently with it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CiStage {
    /// First, and one at a time.
    Tests,
    /// One at a time, because cargo locks the build directory.
    Compiler,
    /// Concurrently with the compilers: needs a processor, but not that lock.
    Analysis,
    /// After the compilers, which would starve the nodes. They mostly wait, so two run at a time.
    Clusters,
    /// Alone. Beside so many processes, the tests in a browser take several times as long.
    System,
    /// Only with `--release`, after the others and one at a time.
    Release,
}

/// The stage, name and command line of a job.
///
/// The first word of the name is the step that the job belongs to. The command line consists of
/// environment variables, then `cargo` or a binary of the workspace, and then the arguments.
pub(super) type Row = (CiStage, &'static str, &'static str);

/// All jobs. Those of one stage start in this order.
pub(super) const JOBS: &[Row] = &[
    (Tests, "tests", "cargo test --locked --no-fail-fast"),
    (
        Tests,
        "slow-crates",
        "cargo test --locked --no-fail-fast -p kv-backup -p raft-model -p raft-node-sim \
         -p raft-sim -p shared-features",
    ),
    (
        Compiler,
        "clippy",
        "cargo clippy --locked --workspace --all-targets -F raft-fuzz/targets -- -Dwarnings",
    ),
    // `--all-targets` omits a target with `test = false`.
    (Compiler, "clippy (system tests)", "cargo clippy --workspace --test system -- -Dwarnings"),
    (
        Compiler,
        "docs",
        "RUSTDOCFLAGS=-Dwarnings cargo doc --workspace --no-deps --lib --example election \
         --bin kv-cli --bin kv-backup --bin hot-paths --bin system-tests --bin xtask-*",
    ),
    // All other builds enable the optional features of these libraries.
    (Compiler, "features", "cargo clippy -p raft-core -p kv-client -- -Dwarnings"),
    (Compiler, "programs", "system-tests programs"),
    (Compiler, "tools (launcher)", "cargo test --no-fail-fast -p xtask"),
    (
        Compiler,
        "tools",
        "cargo test --no-fail-fast --workspace --bin hot-paths --bin system-tests --bin xtask-*",
    ),
    (
        Compiler,
        "system-tests (build)",
        "cargo build --profile test --workspace --bin kv-backup --test system",
    ),
    (Compiler, "upgrade (build)", "system-tests build-release"),
    (Analysis, "format", "cargo fmt --check --all"),
    (Analysis, "tidy", "xtask-tidy tidy"),
    (Analysis, "console (lints)", "system-tests lint-console"),
    (Analysis, "go", "system-tests check-go"),
    (Analysis, "etcd-clients", "system-tests lint-etcd-clients"),
    (Analysis, "simulation", "raft-sim --seeds 1000"),
    (Analysis, "macos", "cargo xtask macos"),
    (Clusters, "console", "system-tests console"),
    (Clusters, "upgrade", "system-tests upgrade"),
    (Clusters, "torture", "system-tests torture-briefly"),
    (System, "system-tests", "cargo xtask system-tests"),
    (Release, "deny", "xtask-release deny bans licenses sources"),
    // Apart from the others, because it downloads a database and can fail without any change here.
    (Release, "advisories", "xtask-release deny advisories"),
    (Release, "macos-tests", "cargo xtask macos --all-targets"),
    (Release, "packages", "xtask-release packages"),
    (Release, "kubelet", "xtask-release deploy chart kubelet"),
    (Release, "systemd", "xtask-release systemd"),
    (Release, "vm", "xtask-release vm"),
    (Release, "architectures", "xtask-release deploy architectures"),
    (Release, "assets", "xtask-release dist --target amd64,arm64 --for-release"),
    (Release, "instructions", "xtask-bench bench instructions"),
    (Release, "full-size", "FULL_SIZE=1 cargo xtask system-tests --test-threads 2"),
    (Release, "cargo-package", "xtask-release package"),
    (Release, "install", "xtask-release install"),
    (Release, "mutations", "xtask-sim mutations"),
    (Release, "fresh-seeds", "xtask-sim fresh-seeds"),
];
