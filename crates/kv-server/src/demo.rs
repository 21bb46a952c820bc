//! `kv-server demo`: three nodes with some keys, and a prompt. Everything is gone at its end.
//!
//! The nodes are threads of this process, so none of them can outlive it.

use std::env;
use std::error::Error;
use std::fs;
use std::io::{self, ErrorKind};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode};
use std::thread;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use kv_client::{Client, Options as ClientOptions};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::config::{DemoOptions, Options, Settings};
use crate::output::console;
use crate::server::Server;

const NODES: usize = 3;

/// How long the first election may take with the slowest timing.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The keys that are there at the beginning.
const SAMPLE: [(&str, &str); 5] = [
    ("greeting", "hello"),
    ("services/mail", "10.0.0.7:25"),
    ("services/web/1", "10.0.0.8:443"),
    ("services/web/2", "10.0.0.9:443"),
    ("settings/colour", "blue"),
];

/// The folder of the demo, which is removed when this is dropped.
struct Folder(PathBuf);

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            console::print_error(&format_args!("cannot remove {}: {error}", self.0.display()));
        }
    }
}

/// Runs the demo until its prompt ends. Returns the exit code of `kv-cli`.
///
/// # Errors
///
/// If the nodes do not start.
pub fn run(options: &DemoOptions) -> Result<ExitCode, Box<dyn Error>> {
    // Ctrl-C belongs to the prompt. Other signals end it, and with it the demo.
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let folder = Folder(env::temp_dir().join(format!("kv-demo-{}", std::process::id())));
    let servers = start(options, &folder)?;
    let endpoints = servers.iter().map(|it| it.client_address().to_string());
    let endpoints = endpoints.collect::<Vec<_>>().join(",");
    let mut client = Client::new(endpoints.split(','), ClientOptions { timeout: TIMEOUT })?;
    for (key, value) in SAMPLE {
        client.put(key.as_bytes(), value.as_bytes())?;
    }
    console::print(&format_args!(
        "Quorate demo: three nodes are listening at {endpoints}\n\
         Try: list --values, status, trace put greeting hi, transfer-leader"
    ));
    let code = match prompt(&endpoints) {
        Ok(mut child) => {
            let (handle, pid) = (signals.handle(), Pid::from_child(&child));
            let watcher = thread::spawn(move || {
                if signals.forever().any(|signal| signal != SIGINT) {
                    // It has ended by itself otherwise.
                    let _ = kill_process(pid, Signal::TERM);
                }
            });
            let status = child.wait()?;
            handle.close();
            // It only waits for signals.
            let _ = watcher.join();
            status
                .code()
                .and_then(|code| u8::try_from(code).ok())
                .map_or(ExitCode::FAILURE, ExitCode::from)
        }
        Err(error) if error.kind() == ErrorKind::NotFound => {
            console::print(&format_args!(
                "no prompt is available because kv-cli was not found next to kv-server or in PATH; \
                 press Ctrl-C to stop the demo"
            ));
            signals.forever().next();
            ExitCode::SUCCESS
        }
        Err(error) => return Err(error.into()),
    };
    // The nodes would warn that they lose each other.
    log::set_max_level(log::LevelFilter::Error);
    for server in &servers {
        server.stopper().stop();
    }
    for server in servers {
        server.wait()?;
    }
    Ok(code)
}

/// Starts the nodes on free ports.
fn start(options: &DemoOptions, folder: &Folder) -> Result<Vec<Server>, Box<dyn Error>> {
    // All are open at the same time, so that they differ.
    let listeners = (0..2 * NODES).map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<io::Result<Vec<_>>>()?;
    let addresses = listeners.iter().map(|it| it.local_addr().map(|it| it.to_string()));
    let addresses = addresses.collect::<io::Result<Vec<_>>>()?;
    drop(listeners);
    let (raft, clients) = addresses.split_at(NODES);
    let timing = options.timing_mode.to_possible_value();
    let timing = timing.map(|it| it.get_name().to_owned()).unwrap_or_default();
    let start = |at: usize| {
        let id = (at + 1).to_string();
        let data = folder.0.join(&id).display().to_string();
        let cluster = raft.join(",");
        let flags = [
            ["--node-id", &id],
            ["--cluster", &cluster],
            ["--client-bind", &clients[at]],
            ["--data-dir", &data],
            ["--timing-mode", &timing],
            // There is little data, and it need not survive a full disk.
            ["--log-segment-size", "1MiB"],
            ["--log-reserve", "0"],
        ];
        let words = ["kv-server"].into_iter().chain(flags.into_iter().flatten());
        let settings = Settings::try_from(Options::try_parse_from(words)?.node)?;
        Ok(Server::start(&settings)?)
    };
    (0..NODES).map(start).collect()
}

/// Starts `kv-cli`, which is beside this program or in the path.
fn prompt(endpoints: &str) -> io::Result<Child> {
    let beside = env::current_exe()?.with_file_name("kv-cli");
    let program = if beside.is_file() { beside } else { "kv-cli".into() };
    Command::new(program).args(["--endpoints", endpoints]).spawn()
}
