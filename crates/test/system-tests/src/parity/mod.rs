//! `cargo xtask parity`: checks that Quorate serves on poor hardware wherever etcd does.
//!
//! A seed selects a [`condition`]. Under it, a [`trial`] starts the [`members`] of one subject,
//! runs the [`workload`] and checks its [`history`]. The [`verdict`] compares the subjects.
//!
//! # Faults
//!
//! The faults affect all members, and are never healed. Disks and links are slow from the start,
//! and the other faults begin once the cluster has formed.
//!
//! - Syncs take 20 ms to 2 s, whatever their size. strace delays them, and the data is on a tmpfs.
//! - Round trips take 20 to 400 ms. A router in the test holds back the packets between the
//!   members' network namespaces. A client's own connection is fast.
//! - Links carry 2, 5 or 20 Mbit/s. The router drops what would queue for more than 250 ms. The MTU
//!   is 9000, and TCP uses CUBIC.
//! - Each member is paused periodically with SIGSTOP. A real CPU quota would affect the two
//!   programs unequally.
//! - The name server stops responding. Lease renewals then go directly to the leader, because
//!   etcd's followers cannot forward them.
//!
//! If a put is faster than the sync and the link allow, a fault has had no effect, and the command
//! fails.
//!
//! # A trial
//!
//! Each member has a watcher, and three clients that put, read and renew a lease with pauses of two
//! seconds. One more client puts 300 KB with pauses of five seconds. Requests have a deadline of 15
//! seconds. A cluster *serves* if it completes each of these phases within 50 seconds. A phase
//! that creates a data directory also gets the time of 60 syncs, and a replacement the time that
//! its data needs on half of the link.
//!
//! 1. The cluster forms, and every member accepts a put.
//! 2. All clients make progress for ten seconds without an error.
//! 3. The leader is killed, its clients move to another member, and the previous phase is repeated.
//! 4. Both survivors return all keys, and a lease that nobody has renewed has expired.
//! 5. On a thin link, Quorate's killed member starts again without its data. The clients keep
//!    making progress, the member returns all keys, and no election happens until then. etcd is
//!    spared this phase, so that a failure there cannot excuse one of Quorate in an earlier phase.
//!    So is a condition without DNS, under which the member could not find the others.
//!
//! The command fails if etcd always serves and Quorate fails two of up to three trials, except for
//! `KNOWN_LOSSES`. It also fails on any wrong result from Quorate: a stale read, a skipped,
//! duplicate or reordered event, or an early expiry.
//!
//! # Limits
//!
//! The verdict ignores latency and failover time. There is no heavy load or TLS. A lack of
//! CPU time adds a fault to every condition, so use an otherwise idle machine; seed 0 shows the
//! machine's own latency. Forty conditions take about twelve minutes.

mod condition;
mod history;
mod members;
mod random;
pub(crate) mod trial;
mod verdict;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::{fs, thread};

use clap::Args;
use kv_testkit::{Need, programs, require};
use units::whole;
use xtask::failure::{Context, Failure};
use xtask::workspace::{Profile, build_programs, succeed};

use self::condition::Condition;
use self::trial::Trial;
use self::verdict::{Comparison, Subject, TABLE_HEADER};

/// The seeds and subjects whose loss is tolerated. Explain each in the known issues.
const KNOWN_LOSSES: &[(u64, Subject)] = &[];

/// The options of `cargo xtask parity`.
#[derive(Args, Clone, Debug)]
pub(crate) struct Options {
    /// The conditions to test, such as 3,10-12. Seed 0 has no fault
    #[arg(long, default_value = "1-40", value_delimiter = ',', value_parser = seed_range)]
    seeds: Vec<RangeInclusive<u64>>,
    /// How many conditions run concurrently, with three clusters each
    #[arg(long, default_value = "4", value_parser = whole(1..=64_usize))]
    jobs: usize,
    /// Test this kv-server instead of a release build
    #[arg(long, value_name = "BINARY")]
    server: Option<PathBuf>,
    /// Compare with this etcd instead of building 3.7
    #[arg(long, value_name = "BINARY")]
    etcd: Option<PathBuf>,
    /// Also keep the logs of conditions under which every cluster has served
    #[arg(long)]
    keep_logs: bool,
}

fn seed_range(text: &str) -> Result<RangeInclusive<u64>, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) if first <= last => Ok(first.into()..=last.into()),
        _ => Err("expected a seed from 0 to 65535, or a range such as 1-40".into()),
    }
}

