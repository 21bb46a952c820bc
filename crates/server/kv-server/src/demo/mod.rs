//! `kv-server demo`: three nodes with some keys, a console and a prompt. Everything is gone at its
//! end.
//!
//! Each node is a child process (`nodes`), so that it can crash. `control` executes the commands
//! for that, and `front` keeps the console at one address meanwhile. `ports` chooses the addresses,
//! and `sample` and `traffic` give the console something to show.

mod control;
mod front;
mod nodes;
mod ports;
mod sample;
mod traffic;

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, ErrorKind, IsTerminal};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{env, fs, thread};

use clap::ValueEnum;
use kv_client::tls::{self, ClientTls, KeyFiles};
use kv_client::{Client, Config};
use kv_console::{DEMO_VARIABLE, DemoControl, Partition};
use kv_data_dir::names::CREDENTIALS;
use kv_proto::auth::{AuthCommand, ROOT};
use rustix::process::{Pid, Signal, kill_process};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use self::control::Control;
use self::front::Front;
use self::nodes::Nodes;
use self::ports::Ports;
use crate::config::{DemoOptions, Options, Settings, TimingMode};
use crate::output::stdio;
use crate::server::Server;
use crate::startup::prepare_start;
use crate::system::random_key;

const NODES: usize = 3;

/// How long the first election may take with the slowest timing.
const TIMEOUT: Duration = Duration::from_mins(1);

/// Other local users could read a token on the command line.
const TOKEN_VARIABLE: &str = "KV_JOIN_TOKEN";

/// These would hold the credentials of another cluster, which the prompt must not use.
const CREDENTIAL_VARIABLES: [&str; 7] = [
    "KV_CACERT",
    "KV_CERT",
    "KV_CERT_KEY",
    "KV_CREDENTIALS",
    "KV_INSECURE_SKIP_TLS_VERIFY",
    "KV_PASSWORD_FILE",
    "KV_USER",
];

/// The directory of the demo, which is removed when this is dropped.
struct DemoDirectory(PathBuf);

impl Drop for DemoDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            stdio::print_error(&format_args!("cannot remove {}: {error}", self.0.display()));
        }
    }
}

/// The nodes, which are killed when this is dropped.
struct Cluster(Arc<Mutex<Nodes>>);

impl Cluster {
    fn nodes(&self) -> MutexGuard<'_, Nodes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.nodes().clear();
    }
}

/// Runs the demo until its prompt ends. Returns the exit code of `kv-cli`.
pub fn run(options: &DemoOptions) -> Result<ExitCode, Box<dyn Error>> {
    if !options.node.is_empty() {
        return run_node(&options.node);
    }

    // Ctrl-C belongs to the prompt. Other signals end it, and with it the demo.
    let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP])?;

    let directory = DemoDirectory(tempfile::Builder::new().prefix("kv-demo-").tempdir()?.keep());
    let credentials = options.secure.then(|| directory.0.join("1").join(CREDENTIALS));
    let control = Control::bind()?;
    let variable = control.variable()?;
    let (cluster, endpoints, console) =
        start(options, &directory, credentials.as_deref(), &variable)?;
    control.serve(Arc::clone(&cluster.0));
    if options.port > 0 && !endpoints.ends_with(&format!(":{}", usize::from(options.port) + NODES))
    {
        stdio::print_error(&format_args!("the demo's usual ports are taken, so it uses others"));
    }

    // The greeting precedes the first write, so that the first election can be watched.
    stdio::print(&greeting(options, &endpoints, console, credentials.as_deref()));

    let mut client = Client::with_config(endpoints.split(','), config(credentials.as_deref())?)?;
    sample::write(&mut client)?;
    if let Some(dir) = &credentials {
        add_console_user(&mut client, dir)?;
    }

    if has_traffic(options) {
        traffic::start(client, options.timing_mode);
    }

    match prompt(&endpoints, credentials.as_deref(), &variable, options.timing_mode) {
        Ok(child) => Ok(wait_for_prompt(child, signals)?),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            stdio::print(&format_args!(
                "no prompt is available because kv-cli was not found next to kv-server or in PATH; \
                 press Ctrl-C to stop the demo"
            ));
            signals.forever().next();
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => Err(error.into()),
    }
}

