//! The measured systems. Each one can start a cluster, measure it, and stop it.

mod cpu;
mod etcd_api;
mod figures;
mod monitor;
mod native;
mod saves;
mod stalls;
mod timeline;

use std::path::Path;

pub(super) use etcd_api::EtcdApi;
pub(super) use figures::Figures;
pub(super) use native::{Native, Protection};
use xtask::failure::Failure;

use crate::cluster::shape::Shape;

/// A server together with the load generator that measures it.
pub(super) trait System {
    fn name(&self) -> &'static str;

    /// Returns the version of the program, if it is not ours.
    fn version(&self) -> Result<Option<String>, Failure> {
        Ok(None)
    }

    /// Returns whether the system supports this workload.
    fn supports(&self, shape: &Shape) -> bool;

    /// Starts new nodes in `directory`, runs the workload, and stops them.
    fn run(&self, shape: &Shape, seconds: u64, directory: &Path) -> Result<Figures, Failure>;
}