/// Prints progress to standard error, and the table to standard output.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    require(Need::Mounts);
    require(Need::NetworkNamespaces);
    require(Need::Tracing);
    require(Need::Tool("nsenter"));

    let server = match &options.server {
        Some(server) => server.clone(),
        None => build_programs(Profile::ReleaseLto)?.server,
    };
    let etcd = options.etcd.clone().map_or_else(crate::etcd::build_latest_server, Ok)?;
    for program in [&server, &etcd] {
        succeed(programs::command(program).arg("--version").stdout(std::io::stderr()))?;
    }

    let logs = tempfile::Builder::new().prefix("kv-parity-").tempdir();
    let logs = logs.context(|| "cannot create a temporary directory".into())?.keep();
    eprintln!("writing logs to {}", logs.display());

    let campaign = Campaign { options, server: &server, etcd: &etcd, logs: &logs };
    let results = campaign.compare_all();

    // The removal succeeds only if the directory is empty.
    if fs::remove_dir(&logs).is_err() {
        eprintln!("logs are kept in {}", logs.display());
    }
    report(&results)
}

type Results = BTreeMap<u64, Result<Comparison, Failure>>;

struct Campaign<'a> {
    options: &'a Options,
    server: &'a Path,
    etcd: &'a Path,
    logs: &'a Path,
}

impl Campaign<'_> {
    fn compare_all(&self) -> Results {
        // The slowest disks take longest, so they go first, and the jobs finish together.
        let seeds = self.options.seeds.iter().cloned().flatten();
        let queue: BTreeSet<_> = seeds.map(|seed| (Condition::draw(seed).sync, seed)).collect();
        let queue = Mutex::new(queue);
        let take_next = || queue.lock().unwrap().pop_last();

        let results = Mutex::new(Results::new());
        thread::scope(|scope| {
            for _ in 0..self.options.jobs {
                scope.spawn(|| {
                    while let Some((_, seed)) = take_next() {
                        let result = self.compare(seed);
                        results.lock().unwrap().insert(seed, result);
                    }
                });
            }
        });
        results.into_inner().unwrap()
    }

    fn compare(&self, seed: u64) -> Result<Comparison, Failure> {
        let logs = self.logs.join(format!("seed-{seed}"));
        let known = KNOWN_LOSSES.iter().filter(|(known, _)| *known == seed);
        let mut comparison = Comparison::new(known.map(|(_, subject)| *subject).collect());

        let mut round = 1;
        while !comparison.pending().is_empty() {
            // The subjects run side by side, so that other load on the machine affects them alike.
            let mut trials = Vec::new();
            for subject in comparison.pending() {
                let program = if subject == Subject::Etcd { self.etcd } else { self.server };
                let directory = logs.join(format!("{subject:?}-{round}"));
                let trial = Trial { seed, subject, program: program.into(), directory };
                trials.push(thread::spawn(move || (subject, trial.run())));
            }

            let outcomes: Vec<_> = trials.into_iter().map(|trial| trial.join().unwrap()).collect();
            for (subject, outcome) in outcomes {
                comparison.record(subject, outcome?);
            }
            eprintln!("round {round}: {}", row(seed, &comparison));
            round += 1;
        }

        let have_all_served = Subject::ALL.iter().all(|it| comparison.has_always_served(*it));
        if have_all_served && !self.options.keep_logs {
            fs::remove_dir_all(&logs).context(|| format!("cannot remove {}", logs.display()))?;
        }
        Ok(comparison)
    }
}

fn row(seed: u64, comparison: &Comparison) -> String {
    let cells = Subject::ALL.map(|subject| comparison.cell(subject));
    format!("| {seed} | {} | {} |", Condition::draw(seed), cells.join(" | "))
}

fn report(results: &Results) -> Result<(), Failure> {
    let mut problems = Vec::new();

    println!("{TABLE_HEADER}");
    for (seed, result) in results {
        match result {
            Ok(comparison) => {
                println!("{}", row(*seed, comparison));
                if comparison.has_failed() {
                    problems.push(format!("seed {seed} has a loss or a wrong result"));
                }
            }
            Err(failure) => problems.push(failure.to_string()),
        }
    }

    let [etcd, etcd_flags, defaults] = Subject::ALL.map(|subject| {
        results.values().flatten().filter(|it| it.has_always_served(subject)).count()
    });
    println!("| | conditions served in every trial | {etcd} | {etcd_flags} | {defaults} |");
    println!("\nThe figures are the median put latency / the time from the kill to the next put.");

    if etcd == 0 {
        problems.push("etcd has served under no condition, so nothing was compared".into());
    }
    if problems.is_empty() { Ok(()) } else { Err(Failure::new(problems.join("; "))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_single_or_a_range_that_is_not_empty() {
        assert_eq!(seed_range("7"), Ok(7..=7));
        assert_eq!(seed_range("1-40"), Ok(1..=40));
        assert!(seed_range("40-1").is_err());
    }
}
