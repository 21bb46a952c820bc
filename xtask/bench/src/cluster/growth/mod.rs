//! `cargo xtask bench growth`: how the CPU time of a request grows with its size.
//!
//! Each case runs at one size and at ten times that size, as root and as a limited user. A linear
//! cost grows about tenfold, and a quadratic one a hundredfold.

mod leases;
mod transactions;
mod trial;
mod users;
mod watches;

use std::path::{Path, PathBuf};
use std::time::Duration;

use kv_testkit::Cluster;
use xtask::failure::Failure;
use xtask::workspace::{self, Profile};

use self::trial::{Case, Trial};

#[derive(clap::Args, Debug)]
pub(crate) struct Options {
    /// Run only the cases whose names contain one of these texts
    filters: Vec<String>,
    /// Measure this kv-server binary instead of a new release build
    #[arg(long, value_name = "PATH")]
    server: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let filters = &options.filters;
    let mut cases = [transactions::CASES, leases::CASES, watches::CASES, users::CASES].concat();
    cases.retain(|(name, ..)| filters.is_empty() || filters.iter().any(|it| name.contains(it)));
    if cases.is_empty() {
        return Err(Failure::new(format!("no case matches {filters:?}: omit the filters")));
    }

    let server = match &options.server {
        Some(server) => server.clone(),
        None => workspace::build_programs(Profile::ReleaseLto)?.server,
    };

    println!("| case | N | root: ms at N/10, at N | growth | limited user | growth |");
    println!("| --- | --- | --- | --- | --- | --- |");
    for case @ (name, size, _) in cases {
        let small = measure(&server, case, size / 10)?;
        let large = measure(&server, case, size)?;

        let [root, limited] = [0, 1].map(|user| cells(small[user], large[user]));
        println!("| {name} | {size} | {root} | {limited} |");
    }
    Ok(())
}

/// Returns the CPU time of a case for root and for the limited user, each on a new node.
fn measure(server: &Path, (_, _, case): Case, size: usize) -> Result<[Duration; 2], Failure> {
    let as_user = |user| {
        let mut cluster = Cluster::unstarted(1).with_program(server);
        cluster.start_all();
        case(&mut Trial::new(&cluster, user)?, size)
    };
    Ok([as_user("root")?, as_user(trial::LIMITED_USER)?])
}

fn cells(small: Duration, large: Duration) -> String {
    let growth = large.div_duration_f64(small);
    let [small, large] = [small, large].map(|time| time.as_secs_f64() * 1000.0);
    format!("{small:.1}, {large:.1} | {growth:.0}")
}