/// Adds a user with a password, because a browser has no client certificate.
fn add_console_user(client: &mut Client, credentials: &Path) -> Result<(), Box<dyn Error>> {
    let password: String = random_key()?.expose().chars().take(16).collect();
    client.add_user("demo", Some(password.as_str().into()))?;
    client.change_auth(AuthCommand::GrantRole { user: "demo".into(), role: ROOT.into() })?;

    stdio::print(&format_args!(
        "Log in to the console as demo, with the password {password}\n\
         Your browser will warn of its certificate: the demo is its own authority\n\
         At the prompt you are root, with --credentials {}\n\
         Try: cert status, cert rotate, user list",
        flags::shell_path(credentials)
    ));
    Ok(())
}

/// Returns the exit code of the prompt. Any of the `signals` but Ctrl-C terminates it.
fn wait_for_prompt(mut prompt: Child, mut signals: Signals) -> io::Result<ExitCode> {
    let handle = signals.handle();
    let pid = Pid::from_child(&prompt);
    let watcher = thread::spawn(move || {
        if signals.forever().any(|signal| signal != SIGINT) {
            // This fails only if the prompt has exited already.
            let _ = kill_process(pid, Signal::TERM);
        }
    });

    let status = prompt.wait()?;
    handle.close();
    let _ = watcher.join();

    let code = status.code().and_then(|code| u8::try_from(code).ok());
    Ok(code.map_or(ExitCode::FAILURE, ExitCode::from))
}

/// Returns true if the demo generates traffic, which by default it does only in a terminal. A
/// script expects the keys and revisions that it has made, and no others.
fn has_traffic(options: &DemoOptions) -> bool {
    options.traffic || (!options.no_traffic && io::stdin().is_terminal())
}

/// Says where the demo is, and what to try.
fn greeting(
    options: &DemoOptions,
    endpoints: &str,
    console: SocketAddr,
    credentials: Option<&Path>,
) -> String {
    let scheme = if credentials.is_some() { "https" } else { "http" };
    let tls = credentials.map(flags::shell_path).map(|dir| {
        format!(" --cacert {dir}/ca.crt --cert {dir}/client.pem --key {dir}/client.pem")
    });
    let tls = tls.unwrap_or_default();
    let hint = match options.timing_mode {
        TimingMode::Fast => "\nTo watch Raft step by step: kv-server demo --timing-mode demo",
        TimingMode::Debug | TimingMode::Demo => "",
    };
    let traffic = if has_traffic(options) {
        format!("A simulated shop changes the keys under {} (off: --no-traffic)\n", traffic::PREFIX)
    } else {
        String::new()
    };

    format!(
        "Quorate demo: three nodes are listening at {endpoints}\n\n  \
         Console: {scheme}://{console}/\n  \
         etcdctl --endpoints {endpoints}{tls} get --prefix services/\n  \
         curl{tls} {scheme}://{console}/v3/kv/range -d '{{\"key\": \"Z3JlZXRpbmc=\"}}'\n\n\
         {traffic}\
         Try: tree, status, trace put greeting hi\n\
         Break it: demo stop leader, demo restart 1, demo partition 2, demo heal, demo log 1{hint}"
    )
}

