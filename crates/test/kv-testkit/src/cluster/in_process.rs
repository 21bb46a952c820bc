//! A node that runs as threads of the test.

use std::ffi::OsString;
use std::process::Command;
use std::thread::{self, JoinHandle};
use std::{io, iter};

use env_logger::Env;
use kv_server::{Options, Server, Settings, Stopper};

/// Dropping it shuts the node down gracefully.
#[derive(Debug)]
pub(super) struct InProcess {
    stopper: Stopper,
    waiter: Option<JoinHandle<io::Result<()>>>,
}

impl InProcess {
    /// Starts a node with the arguments and the environment variables of `command`.
    pub(super) fn start(command: &Command) -> Self {
        // The test harness captures the output of all threads that a test starts, and prints it
        // if the test fails. Only the first call installs the logger.
        let filter = Env::default().default_filter_or("info");
        let _ = env_logger::Builder::from_env(filter).is_test(true).try_init();

        let arguments = iter::once(command.get_program()).chain(command.get_args());
        let variables =
            command.get_envs().filter_map(|(name, value)| Some((name.into(), value?.into())));
        let (options, _) = Options::load(arguments.map(OsString::from), variables).unwrap();
        let settings = Settings::try_from(options.node).unwrap();

        let server = Server::start(&settings).unwrap();
        Self { stopper: server.stopper(), waiter: Some(thread::spawn(|| server.wait())) }
    }

    pub(super) fn begin_shutdown(&self) {
        // A drain would wait for the test's own connections, which stay open meanwhile.
        self.stopper.stop_without_drain();
    }
}

impl Drop for InProcess {
    fn drop(&mut self) {
        self.begin_shutdown();

        let outcome = self.waiter.take().map(JoinHandle::join);
        let is_graceful = matches!(outcome, Some(Ok(Ok(()))));
        assert!(is_graceful || thread::panicking(), "the node has failed: {outcome:?}");
    }
}
