//! `cargo xtask parity`: checks that Quorate serves on poor hardware wherever etcd does.
//!
//! A seed selects a [`condition`]. Under it, a [`trial`] starts the [`members`] of one subject,
//! runs the [`workload`] and checks its [`history`]. The [`verdict`] compares the subjects.
//! `docs/internals/testing.md` describes the method and its limits.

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
use flags::whole;
use kv_testkit::{Need, programs, require};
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
        None => build_programs(Profile::Release)?.server,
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
