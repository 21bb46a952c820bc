//! A guide to building a replicated service. Every program in it runs as a test.
//!
//! 1. [Your first node](first_node): commands, reads, retries and failures.
//! 2. [A state in a database](database): data that is larger than memory, or exists already.
//! 3. [Members](members): start a cluster, and replace or repair its machines.
//! 4. [Saves and backups](backups): large states, restores, and the loss of a majority.
//! 5. [Upgrades](upgrades): change commands and states while the cluster runs.
//! 6. [Testing](testing): find a divergence before your users do.

#[allow(unused_imports, reason = "the chapters link to these items")]
use crate::*;

#[doc = include_str!("first-node.md")]
pub mod first_node {}

#[doc = include_str!("database.md")]
pub mod database {}

#[doc = include_str!("members.md")]
pub mod members {}

#[doc = include_str!("backups.md")]
pub mod backups {}

#[doc = include_str!("upgrades.md")]
pub mod upgrades {}

#[doc = include_str!("testing.md")]
pub mod testing {}
