//! Measures writes during the saves of a large state, and the memory of a very slow follower.
//!
//! ```text
//! cargo run --profile release-lto -p raft-node --example large-state -- DIR [STATE_MIB]
//! ```
//!
//! Three processes replicate a state of 1024 MiB. Node 1 leads, and overwrites it three times, in
//! commands of 64 KiB. Node 3 sleeps for 150 ms in each command. This needs about 14 times the size
//! of the state in DIR, which must not exist, and is removed afterwards.

use std::collections::VecDeque;
use std::error::Error;
use std::io::{self, Read, Write};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use raft_node::{Node, NodeId, Settings, StateMachine, View};

const PAGE_BYTES: usize = 64 << 10;
const IN_FLIGHT: usize = 8;

/// A clone shares the pages, so it is a cheap view.
#[derive(Clone)]
struct Pages {
    pages: Vec<Arc<[u8]>>,
    delay: Duration,
}

impl StateMachine for Pages {
    type Answer = ();

    /// A command is a page, which begins with its number.
    fn apply(&mut self, command: &[u8]) {
        thread::sleep(self.delay);

        let number = command.first_chunk().map_or(0, |bytes| u32::from_le_bytes(*bytes));
        if let Some(page) = self.pages.get_mut(number as usize) {
            // Only a page that a view shares is copied.
            Arc::make_mut(page).copy_from_slice(command);
        }
    }

    fn save(&self, file: &mut impl Write) -> io::Result<()> {
        self.pages.iter().try_for_each(|page| file.write_all(page))
    }

    fn restore(file: &mut impl Read) -> io::Result<Self> {
        let mut pages = Vec::new();
        loop {
            let mut page = Vec::new();
            if file.take(PAGE_BYTES as u64).read_to_end(&mut page)? == 0 {
                return Ok(Self { pages, delay: Duration::ZERO });
            }
            pages.push(page.into());
        }
    }

    fn snapshot_view(&self) -> View<'_> {
        View::of(self.clone())
    }
}

/// Returns a page that does not compress.
fn noise() -> Vec<u8> {
    let next = |x: &u64| Some(x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    std::iter::successors(Some(1), next).map(|x| x.to_be_bytes()[0]).take(PAGE_BYTES).collect()
}

fn start(id: u64, dir: &str, page_count: u32) -> Result<Node<Pages>, Box<dyn Error>> {
    let port = env::var("LARGE_STATE_PORT").map_or(Ok(7500), |port| port.parse::<u64>())?;
    let members = (1..=3).map(|id| (id, format!("127.0.0.1:{}", port + id)));
    let mut settings = Settings::new("large state", id, members, format!("{dir}/{id}"));
    // The three nodes share one disk.
    settings.election_timeout = (Duration::from_secs(1), Duration::from_secs(2));

    let page = noise();
    let delay = Duration::from_millis(if id == 3 { 150 } else { 0 });
    let pages = (0..page_count).map(|_| page.as_slice().into()).collect();
    Ok(Node::start(settings, Pages { pages, delay })?)
}

/// The writes that completed during saves, or those that completed between them.
#[derive(Default)]
struct Phase {
    time: Duration,
    latencies: Vec<Duration>,
}

impl Phase {
    fn print(self, name: &str) {
        let Self { time, mut latencies } = self;
        latencies.sort();
        let Some(longest) = latencies.last() else { return };

        let rate = latencies.len() as u128 * 1000 / time.as_millis().max(1);
        let median = latencies[latencies.len() / 2];
        println!("{name}: {time:.1?}, {rate} writes/s, median {median:.1?}, longest {longest:.0?}");
    }
}

/// Writes `count` commands, and prints their latencies during saves and between them.
fn write(node: &Node<Pages>, count: u32, page_count: u32) -> Result<(), Box<dyn Error>> {
    let mut page = noise();
    let mut in_flight = VecDeque::new();
    let begun = Instant::now();
    let mut between_saves = Phase::default();
    let mut during_saves = Phase::default();
    let mut last_completed = begun;

    for number in 0..count {
        page[..4].copy_from_slice(&(number % page_count).to_le_bytes());
        in_flight.push_back((Instant::now(), node.submit(page.as_slice())));

        if in_flight.len() == IN_FLIGHT
            && let Some((sent, pending)) = in_flight.pop_front()
        {
            pending.wait()?;

            let is_saving = node.status()?.is_saving;
            let phase = if is_saving { &mut during_saves } else { &mut between_saves };
            phase.latencies.push(sent.elapsed());
            phase.time += last_completed.elapsed();
            last_completed = Instant::now();
        }
    }

    println!("node 1 saved {} times in {:.0?}", node.status()?.saves, begun.elapsed());
    between_saves.print("between saves");
    during_saves.print("during saves");
    Ok(())
}

/// Prints the node's progress, and the peak memory of its process.
fn report(node: &Node<Pages>) -> Result<(), Box<dyn Error>> {
    let status = node.status()?;
    let process = fs::read_to_string("/proc/self/status")?;
    let peak = process.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let peak_mib = peak.ok_or("the peak memory is unknown")?.trim().parse::<u64>()? / 1024;

    let id = node.id().get();
    let applied = status.applied;
    let last = status.node.raft.last.index;
    println!("node {id} applied {applied} of {last} entries; peak memory {peak_mib} MiB");
    Ok(())
}

/// Runs a child process until the parent closes its standard input.
fn follow(node: &Node<Pages>) -> Result<(), Box<dyn Error>> {
    // Node 1 measures, so it must lead. A read succeeds once some node is elected.
    while node.read(|_| ()).is_err() {}
    _ = node.transfer_leadership(Some(NodeId::new(1)));

    io::copy(&mut io::stdin(), &mut io::sink())?;
    report(node)?;

    // Exit without the final save of a graceful shutdown.
    std::process::exit(0);
}

fn main() -> Result<(), Box<dyn Error>> {
    env_logger::init();

    let args: Vec<String> = env::args().skip(1).collect();
    let Some(dir) = args.first().filter(|dir| !dir.starts_with('-')) else {
        return Err("usage: large-state DIR [STATE_MIB]".into());
    };
    let state_mib: u16 = args.get(1).map_or(Ok(1024), |mib| mib.parse())?;
    let page_count = 16 * u32::from(state_mib.max(1));

    if let Ok(id) = env::var("LARGE_STATE_FOLLOWER") {
        let node = start(id.parse()?, dir, page_count)?;
        return follow(&node);
    }

    fs::create_dir(dir).map_err(|error| format!("cannot create {dir}: {error}"))?;
    let follower = |id| {
        let mut command = Command::new(env::current_exe()?);
        command.args(&args).env("LARGE_STATE_FOLLOWER", id).stdin(Stdio::piped()).spawn()
    };
    let followers = [follower("2")?, follower("3")?];
    let node = start(1, dir, page_count)?;

    // Wait until this node leads.
    node.changes().find(|cluster| cluster.leader == Some(node.id()));
    write(&node, 3 * page_count, page_count)?;
    report(&node)?;

    for mut follower in followers {
        // `wait` closes the child's standard input, which tells it to exit.
        follower.wait()?;
    }
    node.stop();
    Ok(fs::remove_dir_all(dir)?)
}
