//! `cargo xtask bench bad-days`: what a client sees of a slow disk, a dead leader and a flood.
//!
//! Both systems get the same flags, with etcd's timing. The client sends small puts as JSON, one at
//! a time. A slow disk is `strace`, which delays each sync of a process.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use base64::prelude::{BASE64_STANDARD, Engine};
use clap::ValueEnum;
use kv_testkit::Cluster;
use serde_json::Value;
use units::whole;
use xtask::failure::{Context, Failure};
use xtask::workspace;

use super::background::Background;
use super::etcd_load::{EtcdClient, EtcdLoad};
use super::numbers::median;
use super::server::{Server, ServerOptions};
use super::{run_dir, values};

/// The time limit for a request, and for a cluster to get a leader.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The pause between two puts.
const PAUSE: Duration = Duration::from_millis(10);

/// How long a client waits before it retries while the leader is dead.
const RETRY_AFTER: Duration = Duration::from_millis(300);

/// How long a disk has been slow when the measurement begins.
const SLOW_SINCE: Duration = Duration::from_secs(10);

/// Options of `cargo xtask bench bad-days`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// The faults to measure
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "slow-leader,dead-leader,flood"
    )]
    faults: Vec<Fault>,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 10, value_parser = whole(1_u64..=86_400))]
    seconds: u64,
    /// Number of runs for each fault; the median is reported
    #[arg(long, default_value_t = 3, value_parser = whole(1_u32..=100))]
    rounds: u32,
    #[command(flatten)]
    servers: ServerOptions,
    /// Run this lean load generator instead of building one
    #[arg(long, value_name = "BINARY")]
    etcd_load: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// A put at a follower, from ten seconds after the leader's syncs began to take 200 ms
    SlowLeader,
    /// The time from killing the leader to the next put at a follower
    DeadLeader,
    /// A put beside a thousand puts of 64 KiB in flight
    Flood,
    /// A put while the syncs of all members take 200 ms
    SlowDisks,
    /// A put beside a thousand small puts in flight
    FullLoad,
}

/// A new cluster, to which one fault is applied.
struct Trial {
    cluster: Cluster,
    leader: usize,
}

/// What the client saw of one trial.
struct Effect {
    latency_ms: f64,
    new_terms: u64,
}

/// Prints one line for each fault and system.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let servers = options.servers.find_or_build()?;

    for &fault in &options.faults {
        // The systems alternate, so that both see the same state of the machine.
        let mut results: Vec<_> = servers.iter().map(|server| (server, Vec::new())).collect();
        for _ in 0..options.rounds {
            for (server, effects) in &mut results {
                effects.push(run_trial(server, fault, options)?);
            }
        }

        for (server, effects) in &results {
            print_line(fault, server, effects);
        }
    }
    Ok(())
}

fn run_trial(server: &Server, fault: Fault, options: &Options) -> Result<Effect, Failure> {
    let directory = run_dir::create(&workspace::target_directory()?)?;
    let effect = Trial::start(server, directory.path())
        .and_then(|trial| trial.inject(fault, options, directory.path()));

    run_dir::keep_on_failure(effect, directory, |kept| {
        format!("{}, {fault:?}; see {}", server.name(), kept.display())
    })
}

fn print_line(fault: Fault, server: &Server, effects: &[Effect]) {
    let fault = fault.to_possible_value().unwrap_or_default();
    let latencies: Vec<f64> = effects.iter().map(|effect| effect.latency_ms).collect();
    let new_terms: u64 = effects.iter().map(|effect| effect.new_terms).sum();

    println!(
        "{:<12} {} {:>8.1} ms  of {latencies:.1?}, {new_terms} new terms",
        fault.get_name(),
        server.name(),
        median(latencies.iter().copied())
    );
}

impl Trial {
    fn start(server: &Server, directory: &Path) -> Result<Self, Failure> {
        let cluster = server.start(3, directory, None)?;
        for address in &cluster.endpoints() {
            put_until_accepted(address)?;
        }

        let leads = |status: Value| status["leader"] == status["header"]["member_id"];
        let leader =
            cluster.numbers().find(|node| status(&cluster.client_address(*node)).is_ok_and(leads));
        Ok(Self { cluster, leader: leader.ok_or(Failure::new("no member leads"))? })
    }

