//! `kv-server demo`: three nodes with some keys, and a prompt. Everything is gone at its end.
//!
//! Each node is a child process, because a node that is removed from the cluster exits. It also
//! exits when its standard input closes, so none of them can outlive the demo.

use std::env;
use std::error::Error;
use std::ffi::OsString;
use std::fs;
use std::io::{self, ErrorKind, Read};
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitCode, Stdio};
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

/// The processes of the nodes, which are killed when this is dropped.
struct Nodes(Vec<Child>);

impl Drop for Nodes {
    fn drop(&mut self) {
        // All are suspended first, or the last ones would warn that they have lost the others.
        for node in &self.0 {
            let _ = kill_process(Pid::from_child(node), Signal::STOP);
        }
        for node in &mut self.0 {
            let _ = node.kill().and_then(|()| node.wait());
        }
    }
}

/// Runs the demo until its prompt ends. Returns the exit code of `kv-cli`.
///
/// # Errors
///
/// If the nodes do not start.
pub fn run(options: &DemoOptions) -> Result<ExitCode, Box<dyn Error>> {
    if !options.node.is_empty() {
        return run_node(&options.node);
    }
    // Ctrl-C belongs to the prompt. Other signals end it, and with it the demo.
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;
    let folder = Folder(env::temp_dir().join(format!("kv-demo-{}", std::process::id())));
    let (_nodes, endpoints) = start(options, &folder)?;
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
    Ok(code)
}

/// Runs one node until standard input closes. An empty line tells the demo that it has started.
fn run_node(flags: &[OsString]) -> Result<ExitCode, Box<dyn Error>> {
    let words = [OsString::from("kv-server")].into_iter().chain(flags.iter().cloned());
    let _server = Server::start(&Settings::try_from(Options::try_parse_from(words)?.node)?)?;
    console::print(&"");
    io::copy(&mut io::stdin(), &mut io::sink())?;
    // The data is thrown away, so there is nothing to shut down gracefully.
    std::process::exit(0)
}

/// Starts the nodes on free ports. Also returns their client addresses, separated by commas.
fn start(options: &DemoOptions, folder: &Folder) -> Result<(Nodes, String), Box<dyn Error>> {
    // All are open at the same time, so that they differ.
    let listeners = (0..2 * NODES).map(|_| TcpListener::bind("127.0.0.1:0"));
    let listeners = listeners.collect::<io::Result<Vec<_>>>()?;
    let addresses = listeners.iter().map(|it| it.local_addr().map(|it| it.to_string()));
    let addresses = addresses.collect::<io::Result<Vec<_>>>()?;
    drop(listeners);
    let (raft, clients) = addresses.split_at(NODES);
    let timing = options.timing_mode.to_possible_value();
    let timing = timing.map(|it| it.get_name().to_owned()).unwrap_or_default();
    let mut nodes = Nodes(Vec::new());
    for (at, client) in clients.iter().enumerate() {
        let id = (at + 1).to_string();
        let data = folder.0.join(&id).display().to_string();
        let cluster = raft.join(",");
        let flags = [
            ["--node-id", &id],
            ["--cluster", &cluster],
            ["--client-bind", client],
            ["--data-dir", &data],
            ["--timing-mode", &timing],
            // There is little data, and it need not survive a full disk.
            ["--log-segment-size", "1MiB"],
            ["--log-reserve", "0"],
        ];
        let mut node = Command::new(env::current_exe()?);
        node.args(["demo", "--"]).args(flags.into_iter().flatten());
        // In a process group of its own, Ctrl-C at the prompt does not reach it.
        node.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        nodes.0.push(node.spawn()?);
    }
    for (id, node) in (1..).zip(&mut nodes.0) {
        let started = node.stdout.as_mut().map(|out| out.read_exact(&mut [0]));
        started.and_then(Result::ok).ok_or_else(|| format!("node {id} failed to start"))?;
    }
    Ok((nodes, clients.join(",")))
}

/// Starts `kv-cli`, which is beside this program or in the path.
fn prompt(endpoints: &str) -> io::Result<Child> {
    let beside = env::current_exe()?.with_file_name("kv-cli");
    let program = if beside.is_file() { beside } else { "kv-cli".into() };
    Command::new(program).args(["--endpoints", endpoints]).spawn()
}
