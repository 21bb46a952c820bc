//! The system's clocks and random numbers, which `kv-node` gets passed in.

use std::io;
use std::time::SystemTime;

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use kv_node::clock::Clock;
use kv_proto::auth::Secret;
use raft_core::Time;

/// The replica's monotonic clock, together with the system's wall clock.
#[derive(Debug)]
pub struct SystemClock(pub raft_driver::Clock);

impl Clock for SystemClock {
    fn now(&self) -> Time {
        self.0.now()
    }

    fn unix_millis(&self) -> u64 {
        unix_millis()
    }
}

pub(crate) fn unix_millis() -> u64 {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    since.as_millis().try_into().unwrap_or(u64::MAX)
}

pub(crate) fn random_key() -> io::Result<Secret> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).map_err(io::Error::other)?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes).into())
}
