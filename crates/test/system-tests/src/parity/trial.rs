//! A trial: one run of the workload, on one subject under one condition.
//!
//! Each trial is a process with its own namespaces for the network, mounts and process IDs. Trials
//! therefore use the same addresses concurrently, reach nothing else, and leave nothing running.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{self, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{env, io, panic, thread};

use etcd_messages::{LeaseTimeToLiveRequest, LeaseTimeToLiveResponse};
use kv_testkit::grpc::Client;
use serde::{Deserialize, Serialize};
use xtask::failure::{Context, Failure};

use super::condition::Condition;
use super::members::{self, Members};
use super::verdict::{Outcome, Phase, Subject};
use super::workload::{Attempt, DEADLINE, RETRY_PAUSE, SMALL_BYTES, Workload, grant};

const NAMESPACES: [&str; 5] = ["--net", "--pid", "--fork", "--kill-child", "--mount-proc"];

/// How long a cluster may take to serve in each phase.
const PHASE_LIMIT: Duration = Duration::from_secs(50);

/// The start may take longer by this many syncs, which create the data directory.
const START_SYNCS: u32 = 60;

const ABANDONED_LEASE_TTL: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Trial {
    pub(super) seed: u64,
    pub(super) subject: Subject,
    pub(super) program: PathBuf,
    /// Receives the logs.
    pub(super) directory: PathBuf,
}

impl Trial {
    /// Runs the trial in a child process. An error means that the test itself does not work.
    pub(super) fn run(&self) -> Result<Outcome, Failure> {
        let log_path = self.directory.join("clients.log");
        let log = fs::create_dir_all(&self.directory).and_then(|()| File::create(&log_path));
        let log = log.context(|| format!("cannot create {}", log_path.display()))?;
        let this_program = env::current_exe().context(|| "cannot find this program".into())?;
        let trial = serde_json::to_string(self).context(|| "cannot encode a trial".into())?;

        let mut child = Command::new("unshare");
        child.args(NAMESPACES).arg(this_program).args(["parity-trial", &trial]).stderr(log);
        // etcd would send its peer traffic to a proxy that the environment names.
        child.env_clear().env("PATH", env::var_os("PATH").unwrap_or_default());

        let (lifeline, _held_open) = io::pipe().context(|| "cannot create a pipe".into())?;
        let output = child.stdin(lifeline).output().context(|| "cannot run unshare".into())?;
        serde_json::from_slice(&output.stdout)
            .map_err(|_| Failure::new(format!("a trial was aborted: see {}", log_path.display())))
    }
}

/// The child process of [`Trial::run`]. It receives a trial and prints the outcome, both as JSON.
pub(crate) fn run_in_namespaces(trial: &str) -> Result<(), Failure> {
    if process::id() != 1 {
        return Err(Failure::new("a trial needs its own namespaces: use `cargo xtask parity`"));
    }

    // A failed thread of the test must not look like a cluster that does not serve.
    panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        process::exit(1);
    }));

    // The first process of a namespace ignores Ctrl-C, so it exits when its parent's pipe closes.
    thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        process::exit(1);
    });

    let trial: Trial = serde_json::from_str(trial).context(|| "cannot decode the trial".into())?;
    let condition = Condition::draw(trial.seed);
    let mut members = Members::start(trial.subject, &trial.program, &condition, &trial.directory);
    let workload = Workload::new(condition.has_dns_outage);
    workload.log(&format!("started under: {condition}"));

    let result = run_phases(&workload, &mut members, &condition);
    if matches!(result, Err(Phase::BeforeKill | Phase::AfterKill)) {
        // A cluster that fails some requests may still reveal a lost write.
        let _ = workload.connect(1).and_then(|mut client| workload.read_all(&mut client));
    }

    let history = workload.history();
    for write in &history.writes {
        let minimum = condition.minimum_put_time(write.pair.value.len());
        let revision = write.pair.mod_revision;
        assert!(write.latency >= minimum, "revision {revision} was faster than the faults allow");
    }

    let outcome = match (history.first_violation(), result) {
        (Some(violation), _) => Outcome::Wrong(violation),
        (None, Err(phase)) => Outcome::Unavailable(phase),
        (None, Ok(killed)) => Outcome::Served {
            median_put: history.median_put_time(),
            failover: history.failover_time(killed),
        },
    };
    workload.log(&format!("outcome: {outcome}"));
    println!("{}", serde_json::json!(outcome));
    Ok(())
}

