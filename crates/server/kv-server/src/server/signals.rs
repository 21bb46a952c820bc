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
use kv_port::FIRST_BYTES_TIMEOUT;
use log::warn;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::{Handle, Signals};

use crate::config::Options;
use crate::maintenance::ReloadedFlags;
use crate::output::logging;
use crate::output::stdio::{self, print_error, print_note};
use crate::server::{Server, Stopper};

/// The longest time that a node takes to stop after its drain. Without it, a disk that hangs would
/// block the stop for ever.
const STOP_LIMIT: Duration = Duration::from_millis(2_800);

/// The exit code of a node that exits with requests in flight.
const FAILURE: i32 = 1;

/// The options that can change while the node runs, besides the settings of the cluster.
const CHANGEABLE: [&str; 1] = ["verbose"];

/// The thread that handles signals. It starts before the node, whose start may take a long time.
#[derive(Debug)]
pub struct SignalThread {
    handle: Handle,
    thread: JoinHandle<()>,
    node: Arc<OnceLock<RunningNode>>,
}

/// The handles through which signals reach a node that has started.
#[derive(Debug)]
struct RunningNode {
    stopper: Stopper,
    reloaded_flags: ReloadedFlags,
}

impl SignalThread {
    /// Starts the thread. `configuration` is the one with which the node starts.
    pub fn start(configuration: Configuration) -> io::Result<Self> {
        // This check comes first, because installing a handler for SIGHUP changes its result.
        let stops_without_terminal = has_terminal() && !platform::ignores_hangup();
        let signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
        let handle = signals.handle();

        let node = Arc::new(OnceLock::new());
        let handler = SignalHandler {
            configuration,
            stops_without_terminal,
            node: Arc::clone(&node),
            is_stopping: false,
        };
        let thread =
            thread::Builder::new().name("signals".into()).spawn(move || handler.run(signals))?;

        Ok(Self { handle, thread, node })
    }

    /// Lets signals reach the node. Until then, a stop signal exits the process immediately.
    pub fn control(&self, server: &Server) {
        let node =
            RunningNode { stopper: server.stopper(), reloaded_flags: server.reloaded_flags() };
        // A process has only one server, so the cell is empty.
        let _ = self.node.set(node);
    }

    /// Stops the thread, after the node has stopped.
    pub fn finish(self) {
        self.handle.close();
        if self.thread.join().is_err() {
            log::error!("the signal handler thread panicked");
        }
    }
}

struct SignalHandler {
    /// The configuration that was loaded last.
    configuration: Configuration,
    stops_without_terminal: bool,
    node: Arc<OnceLock<RunningNode>>,
    is_stopping: bool,
}

impl SignalHandler {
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
    /// started, exits the process immediately; acknowledged writes are durable by then.
    fn stop(&mut self, name: &str, advice: &str) {
        match self.node.get() {
            Some(node) if !self.is_stopping => {
                let (draining, drained) = bounded(0);
                start_shutdown_timer(drained);
                print_note(&format_args!(
                    "{name}: shutting down after in-flight requests complete{advice}"
                ));
                node.stopper.stop_and_report(move || drop(draining));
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

    /// Reloads the configuration, and tells the operator when each change takes effect.
    fn reload(&mut self) {
        let (options, reloaded) = match Options::load(env::args_os(), env::vars_os()) {
            Ok(found) => found,
            Err(error) => {
                let why = match error {
                    ConfigurationError::Flags(error) => error.to_string(),
                    ConfigurationError::VariableOrFile(why) => why,
                };
                return print_error(&format_args!("SIGHUP: configuration not reloaded: {why}"));
            }
        };

        logging::set_verbose(options.node.verbose);
        let flags = options.node.setting_flags();
        let is_sent =
            self.node.get().is_some_and(|node| node.reloaded_flags.send(flags.clone()).is_ok());

        let is_setting = |name: &str| name.parse().is_ok_and(|it| flags.values.get(it).is_some());
        let mut changes = ChangedOptions::default();
        for name in self.configuration.changes(&reloaded) {
            if CHANGEABLE.contains(&name.as_str()) {
                changes.in_effect.push(name);
            } else if is_sent && is_setting(&name) {
                changes.proposed.push(name);
            } else {
                changes.after_restart.push(name);
            }
        }

        print_note(&format_args!("SIGHUP: configuration reloaded: {}", changes.summary()));
        self.configuration = reloaded;
    }
}

/// The names of the options that a reload has changed, by when they take effect.
#[derive(Default)]
struct ChangedOptions {
    in_effect: Vec<String>,
    proposed: Vec<String>,
    after_restart: Vec<String>,
}

impl ChangedOptions {
    fn summary(&self) -> String {
        let groups = [
            ("now in effect", &self.in_effect),
            ("proposed to the cluster", &self.proposed),
            ("restart required", &self.after_restart),
        ];
        let parts: Vec<_> = groups
            .iter()
            .filter(|(_, names)| !names.is_empty())
            .map(|(effect, names)| format!("{effect}: {}", names.join(", ")))
            .collect();

        if parts.is_empty() { "no changes".to_owned() } else { parts.join("; ") }
    }
}

fn has_terminal() -> bool {
    File::open("/dev/tty").is_ok()
}

/// Exits the process if the graceful shutdown takes too long. As after a crash, acknowledged writes
/// are durable. `drained` is disconnected when the drain is over.
fn start_shutdown_timer(drained: Receiver<()>) {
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