/// Runs one node until standard input closes. An empty line tells the demo that it has started.
fn run_node(flags: &[OsString]) -> Result<ExitCode, Box<dyn Error>> {
    let words = [OsString::from("kv-server")].into_iter().chain(flags.iter().cloned());
    let token = env::vars_os().filter(|(name, _)| name == TOKEN_VARIABLE);
    let node = Options::load(words, token).map_err(|_| "invalid flags")?.0.node;

    // The watcher starts first, because a joining node may wait for a member that has exited.
    let partition = Partition::default();
    let demo = env::var(DEMO_VARIABLE).ok().map(|it| (DemoControl(it), partition.clone()));
    let watcher = thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            partition.set(line.split(' ').flat_map(str::parse).collect());
        }
        // The data is thrown away, so there is nothing to shut down gracefully.
        std::process::exit(0)
    });

    let _server = if node.tls.is_secure() {
        let mut prepared = prepare_start(node)?;
        prepared.settings.demo = demo;
        Server::start_prepared(prepared)?
    } else {
        Server::start(&Settings { demo, ..Settings::try_from(node)? })?
    };
    stdio::print(&"");
    watcher.join().map_err(|_| "cannot read standard input".into())
}

/// Returns the configuration of a client, which acts as root if there are credentials.
fn config(credentials: Option<&Path>) -> Result<Config, Box<dyn Error>> {
    let mut config = Config::default().with_timeout(TIMEOUT);
    if let Some(dir) = credentials {
        let identity = dir.join("client.pem");
        let mut files = tls::Options::default();
        files.identity = Some(KeyFiles::new(&identity, &identity));
        files.trusted_ca_file = Some(dir.join("ca.crt"));
        config.tls = Some(ClientTls::load(files)?);
    }
    Ok(config)
}

/// Starts the nodes. Also returns their client addresses, separated by commas,
/// and the address of the console.
fn start(
    options: &DemoOptions,
    directory: &DemoDirectory,
    credentials: Option<&Path>,
    variable: &str,
) -> Result<(Cluster, String, SocketAddr), Box<dyn Error>> {
    let Ports { console, clients, raft } = Ports::choose(options.port)?;
    let front = Front::start(console, clients.clone())?;
    let timing = options.timing_mode.to_possible_value();
    let timing = timing.map_or_default(|it| it.get_name().to_owned());

    let console = front.address;
    let cluster = Cluster(Arc::new(Mutex::new(Nodes::new(front))));

    for (at, address) in clients.iter().enumerate() {
        let id = (at + 1).to_string();
        let data = directory.0.join(&id).display().to_string();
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
        node.env_remove(TOKEN_VARIABLE).env(DEMO_VARIABLE, variable);
        match (credentials, at) {
            (None, _) => node.args(["--cluster", &raft.join(",")]),
            (Some(_), 0) => node.arg("--secure"),
            (Some(_), _) => {
                let token =
                    Client::with_config([&clients[0]], config(credentials)?)?.join_token()?;
                node.args(["--join", &raft[0]]).env(TOKEN_VARIABLE, token.expose())
            }
        };
        cluster.nodes().add(node, address.clone(), directory.0.join(format!("{id}.log")))?;
    }

    cluster.nodes().config = config(credentials)?;
    Ok((cluster, clients.join(","), console))
}

/// Starts `kv-cli`, which is beside this program or in the path.
fn prompt(
    endpoints: &str,
    credentials: Option<&Path>,
    variable: &str,
    timing: TimingMode,
) -> io::Result<Child> {
    let beside = env::current_exe()?.with_file_name("kv-cli");
    let program = if beside.is_file() { beside } else { "kv-cli".into() };
    let credentials = credentials.iter().flat_map(|dir| [Path::new("--credentials"), dir]);

    let mut prompt = Command::new(program);
    for name in CREDENTIAL_VARIABLES {
        prompt.env_remove(name);
    }

    // A slow election and the commit after it outlast the default timeout.
    if !matches!(timing, TimingMode::Fast) && env::var_os("KV_TIMEOUT").is_none() {
        prompt.env("KV_TIMEOUT", "30s");
    }

    prompt.args(["--endpoints", endpoints]).args(credentials).env(DEMO_VARIABLE, variable);
    platform::with_original_core_dumps(|| prompt.spawn())
}
