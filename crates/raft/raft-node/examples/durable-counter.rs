//! A replicated counter that survives being killed.
//!
//! ```text
//! cargo run -p raft-node --example durable-counter -- DIR [COUNT [PORT PORT PORT]]
//! ```
//!
//! Runs three nodes in one process, each with its own directory in `DIR` and its own loopback port
//! (a free one, unless ports are given). It increments the counter COUNT times, or until it is
//! killed. The next run resumes where the last one stopped, even after `kill -9`. In production,
//! each node is a process on its own machine, and clients connect over the network.

use std::error::Error;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::num::ParseIntError;
use std::path::Path;
use std::process::ExitCode;
use std::str::FromStr;
use std::thread;
use std::time::Duration;

use raft_node::{Node, NodeId, RequestError, Settings, StateMachine};

/// Delay between increments, to keep the output readable.
const PAUSE: Duration = Duration::from_millis(50);

/// Number of attempts before the client gives up, after more than ten seconds.
const MAX_ATTEMPTS: usize = 1000;

const USAGE: &str = "usage: durable-counter DIR [COUNT [PORT PORT PORT]]";

/// The replicated state.
#[derive(Default)]
struct Counter {
    count: u64,
    /// A client that gets no response retries, so a request may be in the log twice. This detects
    /// the duplicate.
    last_request: u64,
}

impl StateMachine for Counter {
    type Answer = u64;

    /// A command is a request number.
    fn apply(&mut self, command: &[u8]) -> u64 {
        let request = command.try_into().map_or(0, u64::from_le_bytes);
        if request > self.last_request {
            self.last_request = request;
            self.count += 1;
        }
        self.count
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        file.write_all(&self.count.to_le_bytes())?;
        file.write_all(&self.last_request.to_le_bytes())
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let count = read_u64(file)?;
        let last_request = read_u64(file)?;
        Ok(Self { count, last_request })
    }
}

fn read_u64(file: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; 8];
    file.read_exact(&mut bytes)?;
    Ok(u64::from_le_bytes(bytes))
}

pub(crate) fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("durable-counter: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &[String]) -> Result<(), Box<dyn Error>> {
    let (dir, times, ports) = match args {
        // Do not mistake `--help` for a directory name.
        [flag, ..] if flag.starts_with('-') => return Err(USAGE.into()),
        [dir] => (dir, None, [0; 3]),
        [dir, times] => (dir, Some(number(times)?), [0; 3]),
        [dir, times, a, b, c] => (dir, Some(number(times)?), [number(a)?, number(b)?, number(c)?]),
        _ => return Err(USAGE.into()),
    };

    let nodes = start(dir.as_ref(), ports)?;
    let (_, before) = ask(&nodes, |node| node.read(|counter| counter.count))?;
    println!("the count is {before}");

    // Each request is numbered with the count that it must produce.
    let last = times.map_or(u64::MAX, |times: u64| before.saturating_add(times));
    for request in before + 1..=last {
        let command = request.to_le_bytes();
        let (id, count) = ask(&nodes, |node| node.propose(command.as_slice()))?;
        if count != request {
            return Err(format!("{id} returned {count}, expected {request}").into());
        }

        println!("{id} counts to {count}");
        thread::sleep(PAUSE);
    }
    Ok(())
}

fn number<T: FromStr<Err = ParseIntError>>(word: &str) -> Result<T, String> {
    word.parse().map_err(|error| format!("{word:?} is not a valid number ({error}); {USAGE}"))
}

/// Starts the nodes 1, 2 and 3.
fn start(dir: &Path, ports: [u16; 3]) -> Result<Vec<Node<Counter>>, Box<dyn Error>> {
    // Bind first, because every node needs the addresses of all members.
    let listeners = ports.map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)));
    let listeners: Vec<TcpListener> = listeners.into_iter().collect::<Result<_, _>>()?;
    let addresses: Vec<String> = listeners
        .iter()
        .map(|listener| Ok(listener.local_addr()?.to_string()))
        .collect::<io::Result<_>>()?;

    let mut nodes = Vec::new();
    for (id, listener) in (1..).zip(listeners) {
        let members = (1..).zip(addresses.clone());
        let mut settings = Settings::new("durable counter", id, members, dir.join(id.to_string()));
        settings.listener = Some(listener);
        nodes.push(Node::start(settings, Counter::default())?);
    }
    Ok(nodes)
}

/// Tries the nodes in turn until one succeeds. Returns that node's id and the count. Retrying is
/// safe because requests are idempotent: see [`Counter`].
fn ask(
    nodes: &[Node<Counter>],
    request: impl Fn(&Node<Counter>) -> Result<u64, RequestError>,
) -> Result<(NodeId, u64), String> {
    let mut last_error = String::new();
    for node in nodes.iter().cycle().take(MAX_ATTEMPTS) {
        match request(node) {
            Ok(count) => return Ok((node.id(), count)),
            Err(why) => last_error = format!("all nodes failed: {why}"),
        }
        thread::sleep(Duration::from_millis(10));
    }
    Err(last_error)
}
