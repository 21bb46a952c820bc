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
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::thread;
use std::time::Duration;

use clap::ValueEnum;
use kv_client::tls::{self, ClientTls, KeyFiles};
use kv_client::{Client, Config};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::config::{CREDENTIALS_DIR, DemoOptions, Options, Settings};
use crate::output::console;
use crate::server::Server;
use crate::startup::arrive;

const NODES: usize = 3;

/// How long the first election may take with the slowest timing.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Other local users could read a token on the command line.
const TOKEN_VARIABLE: &str = "KV_JOIN_TOKEN";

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
    let credentials = options.secure.then(|| folder.0.join("1").join(CREDENTIALS_DIR));
    let (_nodes, endpoints) = start(options, &folder, credentials.as_deref())?;
    let mut client = client(&endpoints, credentials.as_deref())?;
    for (key, value) in SAMPLE {
        client.put(key.as_bytes(), value.as_bytes())?;
    }
    console::print(&format_args!(
        "Quorate demo: three nodes are listening at {endpoints}\n\
         Try: list --values, status, trace put greeting hi, transfer-leader"
    ));
    if let Some(dir) = &credentials {
        console::print(&format_args!(
            "You are root, with --credentials {}\nTry: cert status, cert rotate, user list",
            dir.display()
        ));
    }
    let code = match prompt(&endpoints, credentials.as_deref()) {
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
    let token = env::vars_os().filter(|(name, _)| name == TOKEN_VARIABLE);
    let mut node = Options::load(words, token).map_err(|_| "invalid flags")?.0.node;
    // It begins first, because a node that joins may wait for a member that has exited.
    let watcher = thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        // The data is thrown away, so there is nothing to shut down gracefully.
        std::process::exit(0)
    });
    if node.tls.is_secure() {
        node = arrive(node)?;
    }
    let _server = Server::start(&Settings::try_from(node)?)?;
    console::print(&"");
    watcher.join().map_err(|_| "cannot read standard input".into())
}

/// Returns a client, which acts as root if there are credentials.
fn client(endpoints: &str, credentials: Option<&Path>) -> Result<Client, Box<dyn Error>> {
    let mut config = Config::default().with_timeout(TIMEOUT);
    if let Some(dir) = credentials {
        let (mut files, identity) = (tls::Options::default(), dir.join("client.pem"));
        files.identity = Some(KeyFiles::new(&identity, &identity));
        files.trusted_ca_file = Some(dir.join("ca.crt"));
        config.tls = Some(ClientTls::load(files)?);
    }
    Ok(Client::with_config(endpoints.split(','), config)?)
}

/// Starts the nodes on free ports. Also returns their client addresses, separated by commas.
fn start(
    options: &DemoOptions,
    folder: &Folder,
    credentials: Option<&Path>,
) -> Result<(Nodes, String), Box<dyn Error>> {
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
    for (at, address) in clients.iter().enumerate() {
        let id = (at + 1).to_string();
        let data = folder.0.join(&id).display().to_string();
        let flags = [
            ["--node-id", &id],
            ["--bind", &raft[at]],
            ["--client-bind", address],
            ["--data-dir", &data],
            ["--timing-mode", &timing],
            // There is little data, and it need not survive a full disk.
            ["--log-segment-size", "1MiB"],
            ["--log-reserve", "0"],
        ];
        let mut node = Command::new(env::current_exe()?);
        node.args(["demo", "--"]).args(flags.into_iter().flatten());
        node.env_remove(TOKEN_VARIABLE);
        match (credentials, at) {
            (None, _) => node.args(["--cluster", &raft.join(",")]),
            (Some(_), 0) => node.arg("--secure"),
            (Some(_), _) => {
                let token = client(&clients[0], credentials)?.join_token()?;
                node.args(["--join", &raft[0]]).env(TOKEN_VARIABLE, token.expose())
            }
        };
        // In a process group of its own, Ctrl-C at the prompt does not reach it.
        node.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        nodes.0.push(node.spawn()?);
        // The next node may need a token from this one.
        let out = nodes.0.last_mut().and_then(|node| node.stdout.as_mut());
        let started = out.and_then(|out| out.read_exact(&mut [0]).ok());
        started.ok_or_else(|| format!("node {id} failed to start"))?;
    }
    Ok((nodes, clients.join(",")))
}

/// Starts `kv-cli`, which is beside this program or in the path.
fn prompt(endpoints: &str, credentials: Option<&Path>) -> io::Result<Child> {
    let beside = env::current_exe()?.with_file_name("kv-cli");
    let program = if beside.is_file() { beside } else { "kv-cli".into() };
    let credentials = credentials.iter().flat_map(|dir| [Path::new("--credentials"), dir]);
    Command::new(program).args(["--endpoints", endpoints]).args(credentials).spawn()
}
