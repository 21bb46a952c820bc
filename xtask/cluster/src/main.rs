//! `cargo xtask cluster`: a cluster of real processes behind one terminal.

mod output;

use std::fmt::Write as _;
use std::net::TcpListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};
use std::{env, io};

use clap::{Args, Parser, ValueEnum};
use kv_testkit::{Cluster, Signal, programs, wait_for_ok};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use units::whole;
use xtask::failure::{self, Context, Failure};
use xtask::workspace::{self, Profile, Programs};

use crate::output::say;

/// The default offset between the Raft port and the client port of `kv-server`.
const CLIENT_PORT_OFFSET: u16 = 1000;

/// Interval between checks for signals and for nodes that have exited.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time for the nodes to finish their requests and stop, before they are killed.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// The directory with root's credentials, in the data directory of a secure node.
const CREDENTIALS: &str = "credentials";

#[derive(Parser, Debug)]
#[command(bin_name = "cargo xtask")]
enum Task {
    /// Build the server and start a local cluster
    Cluster(Options),
}

#[derive(Args, Debug)]
struct Options {
    /// Number of nodes, 1 to 9
    #[arg(long, default_value_t = 3, value_parser = whole(1_u16..=9))]
    nodes: u16,
    /// Raft port of the first node. The others use the next ports, and client ports are 1000 higher
    #[arg(long, default_value_t = 8080, value_parser = whole(1..=u16::MAX))]
    base_port: u16,
    /// Directory for the nodes' data; it is reused on the next run
    #[arg(long, default_value = "./kv-data/cluster", value_parser = flags::directory())]
    #[arg(default_value_if("secure", "true", "./kv-data/secure-cluster"))]
    data_dir: PathBuf,
    /// Use TLS and authentication: the first node bootstraps the cluster, and the others join
    #[arg(long)]
    secure: bool,
    /// Timing preset; debug and demo also turn on --verbose
    #[arg(long, value_enum, default_value_t = TimingMode::Fast)]
    timing_mode: TimingMode,
    /// Log elections, votes and other Raft decisions
    #[arg(short, long)]
    verbose: bool,
    /// Use the release build, which takes minutes to compile but runs several times faster
    #[arg(long)]
    release: bool,
}

/// The timing presets of `kv-server`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TimingMode {
    /// The default on loopback
    Fast,
    /// Ten times slower
    Debug,
    /// Slow enough to follow in the logs
    Demo,
}

impl TimingMode {
    /// Returns the name of the preset for `kv-server --timing-mode`.
    fn name(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Debug => "debug",
            Self::Demo => "demo",
        }
    }
}

fn main() -> ExitCode {
    let Task::Cluster(options) = Task::parse();
    failure::exit_code(run(&options))
}

/// Builds the programs, starts the nodes, and runs until Ctrl-C or until no node is left.
fn run(options: &Options) -> Result<(), Failure> {
    let cluster = configure(options)?;
    check_ports_are_free(&cluster)?;

    // Building this binary has compiled most of the test profile, so that profile is the fastest.
    let profile = if options.release { Profile::Release } else { Profile::Test };
    let programs = workspace::build_programs(profile)?;
    let mut cluster = cluster.with_program(&programs.server);

    let interrupted = Interrupt::listen()?;
    let mut relays = Vec::new();
    for node in cluster.numbers() {
        if options.secure {
            secure(&mut cluster, node, &programs.cli);
        }
        relays.push(start(&mut cluster, node).context(|| format!("cannot start node {node}"))?);
    }
    say(&introduction(options, &cluster, &programs));

    let outcome = watch(&mut cluster, &interrupted);
    if outcome.is_ok() {
        stop(&mut cluster, &interrupted);
    }

    // The last lines of a node often say why it has exited.
    for relay in relays {
        let _ = relay.join();
    }
    outcome
}

/// Returns the cluster that the options describe. No node runs yet.
fn configure(options: &Options) -> Result<Cluster, Failure> {
    let Options { nodes, base_port, .. } = *options;
    let highest = u16::MAX - CLIENT_PORT_OFFSET - (nodes - 1);
    if base_port > highest {
        return Err(Failure::new(format!(
            "--base-port {base_port} is too high for {nodes} nodes and their client ports, which \
             are {CLIENT_PORT_OFFSET} higher: give a port from 1 to {highest}"
        )));
    }

    let mut flags = vec!["--timing-mode", options.timing_mode.name()];
    // A slow cluster is for watching its elections and votes.
    if options.verbose || options.timing_mode != TimingMode::Fast {
        flags.push("--verbose");
    }

    let cluster = Cluster::unstarted(nodes.into()).with_product_defaults();
    let mut cluster = cluster.with_flags(&flags).in_directory(&options.data_dir);
    for (node, port) in cluster.numbers().zip(base_port..) {
        cluster.set_raft_port(node, port);
        cluster.set_client_port(node, port + CLIENT_PORT_OFFSET);
    }
    Ok(cluster)
}

