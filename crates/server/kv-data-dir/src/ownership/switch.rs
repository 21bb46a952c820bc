//! [`Switched`]: changes the effective user of one thread.
//!
//! Linux keeps credentials for each thread, and a new thread inherits those of its creator. The
//! real user stays root, so the thread can switch back, and the owner cannot signal or trace it.

use std::io;
use std::path::Path;

use rustix::process::{Gid, Uid, getegid, geteuid, getgroups};

use super::Owner;

/// The credentials to which the thread returns when this is dropped.
#[derive(Debug)]
#[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux switches"))]
pub struct Switched {
    user: Uid,
    group: Gid,
    groups: Vec<Gid>,
}

impl Switched {
    /// Switches to `owner`, with access to `to_read`. After an error, the thread is unchanged.
    pub(super) fn to(owner: Owner, to_read: &[&Path]) -> io::Result<Self> {
        let caller = Self { user: geteuid(), group: getegid(), groups: getgroups()? };
        assume(owner, to_read)?;
        Ok(caller)
    }
}

#[cfg(target_os = "linux")]
fn assume(owner: Owner, to_read: &[&Path]) -> io::Result<()> {
    use rustix::thread::{self, CapabilitySet};

    // The user changes last, because that clears the thread's effective capabilities.
    thread::set_thread_groups(&[])?;
    thread::set_thread_res_gid(None, Gid::from_raw(owner.group), None)?;
    thread::set_thread_res_uid(None, Uid::from_raw(owner.user), None)?;

    // On the host, a container's volume is below a directory that only root may enter, and a start
    // as root leaves records that only root may read. This capability allows both, but no write.
    if to_read.iter().any(|path| path.canonicalize().and_then(std::fs::File::open).is_err()) {
        let mut capabilities = thread::capabilities(None)?;
        capabilities.effective = CapabilitySet::DAC_READ_SEARCH;
        thread::set_capabilities(None, capabilities)?;
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn assume(_: Owner, _: &[&Path]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(target_os = "linux")]
impl Drop for Switched {
    fn drop(&mut self) {
        use rustix::thread;

        // A call fails only where its counterpart in `assume` has failed, and changed nothing.
        let _ = thread::set_thread_res_uid(None, self.user, None);
        let _ = thread::set_thread_res_gid(None, self.group, None);
        let _ = thread::set_thread_groups(&self.groups);
    }
}