/// Returns when the leader was killed, or the phase in which the cluster did not serve.
fn run_phases(
    workload: &Arc<Workload>,
    members: &mut Members,
    condition: &Condition,
) -> Result<Duration, Phase> {
    let start_limit = PHASE_LIMIT + condition.sync * START_SYNCS;
    let start = TimeLimit::new(workload, Phase::Start, start_limit);
    for member in 1..=members::COUNT {
        start.retry(|| workload.put(&mut workload.connect(member)?, SMALL_BYTES))?;
    }
    let abandoned_lease = start.retry(|| grant(&mut workload.connect(1)?, ABANDONED_LEASE_TTL))?;
    let leader = start.retry(|| workload.find_leader())?;

    members.add_remaining_faults(condition);
    workload.start_clients(leader);
    let before_kill = TimeLimit::new(workload, Phase::BeforeKill, PHASE_LIMIT);
    before_kill.wait_for_service()?;

    let leader = before_kill.retry(|| workload.find_leader())?;
    workload.avoid(leader);
    members.kill(leader);
    let killed = workload.now();
    workload.log(&format!("killed the leader, member {leader}"));
    TimeLimit::new(workload, Phase::AfterKill, PHASE_LIMIT).wait_for_service()?;

    let checks = TimeLimit::new(workload, Phase::FinalChecks, PHASE_LIMIT);
    for member in workload.running_members() {
        checks.retry(|| workload.read_all(&mut workload.connect(member)?))?;
    }
    checks.retry(|| check_expired(workload, abandoned_lease))?;

    if let Some(megabits) = condition.megabits_per_second
        && !condition.has_dns_outage
        && members.subject != Subject::Etcd
    {
        // The clients' writes leave the new member about half of the leader's link.
        let bytes: usize = workload.history().writes.iter().map(|it| it.pair.value.len()).sum();
        let transfer = Duration::from_micros(2 * 8 * bytes as u64) / megabits;
        replace(workload, members, leader, start_limit + transfer)?;
    }
    Ok(killed)
}

/// Replaces the killed member, whose snapshot competes with the clients' writes for the link.
fn replace(
    workload: &Workload,
    members: &mut Members,
    member: u8,
    limit: Duration,
) -> Result<(), Phase> {
    let replacement = TimeLimit::new(workload, Phase::Replacement, limit);
    let term = replacement.retry(|| workload.highest_term())?;

    members.replace(member);
    workload.log(&format!("started member {member} without its data"));
    replacement.retry(|| Ok(members.confirm_rejoin(member)?))?;

    // The term is compared as soon as the transfer has ended. Afterwards there are three voters
    // again, of which two elect a new leader whenever the old one is paused for long enough.
    let transfer = || {
        let address = members::client_address(member);
        replacement.retry(|| workload.read_all(&mut Client::connect(&address)?))?;
        workload.log(&format!("member {member} has all keys"));

        if replacement.retry(|| workload.highest_term())? != term {
            workload.log("the replacement has caused an election");
            return Err(Phase::Replacement);
        }
        Ok(())
    };

    thread::scope(|scope| {
        let service = scope.spawn(|| replacement.wait_for_service());
        transfer().and(service.join().unwrap_or(Err(Phase::Replacement)))
    })
}

struct TimeLimit<'a> {
    workload: &'a Workload,
    phase: Phase,
    deadline: Instant,
}

impl<'a> TimeLimit<'a> {
    fn new(workload: &'a Workload, phase: Phase, limit: Duration) -> Self {
        Self { workload, phase, deadline: Instant::now() + limit }
    }

    fn retry<T>(&self, attempt: impl Fn() -> Attempt<T>) -> Result<T, Phase> {
        loop {
            match attempt() {
                Ok(value) => return Ok(value),
                Err(_) if Instant::now() < self.deadline => thread::sleep(RETRY_PAUSE),
                Err(error) => {
                    self.workload.log(&format!("giving up: {error}"));
                    return Err(self.phase);
                }
            }
        }
    }

    fn wait_for_service(&self) -> Result<(), Phase> {
        let since = self.workload.now();
        self.retry(|| {
            let unserved = self.workload.history().unserved_clients(since);
            if !unserved.is_empty() {
                return Err(format!("no steady service for {}", unserved.join(", ")).into());
            }
            Ok(())
        })
    }
}

fn check_expired(workload: &Workload, id: i64) -> Attempt {
    let mut client = workload.connect_for_leases(1)?;
    let request = LeaseTimeToLiveRequest { id, keys: false };
    let response: LeaseTimeToLiveResponse =
        client.call_within("/etcdserverpb.Lease/LeaseTimeToLive", &request, DEADLINE)?;

    if response.ttl >= 0 {
        return Err("a lease without renewals has not expired".into());
    }
    Ok(())
}
