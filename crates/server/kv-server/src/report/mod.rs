//! What a node reports about itself: for `/metrics`, the probes, `kv-cli` and the console.

mod recent;
mod reporter;
mod sampler;
mod thread;

pub(crate) use self::recent::Recent;
pub(crate) use self::reporter::{Reporter, complete};
pub(crate) use self::sampler::Sampler;
pub(crate) use self::thread::ReportThread;
