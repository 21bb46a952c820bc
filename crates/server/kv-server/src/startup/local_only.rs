//! [`LocalOnly`]: a new client port that admits anyone waits for the cluster's users.
//!
//! TLS without client certificates protects nothing until authentication is enabled, and that needs
//! a running cluster. So a node that has begun on an empty directory serves only its own machine
//! until then. A marker file remembers that the port has never served another machine. It is
//! removed for good, so that neither an upgrade nor `auth disable` closes a port that applications
//! use.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_data_dir::names::LOCAL_ONLY;
use kv_port::ClientPortTls;
use kv_store::Auth;
use log::debug;
use raft_storage::Tree;

use crate::config::Settings;

#[derive(Clone, Debug)]
pub(crate) struct LocalOnly {
    dir: Tree,
    /// The handshake threads clear this as soon as they see that authentication is enabled.
    is_in_force: Arc<AtomicBool>,
}

impl LocalOnly {
    /// Marks the directory of a node that is about to create its log. Its flags may expose the port
    /// only at a later start.
    pub(super) fn mark(settings: &Settings) -> io::Result<()> {
        if settings.is_insecure || settings.has_etcd_layout() || settings.is_secure() {
            return Ok(());
        }

        let dir = Tree::new(&settings.data_dir);
        dir.create_directory().map_err(io::Error::other)?;
        Ok(dir.replace(LOCAL_ONLY, "")?)
    }

    pub(crate) fn load(settings: &Settings, auth: &Auth) -> Self {
        let dir = Tree::new(&settings.data_dir);
        let has_consent = settings.is_insecure || settings.has_etcd_layout();
        let is_in_force = Arc::new(AtomicBool::new(dir.has(LOCAL_ONLY) && !has_consent));

        let local_only = Self { dir, is_in_force };
        local_only.follow(auth);
        local_only
    }

    /// Restricts a port on which nothing but a login would keep other machines out.
    pub(crate) fn guard(&self, tls: &mut ClientPortTls) {
        let relies_on_login = !tls.server.requires_certificates() && !tls.accepts_plaintext;
        if relies_on_login && self.is_in_force.load(Ordering::Relaxed) {
            tls.local_only = Some(Arc::clone(&self.is_in_force));
        }
    }

    /// Opens the port for good once authentication is enabled.
    pub(crate) fn follow(&self, auth: &Auth) {
        if auth.is_enabled() {
            self.is_in_force.store(false, Ordering::Relaxed);
        }
        if self.is_in_force.load(Ordering::Relaxed) || !self.dir.has(LOCAL_ONLY) {
            return;
        }

        // The next call tries again.
        if let Err(why) = self.dir.remove_file(LOCAL_ONLY).and_then(|()| self.dir.sync()) {
            debug!("cannot record yet that the client port is open: {}", io::Error::from(why));
        }
    }
}
