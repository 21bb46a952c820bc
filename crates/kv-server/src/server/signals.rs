//! Signals: Ctrl-C and SIGTERM stop the node, SIGHUP lets it read its configuration again.
//!
//! SIGHUP has two meanings. A service manager sends it to ask for the configuration. The system
//! sends it when the terminal is closed, and then the node stops, unless `nohup` has started it.

use std::env;
use std::fs::File;
use std::io;
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crossbeam_channel::{Receiver, bounded};
use flags::{Configuration, ConfigurationError};
use kv_gateway::DRAIN_TIMEOUT;
use log::warn;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::{Handle, Signals};

use crate::clients::FIRST_BYTES_TIMEOUT;
use crate::config::Options;
use crate::maintenance::ReloadedFlags;
use crate::output::logging;
use crate::output::stdio::{self, print_error, print_note};
use crate::server::{Server, Stopper};

/// The longest time that a node takes to stop after its drain. Without it, a disk that hangs would
/// block the stop for ever.
const STOP_LIMIT: Duration = Duration::from_millis(2_800);

/// The exit code of a node that ends before its requests have answers.
const FAILURE: i32 = 1;

/// The options that can change while the node runs, besides the settings of the cluster.
const CHANGEABLE: [&str; 1] = ["verbose"];

#[derive(Debug)]
pub struct SignalThread {
    handle: Handle,
    thread: JoinHandle<()>,
    node: Arc<OnceLock<(Stopper, ReloadedFlags)>>,
}

impl SignalThread {
    /// Starts the thread. `configuration` is the one with which the node starts.
    pub fn start(configuration: Configuration) -> io::Result<Self> {
        // Both are asked before the first signal is caught, which would change the answers.
        let stops_without_terminal = has_terminal() && !platform::ignores_hangup();
        let signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
        let (handle, node) = (signals.handle(), Arc::new(OnceLock::new()));
        let watcher = Watcher {
            configuration,
            stops_without_terminal,
            node: Arc::clone(&node),
            is_stopping: false,
        };
        let thread = thread::Builder::new().name("signals".into());
        let thread = thread.spawn(move || watcher.run(signals))?;
        Ok(Self { handle, thread, node })
    }

    /// Lets signals reach the node. Until then, those that stop it end the process at once.
    pub fn control(&self, server: &Server) {
        // Only the first one counts, and there is only one.
        let _ = self.node.set((server.stopper(), server.reloaded_flags()));
    }

    /// Ends the thread, after the node has stopped.
    pub fn finish(self) {
        self.handle.close();
        if self.thread.join().is_err() {
            log::error!("the signal handler thread panicked");
        }
    }
}

struct Watcher {
    configuration: Configuration,
    stops_without_terminal: bool,
    node: Arc<OnceLock<(Stopper, ReloadedFlags)>>,
    is_stopping: bool,
}

impl Watcher {
    fn run(mut self, mut signals: Signals) {
        for signal in signals.forever() {
            match signal {
                SIGHUP if self.stops_without_terminal && !has_terminal() => {
                    self.stop("SIGHUP", "");
                }
                SIGHUP => self.reload(),
                SIGINT => self.stop("Ctrl-C", "; press it again to exit immediately"),
                // SIGTERM usually comes from a service manager, which needs no advice.
                _ => self.stop("SIGTERM", ""),
            }
        }
    }

    /// Stops the node on the first signal. A second signal, or one that arrives before the node has
    /// started, ends the process at once; acknowledged writes are durable by then.
    fn stop(&mut self, name: &str, advice: &str) {
        match self.node.get() {
            Some((stopper, _)) if !self.is_stopping => {
                let (draining, drained) = bounded(0);
                limit_stop(drained);
                print_note(&format_args!(
                    "{name}: shutting down after in-flight requests complete{advice}"
                ));
                stopper.stop_and_report(move || drop(draining));
            }
            Some(_) => {
                let why = format_args!(
                    "{name} again: exiting immediately; in-flight requests get no response, but \
                     acknowledged writes are not lost"
                );
                stdio::exit(FAILURE, &why);
            }
            None => {
                let why = format_args!("{name}: exiting during startup, before serving any client");
                stdio::exit(0, &why);
            }
        }
        self.is_stopping = true;
    }

    /// Reads the configuration again. What cannot change while the node runs is named.
    fn reload(&mut self) {
        let (options, later) = match Options::load(env::args_os(), env::vars_os()) {
            Ok(found) => found,
            Err(error) => {
                let why = match error {
                    ConfigurationError::Flags(error) => error.to_string(),
                    ConfigurationError::Elsewhere(why) => why,
                };
                return print_error(&format_args!("SIGHUP: configuration not reloaded: {why}"));
            }
        };
        logging::set_verbose(options.node.verbose);
        let flags = options.node.cluster_settings();
        let is_sent = self.node.get().is_some_and(|(_, node)| node.send(flags.clone()).is_ok());
        let (mut now, mut proposed, mut at_start) = (Vec::new(), Vec::new(), Vec::new());
        for name in self.configuration.changes(&later) {
            if CHANGEABLE.contains(&name.as_str()) {
                now.push(name);
            } else if is_sent && name.parse().is_ok_and(|setting| flags.get(setting).is_some()) {
                proposed.push(name);
            } else {
                at_start.push(name);
            }
        }
        let effects = [
            ("now in effect", now),
            ("proposed to the cluster", proposed),
            ("restart required", at_start),
        ];
        let effects = effects.iter().filter(|(_, names)| !names.is_empty());
        let said: Vec<_> =
            effects.map(|(what, names)| format!("{what}: {}", names.join(", "))).collect();
        let said = if said.is_empty() { "no changes".to_owned() } else { said.join("; ") };
        print_note(&format_args!("SIGHUP: configuration reloaded: {said}"));
        self.configuration = later;
    }
}

fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Ends the process when an orderly stop takes too long. As after a crash, acknowledged writes are
/// durable. `drained` is disconnected when the drain is over.
fn limit_stop(drained: Receiver<()>) {
    let limit = move || {
        let _ = drained.recv_timeout(FIRST_BYTES_TIMEOUT + DRAIN_TIMEOUT);
        thread::sleep(STOP_LIMIT);
        print_error(&format_args!(
            "graceful shutdown timed out after {STOP_LIMIT:?}: in-flight requests get no response, \
             but acknowledged writes are not lost"
        ));
        // Gives the stdio thread time to write the line.
        thread::sleep(Duration::from_millis(50));
        std::process::exit(0);
    };
    if let Err(error) = thread::Builder::new().name("stop-limit".into()).spawn(limit) {
        warn!("cannot start the shutdown timer thread, so shutdown has no timeout: {error}");
    }
}
