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
use flags::whole;
use kv_testkit::Cluster;
use serde_json::Value;
use xtask::failure::{Context, Failure};
use xtask::workspace;

use super::server::{Server, ServerOptions};
use super::system::{Background, EtcdLoad, median};
use super::{EtcdClient, new_folder, or_keep, values};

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

struct Trial {
    cluster: Cluster,
    leader: usize,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let systems = options.servers.find_or_build()?;
    let directory = workspace::target_directory()?;
    for fault in &options.faults {
        let mut results = vec![(Vec::new(), 0); systems.len()];
        for _ in 0..options.rounds {
            for (server, (millis, terms)) in systems.iter().zip(&mut results) {
                let name = server.name();
                let folder = new_folder(&directory)?;
                let outcome = Trial::start(server, folder.path())
                    .and_then(|it| it.suffer(*fault, options, folder.path()));
                let doing = |kept: &Path| format!("{name}, {fault:?}; see {}", kept.display());
                let (latency, elections) = or_keep(outcome, folder, doing)?;
                millis.push(latency);
                *terms += elections;
            }
        }
        let fault = fault.to_possible_value().map(|it| it.get_name().to_owned());
        for (server, (millis, terms)) in systems.iter().zip(results) {
            let name = server.name();
            let (fault, each) = (fault.as_deref().unwrap_or_default(), format!("{millis:.1?}"));
            println!("{fault:<12} {name} {:>8.1} ms  of {each}, {terms} new terms", median(millis));
        }
    }
    Ok(())
}

impl Trial {
    fn start(server: &Server, folder: &Path) -> Result<Self, Failure> {
        let cluster = server.start(3, folder, None)?;
        for address in &cluster.endpoints() {
            put_until_accepted(address)?;
        }
        let leads = |status: Value| status["leader"] == status["header"]["member_id"];
        let leader =
            cluster.numbers().find(|node| status(&cluster.client_address(*node)).is_ok_and(leads));
        Ok(Self { cluster, leader: leader.ok_or(Failure::new("no member leads"))? })
    }

    /// Returns the client's median wait in milliseconds, and the number of new terms.
    fn suffer(
        mut self,
        fault: Fault,
        options: &Options,
        folder: &Path,
    ) -> Result<(f64, u64), Failure> {
        let seconds = options.seconds;
        let leader = self.cluster.client_address(self.leader);
        let follower = self.cluster.client_address(self.leader % self.cluster.size() + 1);
        let (first_term, duration) = (term(&follower)?, Duration::from_secs(seconds));
        let millis = match fault {
            Fault::SlowLeader => {
                let slow = slow_down(self.cluster.pid(self.leader), folder)?;
                beside(vec![slow], || puts(&follower, SLOW_SINCE).and(puts(&follower, duration)))?
            }
            Fault::SlowDisks => {
                let slow =
                    self.cluster.numbers().map(|node| slow_down(self.cluster.pid(node), folder));
                beside(slow.collect::<Result<_, _>>()?, || puts(&follower, duration))?
            }
            Fault::DeadLeader => {
                // A follower's timer has a random phase, which a recent election would fix.
                puts(&follower, Duration::from_secs(2))?;
                let killed_at = Instant::now();
                self.cluster.kill(self.leader);
                put_until_accepted(&follower)?;
                killed_at.elapsed().as_secs_f64() * 1e3
            }
            Fault::Flood | Fault::FullLoad => {
                let value_size = if fault == Fault::Flood { "65536" } else { "256" };
                let mut load =
                    EtcdLoad::new(EtcdClient::Lean, options.etcd_load.as_deref())?.command();
                load.args(["--endpoints", &leader, "--workload=put", "--value-size", value_size]);
                load.args(["--keys=100", "--connections=10", "--in-flight=100"]);
                load.arg(format!("--seconds={}", seconds + TIMEOUT.as_secs() * 2));
                let load = Background::start(&mut load, &folder.join("load.log"))?;
                sleep(Duration::from_secs(2));
                beside(vec![load], || puts(&leader, duration))?
            }
        };
        Ok((millis, term(&follower)? - first_term))
    }
}

/// Measures while these processes run. A figure without them would be flattering.
fn beside(
    mut processes: Vec<Background>,
    measure: impl FnOnce() -> Result<f64, Failure>,
) -> Result<f64, Failure> {
    let millis = measure()?;
    let all_run = processes.iter_mut().all(Background::is_running);
    all_run.then_some(millis).ok_or(Failure::new("the load or strace has exited early"))
}

fn slow_down(pid: u32, folder: &Path) -> Result<Background, Failure> {
    let mut strace = Command::new("strace");
    strace.args(["-qq", "-f", "-o", "/dev/null", "-e", "trace=fsync,fdatasync", "-e"]);
    strace.args(["inject=fsync,fdatasync:delay_enter=200000", "-p", &pid.to_string()]);
    Background::start(&mut strace, &folder.join("strace.log"))
}

/// Returns the median latency of puts in milliseconds. A put that fails counts with its retries.
fn puts(address: &str, duration: Duration) -> Result<f64, Failure> {
    let (ends_at, mut millis) = (Instant::now() + duration, Vec::new());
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
    post(address, ("kv/put", &format!(r#"{{"key":"{key}","value":"{value}"}}"#)), timeout)
}

fn status(address: &str) -> Result<Value, Failure> {
    post(address, ("maintenance/status", "{}"), TIMEOUT)
}

fn term(address: &str) -> Result<u64, Failure> {
    let status = status(address)?;
    let term = status["raftTerm"].as_str().and_then(|term| term.parse().ok());
    term.ok_or_else(|| Failure::new(format!("a status without a term: {status}")))
}

fn post(address: &str, (call, body): (&str, &str), timeout: Duration) -> Result<Value, Failure> {
    let head = format!("POST /v3/{call} HTTP/1.0\r\nHost: {address}");
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let (mut response, failed) = (String::new(), || format!("{call} has failed at {address}"));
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