fn check_ports_are_free(cluster: &Cluster) -> Result<(), Failure> {
    let raft_addresses = cluster.numbers().map(|node| cluster.raft_address(node));
    for address in raft_addresses.chain(cluster.endpoints()) {
        TcpListener::bind(&address).context(|| {
            format!("{address} cannot be used; stop what holds it, or give --base-port")
        })?;
    }
    Ok(())
}

/// Sets the flags of a secure node. A new node gets a token from the first node, but only after
/// its predecessor has joined: the order of joining decides the IDs.
fn secure(cluster: &mut Cluster, node: usize, cli: &Path) {
    let id = node.to_string();
    let contact = cluster.raft_address(1);
    let mut flags = vec!["--node-id", &id, "--secure"];
    if node > 1 {
        flags.extend(["--join", &contact]);
    }

    let token;
    if node > 1 && !cluster.data_dir(node).join("tls/keyring").exists() {
        token = wait_for_ok("a join token", || join_token(cluster, node - 1, cli));
        flags.extend(["--join-token", &token]);
    }
    cluster.set_member_flags(node, &flags);
}

/// Returns a join token if the cluster has at least this many voters.
fn join_token(cluster: &Cluster, voters: usize, cli: &Path) -> Result<String, Failure> {
    let members = run_as_root(cluster, cli, &["-o", "json", "member", "list"])?;
    if members.matches("\"voter\"").count() < voters {
        return Err(Failure::new(format!("node {voters} is not a voter")));
    }
    run_as_root(cluster, cli, &["join-token"])
}

fn run_as_root(cluster: &Cluster, cli: &Path, arguments: &[&str]) -> Result<String, Failure> {
    let mut command = programs::command(cli);
    command.arg("--credentials").arg(cluster.data_dir(1).join(CREDENTIALS));

    match kv_testkit::run(command.args(arguments)) {
        (Some(0), stdout, _) => Ok(stdout.trim().to_owned()),
        (_, _, stderr) => Err(Failure::new(stderr)),
    }
}

/// Starts a node, and returns the thread that prints its output.
fn start(cluster: &mut Cluster, node: usize) -> io::Result<JoinHandle<()>> {
    // Unlike the node of a test, this one inherits the user's variables, such as RUST_LOG.
    let template = cluster.command(node);
    let mut command = Command::new(template.get_program());
    command.args(template.get_args());
    // Ctrl-C must not reach the node, so that this process decides when the node stops.
    command.process_group(0);

    let (reader, writer) = io::pipe()?;
    command.stdin(Stdio::null()).stdout(writer.try_clone()?).stderr(writer);
    cluster.adopt(node, command.spawn()?);
    Ok(thread::spawn(move || output::relay(node, reader)))
}

fn started_nodes(cluster: &Cluster) -> Vec<usize> {
    cluster.numbers().filter(|node| cluster.is_started(*node)).collect()
}

