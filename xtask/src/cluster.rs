//! `cargo xtask cluster`: a cluster of real processes behind one terminal.

use std::env;
use std::fmt::Write as _;
use std::io::{self, IsTerminal, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, ValueEnum};
use flags::whole;
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};

use crate::cli::Cli;
use crate::failure::{Context, Failure};
use crate::members::{MAX_NODES, Members};
use crate::process::{Node, NodeSpec, Output};
use crate::workspace::{self, Profile, Programs};

/// Interval between checks for signals and for nodes that ended.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Time for the nodes to finish their requests and stop, before they are killed.
const STOP_GRACE: Duration = Duration::from_secs(10);

/// The directory with root's credentials, in the data directory of a secure node.
const CREDENTIALS: &str = "credentials";

/// Options of `cargo xtask cluster`.
#[derive(Args, Debug)]
pub struct Options {
    /// Number of nodes, 1 to 9
    #[arg(long, default_value_t = 3, value_parser = whole(1..=MAX_NODES))]
    pub nodes: u16,
    /// Raft port of the first node. The others use the next ports, and client ports are 1000 higher
    #[arg(long, default_value_t = 8080, value_parser = whole(1..=u16::MAX))]
    pub base_port: u16,
    /// Directory for the nodes' data; it is reused on the next run
    #[arg(long, default_value = "./kv-data/cluster", value_parser = flags::directory())]
    #[arg(default_value_if("secure", "true", "./kv-data/secure-cluster"))]
    pub data_dir: PathBuf,
    /// Use TLS and authentication: the first node founds the cluster, and the others join it
    #[arg(long)]
    pub secure: bool,
    /// Timing preset; debug and demo also turn on --verbose
    #[arg(long, value_enum, default_value_t = TimingMode::Fast)]
    pub timing_mode: TimingMode,
    /// Log elections, votes and other Raft decisions
    #[arg(short, long)]
    pub verbose: bool,
    /// Use the release build, which takes minutes to compile but runs several times faster
    #[arg(long)]
    pub release: bool,
}

/// The timing presets of `kv-server`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum TimingMode {
    /// Production timing
    Fast,
    /// Ten times slower
    Debug,
    /// Slow enough to follow in the logs
    Demo,
}

impl TimingMode {
    /// Returns the name of the preset for `kv-server --timing-mode`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Debug => "debug",
            Self::Demo => "demo",
        }
    }
}

/// Builds the programs, starts the nodes, and runs until Ctrl-C or until no node is left.
///
/// # Errors
///
/// If the cluster cannot be started, or every node ended by itself.
pub fn run(options: &Options) -> Result<(), Failure> {
    let members = Members::from_base_port(options.nodes, options.base_port)?;
    members.check_ports_are_free()?;
    let profile = if options.release { Profile::Release } else { Profile::Quickstart };
    let programs = workspace::build_programs(profile)?;
    let interrupted = Interrupt::listen()?;
    let mut nodes = Vec::new();
    for mut spec in specs(options, &members, &programs) {
        if options.secure {
            secure(&mut spec, nodes.first(), &programs)?;
        }
        let output = Output::Lines(Arc::new(prefixed(spec.member.id)));
        let node = Node::start(&spec, &output)?;
        nodes.push(Running { spec, node });
    }
    say(&introduction(options, &members, &programs, &nodes));
    watch(&mut nodes, &interrupted)?;
    stop(nodes, &interrupted)
}

/// Adds the flags of a secure node. A new one gets a token from the founder, once the node before
/// it has joined: the order decides their ids.
fn secure(
    spec: &mut NodeSpec,
    founder: Option<&Running>,
    programs: &Programs,
) -> Result<(), Failure> {
    spec.flags.push("--secure".into());
    let Some(Running { spec: founder, .. }) = founder else { return Ok(()) };
    spec.flags.extend(["--join".into(), founder.member.raft.to_string()]);
    if !spec.data_dir.join("tls/keyring").exists() {
        let root =
            Cli::new(&programs.cli).with("--credentials", founder.data_dir.join(CREDENTIALS));
        let earlier = usize::from(spec.member.id) - 1;
        root.wait_for("-o json member list", |list| list.matches("\"voter\"").count() >= earlier)?;
        spec.flags.extend(["--join-token".into(), root.wait_for("join-token", |_| true)?]);
    }
    Ok(())
}

/// A node, with everything that is needed to start it again.
struct Running {
    spec: NodeSpec,
    node: Node,
}

fn specs<'a>(
    options: &'a Options,
    members: &'a Members,
    programs: &'a Programs,
) -> impl Iterator<Item = NodeSpec> + 'a {
    let mut flags = vec!["--timing-mode".into(), options.timing_mode.name().into()];
    // A slow cluster is for watching its elections and votes.
    if options.verbose || options.timing_mode != TimingMode::Fast {
        flags.push("--verbose".to_owned());
    }
    members.iter().map(move |member| NodeSpec {
        program: programs.server.clone(),
        member,
        members: members.clone(),
        is_listed: !options.secure,
        data_dir: options.data_dir.join(format!("n{}", member.id)),
        flags: flags.clone(),
        log_filter: None,
        is_shielded: true,
    })
}

