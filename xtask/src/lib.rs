//! The project's own commands, and the machinery that runs real clusters for tests.
//! An internal crate.
//!
//! ```text
//! cargo xtask check     checks an edit quickly: format, lints, and the tests without processes
//! cargo xtask ci        checks everything that must hold before a merge
//! cargo xtask tidy      checks what no compiler does: dependencies between crates, purity, links
//! cargo xtask demo      builds the programs, and runs `kv-server demo`
//! cargo xtask cluster   runs a cluster of real processes on this machine
//! cargo xtask torture   kills nodes of such a cluster during writes: no acknowledged write is lost
//! cargo xtask upgrade   upgrades a cluster of the released version node by node during writes
//! cargo xtask secure    moves such a cluster to TLS and users, and rotates its authority
//! cargo xtask soak      runs a secure cluster for hours, under Kubernetes' traffic and faults
//! cargo xtask sim       simulates whole clusters with all kinds of faults, one per seed
//! cargo xtask model     checks every state that a small cluster can reach
//! cargo xtask etcd      runs etcd's own clients and tools against real nodes
//! cargo xtask dist      builds an archive, a Debian package and a container image
//! cargo xtask deploy    installs them, and disrupts the pods of the Compose file and the chart
//! cargo xtask bench     measures performance, next to other systems
//! ```
//!
//! Reading order: [`members`] chooses the addresses of a cluster and [`process`] runs a node.
//! [`cluster`] and [`torture`] are built on them. [`sim`] runs `raft-sim`, [`model`] runs
//! `raft-model`, and [`mod@bench`] runs `xtask/peers`. [`tidy`] checks sources, [`install`] follows
//! the instructions of the READMEs, and [`ci`] runs everything. [`failure`] and [`workspace`] are
//! helpers.
//!
//! What this crate does not do: it contains no part of the product, starts nothing on other
//! machines, and installs nothing outside of the target folder.

pub mod bench;
pub mod ci;
mod cli;
pub mod cluster;
mod console;
pub mod demo;
pub mod deploy;
pub mod dist;
pub mod etcd;
pub mod failure;
pub mod install;
pub mod kubeadm;
pub mod members;
pub mod model;
pub mod mutations;
pub mod process;
pub mod released;
pub mod sim;
pub mod soak;
pub mod tidy;
pub mod torture;
pub mod workspace;
