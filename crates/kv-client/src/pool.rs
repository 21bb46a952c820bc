//! [`Pool`]: lends a [`Client`] to each call of a `Kv`. All of them share their connections.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::client::Client;
use crate::config::Options;

#[derive(Debug)]
pub(crate) struct Pool(Mutex<Clients>);

#[derive(Debug)]
struct Clients {
    idle: Vec<Client>,
    /// Never connected. It keeps what the last used client learned, so that only one call has to
    /// look for a new leader.
    template: Client,
}

impl Pool {
    pub(crate) fn new(client: Client) -> Self {
        Self(Mutex::new(Clients { idle: Vec::new(), template: client.sharing(Arc::default()) }))
    }

    pub(crate) fn with<T>(&self, options: Options, call: impl FnOnce(&mut Client) -> T) -> T {
        let mut clients = self.lock();
        let mut client = clients.idle.pop().unwrap_or_else(|| clients.template.sibling());
        client.follow(&clients.template);
        drop(clients);
        client.set_options(options);
        // An earlier write of this client belongs to another caller.
        client.in_doubt = None;
        let result = call(&mut client);
        let mut clients = self.lock();
        clients.template.follow(&client);
        clients.idle.push(client);
        result
    }

    fn lock(&self) -> MutexGuard<'_, Clients> {
        // No code panics while it holds the lock.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