/// Runs until a signal arrives. Fails when no node is left.
fn watch(cluster: &mut Cluster, interrupted: &Interrupt) -> Result<(), Failure> {
    while !interrupted.take() {
        for node in started_nodes(cluster) {
            if !cluster.is_running(node) {
                let status = cluster.wait_for_exit(node);
                let line = output::command_line(&cluster.command(node));
                say(&format!(
                    "node {node} exited unexpectedly: {status}. To restart it:\n  {line}"
                ));
            }
        }

        if started_nodes(cluster).is_empty() {
            return Err(Failure::new("all nodes have exited; see their logs above"));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Stops all nodes and waits for them. After a second signal or a timeout it kills them.
fn stop(cluster: &mut Cluster, interrupted: &Interrupt) {
    say("shutting down; the data is kept (press Ctrl-C again to kill the nodes)");
    for node in started_nodes(cluster) {
        cluster.signal(node, Signal::TERM);
    }

    let deadline = Instant::now() + STOP_GRACE;
    while cluster.numbers().any(|node| cluster.is_running(node))
        && Instant::now() < deadline
        && !interrupted.take()
    {
        thread::sleep(POLL_INTERVAL);
    }

    for node in started_nodes(cluster) {
        match cluster.exit_status(node) {
            Some(status) if status.success() => {}
            Some(status) => say(&format!("node {node} did not stop cleanly: {status}")),
            None => {
                cluster.kill(node);
                say(&format!("node {node} did not stop in time and was killed"));
            }
        }
    }
}

/// Set by Ctrl-C, SIGTERM, or the end of the terminal.
struct Interrupt(Arc<AtomicBool>);

impl Interrupt {
    fn listen() -> Result<Self, Failure> {
        let flag = Arc::new(AtomicBool::new(false));
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            let registered = signal_hook::flag::register(signal, Arc::clone(&flag));
            registered.context(|| "cannot listen for Ctrl-C".into())?;
        }
        Ok(Self(flag))
    }

    /// Returns whether a signal has arrived since the last call.
    fn take(&self) -> bool {
        self.0.swap(false, Ordering::Relaxed)
    }
}

/// Returns the addresses of the nodes, and commands to try.
fn introduction(options: &Options, cluster: &Cluster, programs: &Programs) -> String {
    let data_dir = options.data_dir.display();
    let mode = options.timing_mode.name();
    let mut text = format!("{} nodes, {mode} timing, data in {data_dir}\n\n", cluster.size());

    let _ = writeln!(text, "  {:<5} {:<16} {:<16} process", "node", "raft", "clients");
    for node in cluster.numbers() {
        let raft = cluster.raft_address(node);
        let client = cluster.client_address(node);
        let _ = writeln!(text, "  n{node:<4} {raft:<16} {client:<16} {}", cluster.pid(node));
    }

    let examples = if options.secure {
        secure_examples(cluster, &programs.cli, &cluster.data_dir(1).join(CREDENTIALS))
    } else {
        examples(cluster, &programs.cli)
    };
    let _ = write!(text, "\nIn another terminal:\n{examples}\n");
    if !options.release {
        text += "This build is for trying things out. To measure performance, add --release.\n";
    }
    text + "Stop with Ctrl-C; the data is kept.\n"
}

/// Returns one command line for each kind of client.
fn examples(cluster: &Cluster, cli: &Path) -> String {
    let clients = cluster.endpoints();
    let cli = shortened(cli);
    let endpoints = clients.join(",");
    format!(
        "  {} --endpoints {endpoints} put colour green\n  \
         etcdctl --endpoints {endpoints} get colour\n  \
         curl http://{}/health\n",
        cli.display(),
        clients[0]
    )
}

/// Like [`examples`], for a secure cluster whose credentials are in `dir`.
fn secure_examples(cluster: &Cluster, cli: &Path, dir: &Path) -> String {
    let cli = shortened(cli);
    let dir = dir.display();
    let address = cluster.client_address(1);
    let files = format!("--cacert {dir}/ca.crt --cert {dir}/client.pem --key {dir}/client.pem");
    format!(
        "  {} --credentials {dir} put colour green\n  \
         etcdctl --endpoints {address} {files} get colour\n  \
         curl --cacert {dir}/ca.crt https://{address}/health\n",
        cli.display()
    )
}

/// Returns the path relative to the current directory, if possible.
fn shortened(path: &Path) -> PathBuf {
    let here = env::current_dir().unwrap_or_default();
    path.strip_prefix(here).unwrap_or(path).to_path_buf()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn configured(flags: &str) -> Result<Cluster, Failure> {
        let task = Task::try_parse_from(format!("xtask cluster {flags}").split_whitespace());
        let Task::Cluster(options) = task.context(|| "invalid flags".into())?;
        Ok(configure(&options)?.with_program("kv-server"))
    }

    fn third_node(flags: &str) -> String {
        output::command_line(&configured(flags).expect("valid flags").command(3))
    }

    #[test]
    fn every_flag_says_what_to_write_instead_of_a_wrong_number() {
        assert_eq!(flags::unhelpful(&Task::command()), Vec::<String>::new());
    }

    #[test]
    fn slow_presets_talk_and_the_fast_one_is_quiet() {
        assert!(third_node("").ends_with("/n3 --timing-mode fast"));
        assert!(third_node("--timing-mode demo").ends_with("--timing-mode demo --verbose"));
    }

    #[test]
    fn a_base_port_gives_neighbouring_addresses() {
        let line = third_node("");
        assert!(line.contains("127.0.0.1:8080,127.0.0.1:8081,127.0.0.1:8082"), "{line}");
        assert!(line.contains("--client-bind 127.0.0.1:9082"), "{line}");
    }

    #[test]
    fn ports_beyond_the_last_one_are_refused_with_the_bound() {
        assert!(configured("--base-port 64533").is_ok());
        let failure = configured("--base-port 64534").expect_err("one too high");
        assert!(failure.to_string().contains("from 1 to 64533"), "{failure}");
        assert!(configured("--base-port 0").is_err());
    }

    #[test]
    fn clusters_of_no_node_or_of_too_many_are_refused() {
        assert!(configured("--nodes 0").is_err());
        assert!(configured("--nodes 10").is_err());
    }

    #[test]
    fn a_port_in_use_is_named() {
        let cluster = Cluster::unstarted(1);
        let taken = cluster.client_address(1);
        let _listener = TcpListener::bind(&taken).expect("a free port");

        let failure = check_ports_are_free(&cluster).expect_err("a port is taken");
        assert!(failure.to_string().contains(&taken), "{failure}");
    }

    #[test]
    fn the_examples_use_the_client_ports() {
        let cluster = configured("--nodes 2 --base-port 7000").expect("valid flags");
        let expected = "  kv-cli --endpoints 127.0.0.1:8000,127.0.0.1:8001 put colour green\n  \
                        etcdctl --endpoints 127.0.0.1:8000,127.0.0.1:8001 get colour\n  \
                        curl http://127.0.0.1:8000/health\n";
        assert_eq!(examples(&cluster, Path::new("kv-cli")), expected);
    }
}