    fn inject(
        mut self,
        fault: Fault,
        options: &Options,
        directory: &Path,
    ) -> Result<Effect, Failure> {
        let leader = self.cluster.client_address(self.leader);
        let follower = self.cluster.client_address(self.leader % self.cluster.size() + 1);
        let first_term = term(&follower)?;
        let duration = Duration::from_secs(options.seconds);

        let latency_ms = match fault {
            Fault::SlowLeader => {
                let slow = delay_syncs(self.cluster.pid(self.leader), directory)?;
                while_running(vec![slow], || {
                    median_put_latency(&follower, SLOW_SINCE)
                        .and(median_put_latency(&follower, duration))
                })?
            }
            Fault::SlowDisks => {
                let slow = self
                    .cluster
                    .numbers()
                    .map(|node| delay_syncs(self.cluster.pid(node), directory));
                while_running(slow.collect::<Result<_, _>>()?, || {
                    median_put_latency(&follower, duration)
                })?
            }
            Fault::DeadLeader => {
                // Right after an election, the followers' timers would always have the same phase.
                median_put_latency(&follower, Duration::from_secs(2))?;

                let killed_at = Instant::now();
                self.cluster.kill(self.leader);
                put_until_accepted(&follower)?;
                killed_at.elapsed().as_secs_f64() * 1e3
            }
            Fault::Flood | Fault::FullLoad => {
                let value_size = if fault == Fault::Flood { "65536" } else { "256" };
                let load = start_load(&leader, value_size, options, directory)?;
                sleep(Duration::from_secs(2));
                while_running(vec![load], || median_put_latency(&leader, duration))?
            }
        };

        Ok(Effect { latency_ms, new_terms: term(&follower)? - first_term })
    }
}

/// Keeps a thousand puts in flight, for longer than the measurement takes.
fn start_load(
    leader: &str,
    value_size: &str,
    options: &Options,
    directory: &Path,
) -> Result<Background, Failure> {
    let mut load = EtcdLoad::new(EtcdClient::Lean, options.etcd_load.as_deref())?.command();
    load.args(["--endpoints", leader, "--workload=put", "--value-size", value_size]);
    load.args(["--keys=100", "--connections=10", "--in-flight=100"]);
    load.arg(format!("--seconds={}", options.seconds + TIMEOUT.as_secs() * 2));

    Background::start(&mut load, &directory.join("load.log"))
}

/// Measures while these processes run. A figure without them would be flattering.
fn while_running(
    mut processes: Vec<Background>,
    measure: impl FnOnce() -> Result<f64, Failure>,
) -> Result<f64, Failure> {
    let millis = measure()?;
    if !processes.iter_mut().all(Background::is_running) {
        return Err(Failure::new("the load or strace has exited early"));
    }
    Ok(millis)
}

fn delay_syncs(pid: u32, directory: &Path) -> Result<Background, Failure> {
    let mut strace = Command::new("strace");
    strace.args(["-qq", "-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e"]);
    strace.args(["inject=fsync,fdatasync:delay_enter=200000", "-p", &pid.to_string()]);
    Background::start(&mut strace, &directory.join("strace.log"))
}

/// Returns the median latency of puts in milliseconds. A put that fails counts with its retries.
fn median_put_latency(address: &str, duration: Duration) -> Result<f64, Failure> {
    let ends_at = Instant::now() + duration;
    let mut millis = Vec::new();

    while Instant::now() < ends_at {
        let began = Instant::now();
        if put(address, TIMEOUT).is_err() {
            put_until_accepted(address)?;
        }
        millis.push(began.elapsed().as_secs_f64() * 1e3);
        sleep(PAUSE);
    }
    Ok(median(millis))
}

fn put_until_accepted(address: &str) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        match put(address, RETRY_AFTER) {
            Err(_) if began.elapsed() < TIMEOUT => sleep(PAUSE),
            done => return done.map(drop),
        }
    }
}

fn put(address: &str, timeout: Duration) -> Result<Value, Failure> {
    let key = BASE64_STANDARD.encode("small");
    let value = BASE64_STANDARD.encode(values::generate(5));
    post(address, "kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#), timeout)
}

fn status(address: &str) -> Result<Value, Failure> {
    post(address, "maintenance/status", "{}", TIMEOUT)
}

fn term(address: &str) -> Result<u64, Failure> {
    let status = status(address)?;
    let term = status["raftTerm"].as_str().and_then(|term| term.parse().ok());
    term.ok_or_else(|| Failure::new(format!("a status without a term: {status}")))
}

/// Calls etcd's JSON API on a new connection.
fn post(address: &str, call: &str, body: &str, timeout: Duration) -> Result<Value, Failure> {
    let head = format!("POST /v3/{call} HTTP/1.0\r\nHost: {address}");
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let failed = || format!("{call} has failed at {address}");

    let mut response = String::new();
    let exchanged = TcpStream::connect(address).and_then(|mut stream| {
        stream.set_read_timeout(Some(timeout))?;
        stream.write_all(request.as_bytes())?;
        stream.read_to_string(&mut response)
    });
    exchanged.context(failed)?;

    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => serde_json::from_str(body).context(failed),
        _ => Err(Failure::new(format!("{}: {response}", failed()))),
    }
}
