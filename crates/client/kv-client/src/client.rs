//! [`Client`]: a blocking client for one thread.

use kv_proto::{Rpc, RpcReply};

pub use crate::answer::Answer;
use crate::background::block_on;
use crate::config::Config;
pub use crate::config::Options;
use crate::connection::Connector;
use crate::endpoints::Endpoints;
use crate::error::Error;
use crate::resolve::{Resolution, Unanswered};
use crate::session::Session;
use crate::shared::SharedCluster;

/// A single-threaded client. It connects lazily, stays on the node that last responded, and fails
/// over to another when that node fails.
#[derive(Debug)]
pub struct Client {
    pub(crate) session: Session,
}

impl Client {
    /// Creates a client from the nodes' client addresses (`HOST:PORT`), without connecting. One
    /// address is enough: the client discovers the others.
    ///
    /// # Errors
    ///
    /// Returns [`Error::BadEndpoint`] or [`Error::NoEndpoints`] for an invalid or empty list.
    pub fn new(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        options: Options,
    ) -> Result<Self, Error> {
        Self::with_config(endpoints, options.into())
    }

    /// Like [`new`](Self::new), with a full configuration.
    ///
    /// # Errors
    ///
    /// See [`new`](Self::new).
    pub fn with_config(
        endpoints: impl IntoIterator<Item = impl Into<String>>,
        config: Config,
    ) -> Result<Self, Error> {
        let options = Options { timeout: config.timeout };
        Ok(Self { session: Session::exclusive(SharedCluster::new(endpoints, config)?, options) })
    }

    /// Returns the known addresses of the nodes.
    pub fn endpoints(&self) -> &Endpoints {
        &self.session.endpoints
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.session.shared.connector
    }

    /// Returns the configuration, for another client of the same cluster.
    pub fn config(&self) -> Config {
        self.connector().config.with_timeout(self.options().timeout)
    }

    /// Returns the ID that tells this client's cluster from all others, once a node has named it.
    pub fn timeline(&self) -> Option<u64> {
        self.connector().pin.timeline()
    }

    /// Returns the options.
    pub fn options(&self) -> &Options {
        &self.session.options
    }

    /// Runs `calls` with the value size limit of etcd's API, where a value may fill its request.
    /// This is for copying values that an etcd client has written.
    pub fn with_long_values<T>(&mut self, calls: impl FnOnce(&mut Self) -> T) -> T {
        let before = std::mem::replace(&mut self.session.has_long_values, true);
        let result = calls(self);
        self.session.has_long_values = before;
        result
    }

    /// Returns the latest write, if its outcome is unknown. Call this before the next write, which
    /// would let the cluster forget that outcome.
    pub fn take_unanswered(&mut self) -> Option<Unanswered> {
        self.session.take_unanswered()
    }

    /// Returns the outcome of a write. If it has not been applied yet, it never will be.
    ///
    /// # Errors
    ///
    /// Fails if the cluster does not respond, or is not the one that the write was sent to. The
    /// error says nothing about the write, so call this again.
    pub fn resolve(&mut self, write: &Unanswered) -> Result<Resolution, Error> {
        block_on(self.session.resolve(write))
    }

    /// Executes an operation that has no write ID.
    pub(crate) fn call<T>(
        &mut self,
        call: &Rpc<'_>,
        unpack: fn(RpcReply) -> Option<T>,
    ) -> Result<Answer<T>, Error> {
        block_on(self.session.call(call, unpack))
    }
}
