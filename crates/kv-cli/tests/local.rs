//! A real server for tests.

use std::net::TcpListener;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use clap::Parser;
use kv_client::{Client, Options as ClientOptions};
use kv_proto::{Range, Transaction};
use kv_server::{Options, Server, Settings, Stopper};
use tempfile::TempDir;

/// A cluster of one node in this process. It stops when it is dropped.
pub(crate) struct Local {
    pub(crate) address: String,
    stopper: Stopper,
    thread: Option<JoinHandle<()>>,
    settings: Settings,
    _folder: TempDir,
}

impl Local {
    pub(crate) fn start() -> Self {
        let folder = TempDir::new().expect("a directory");
        let data = folder.path().to_str().expect("a plain path");
        let start = || {
            let [bind, client_bind] = free_addresses();
            let flags =
                ["kv-server", "--bind", &bind, "--client-bind", &client_bind, "--data-dir", data];
            let options = Options::try_parse_from(flags).expect("good flags");
            let settings = Settings::try_from(options.node).expect("good flags");
            Server::start(&settings).ok().map(|server| (server, settings))
        };
        // Another program may have taken a port meanwhile.
        let (server, settings) = start().or_else(start).expect("it starts");
        let (address, stopper) = (server.client_address().to_string(), server.stopper());
        let thread = thread::spawn(move || server.wait().expect("it stops in order"));
        // A new cluster takes transactions and leases once all of its nodes know them.
        let client = Client::new([address.as_str()], ClientOptions::default());
        let mut client = client.expect("a good address");
        let read = Transaction::new([], [Range::key(*b"k").into()]);
        while client.transaction(&read).is_err() {
            thread::sleep(Duration::from_millis(5));
        }
        Self { address, stopper, thread: Some(thread), settings, _folder: folder }
    }

    pub(crate) fn stop(&mut self) {
        self.stopper.stop();
        let stopped = self.thread.take().map(JoinHandle::join);
        assert!(thread::panicking() || stopped.is_none_or(|stopped| stopped.is_ok()));
    }

    /// Starts the node again, with its data and its addresses.
    pub(crate) fn resume(&mut self) {
        let mut server = None;
        // Another test may be using one of the ports for the moment.
        crate::live::wait_until("a restart", || {
            server = Server::start(&self.settings).ok();
            server.is_some()
        });
        let server = server.expect("it has started");
        self.stopper = server.stopper();
        self.thread = Some(thread::spawn(move || server.wait().expect("it stops in order")));
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        self.stop();
    }
}

fn free_addresses() -> [String; 2] {
    let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a free port"));
    listeners.map(|listener| listener.local_addr().expect("a bound socket").to_string())
}