/// Runs until a signal arrives. Fails when no node is left.
fn watch(nodes: &mut Vec<Running>, interrupted: &Interrupt) -> Result<(), Failure> {
    while !interrupted.take() {
        let mut still_there = Vec::new();
        for mut running in nodes.drain(..) {
            match running.node.exit_status()? {
                None => still_there.push(running),
                Some(status) => {
                    let id = running.spec.member.id;
                    say(&format!(
                        "node {id} exited unexpectedly: {status}. To restart it:\n  {}",
                        running.spec
                    ));
                }
            }
        }
        *nodes = still_there;
        if nodes.is_empty() {
            return Err(Failure::new("all nodes have exited; see their logs above"));
        }
        thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Stops all nodes and waits for them. After a second signal or a timeout it kills them.
fn stop(nodes: Vec<Running>, interrupted: &Interrupt) -> Result<(), Failure> {
    say("shutting down; the data is kept (press Ctrl-C again to kill the nodes)");
    let mut nodes: Vec<Node> = nodes.into_iter().map(|running| running.node).collect();
    for node in &mut nodes {
        node.ask_to_stop()?;
    }
    let deadline = Instant::now() + STOP_GRACE;
    for mut node in nodes {
        let id = node.member().id;
        let mut status = node.exit_status()?;
        while status.is_none() && Instant::now() < deadline && !interrupted.take() {
            status = node.wait_until(Instant::now() + POLL_INTERVAL)?;
        }
        match status {
            Some(status) if status.success() => {}
            Some(status) => say(&format!("node {id} did not stop cleanly: {status}")),
            None => {
                node.kill()?;
                say(&format!("node {id} did not stop in time and was killed"));
            }
        }
    }
    Ok(())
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
fn introduction(
    options: &Options,
    members: &Members,
    programs: &Programs,
    nodes: &[Running],
) -> String {
    let data_dir = options.data_dir.display();
    let mode = options.timing_mode.name();
    let mut text = format!("{} nodes, {mode} timing, data in {data_dir}\n\n", nodes.len());
    let _ = writeln!(text, "  {:<5} {:<16} {:<16} process", "node", "raft", "clients");
    for Running { spec, node } in nodes {
        let id = format!("n{}", spec.member.id);
        let (raft, client) = (spec.member.raft, spec.member.client);
        let _ = writeln!(text, "  {id:<5} {raft:<16} {client:<16} {}", node.pid());
    }
    let examples = if options.secure {
        secure_examples(members, &programs.cli, &options.data_dir.join("n1").join(CREDENTIALS))
    } else {
        examples(members, &programs.cli)
    };
    let _ = write!(text, "\nIn another terminal:\n{examples}\n");
    if !options.release {
        text += "This build is for trying things out. To measure performance, add --release.\n";
    }
    text + "Stop with Ctrl-C; the data is kept.\n"
}

/// Returns one command line for each kind of client.
fn examples(members: &Members, cli: &Path) -> String {
    let clients = members.client_addresses();
    let (cli, endpoints) = (shortened(cli), clients.join(","));
    format!(
        "  {} --endpoints {endpoints} put colour green\n  \
         etcdctl --endpoints {endpoints} get colour\n  \
         curl http://{}/health\n",
        cli.display(),
        clients[0]
    )
}

/// Returns the same for a secure cluster, with the credentials in `dir`.
fn secure_examples(members: &Members, cli: &Path, dir: &Path) -> String {
    let (cli, dir, address) = (shortened(cli), dir.display(), &members.client_addresses()[0]);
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

/// Prints each line after the node's name, in the node's colour.
fn prefixed(id: u16) -> impl Fn(&str) + Send + Sync {
    let is_plain = env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let is_coloured = !is_plain && io::stdout().is_terminal();
    move |line| say(&with_prefix(id, line, is_coloured))
}

fn with_prefix(id: u16, line: &str, is_coloured: bool) -> String {
    // Green, yellow, blue, magenta and cyan. Red is for errors.
    let colour = 32 + (id - 1) % 5;
    if is_coloured {
        format!("\x1b[{colour}m[n{id}]\x1b[0m {line}")
    } else {
        format!("[n{id}] {line}")
    }
}

/// Prints the text in one piece. A closed output is no reason to stop the nodes, so errors are
/// ignored.
fn say(text: &str) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(timing_mode: TimingMode) -> Options {
        let data_dir = "data".into();
        Options {
            nodes: 3,
            base_port: 8080,
            data_dir,
            secure: false,
            timing_mode,
            verbose: false,
            release: false,
        }
    }

    fn flags_of(options: &Options) -> Vec<Vec<String>> {
        let members = Members::from_base_port(options.nodes, options.base_port).expect("ports");
        let programs = Programs { server: "kv-server".into(), cli: "kv-cli".into() };
        specs(options, &members, &programs).map(|spec| spec.flags).collect()
    }

    #[test]
    fn slow_presets_talk_and_the_fast_one_is_quiet() {
        let quiet = ["--timing-mode", "fast"].map(String::from).to_vec();
        assert_eq!(flags_of(&options(TimingMode::Fast)), vec![quiet; 3]);
        let loud = ["--timing-mode", "demo", "--verbose"].map(String::from).to_vec();
        assert_eq!(flags_of(&options(TimingMode::Demo)), vec![loud; 3]);
    }

    #[test]
    fn the_examples_use_the_client_ports() {
        let members = Members::from_base_port(2, 7000).expect("ports");
        let expected = "  kv-cli --endpoints 127.0.0.1:8000,127.0.0.1:8001 put colour green\n  \
                        etcdctl --endpoints 127.0.0.1:8000,127.0.0.1:8001 get colour\n  \
                        curl http://127.0.0.1:8000/health\n";
        assert_eq!(examples(&members, Path::new("kv-cli")), expected);
    }

    #[test]
    fn lines_carry_the_name_of_their_node() {
        assert_eq!(with_prefix(2, "hello", false), "[n2] hello");
        assert_eq!(with_prefix(1, "hello", true), "\x1b[32m[n1]\x1b[0m hello");
        assert_eq!(with_prefix(6, "hello", true), "\x1b[32m[n6]\x1b[0m hello");
    }
}
