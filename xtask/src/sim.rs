//! `cargo xtask sim`: simulates whole clusters, one per seed. This builds `raft-sim` with
//! optimisations and assertions, and passes the arguments on.

use std::hash::{BuildHasher, RandomState};
use std::process::Command;

use crate::failure::{Context, Failure};
use crate::mutations;
use crate::workspace::{self, succeed};

/// Arguments of [`run_briefly`], for clusters and for whole servers. Each run takes about fifteen
/// seconds. The tests of `raft-sim` run the first 80 seeds of servers.
const BRIEFLY: [&[&str]; 2] =
    [&["--seeds", "1000"], &["--server", "--from", "80", "--seeds", "30"]];

/// How long each simulation runs in [`run_fresh_seeds`].
const FRESH_MINUTES: &str = "5";

/// Runs `raft-sim` with these arguments. `--help` lists them.
pub fn run(arguments: &[String]) -> Result<(), Failure> {
    if arguments == ["--etcd-bugs"] {
        return mutations::find_etcd_bugs();
    }
    let build = ["run", "--profile", "sim", "--package", "raft-sim"];
    let names_mistakes = |it: &String| it.starts_with("--mutation") || it.starts_with("--plant");
    let mut sim = if arguments.iter().any(names_mistakes) {
        mutations::cargo(&build)?
    } else {
        workspace::cargo(&build)
    };
    let status = sim.arg("--").args(arguments).status();
    let status = status.context(|| "cannot run the simulation".into())?;
    if status.success() {
        return Ok(());
    }
    Err(Failure::new("the simulation did not end well: see above"))
}

/// Runs a few seeds with the program that the tests have already built. It is slower than that of
/// [`run`], but building another one would take longer than the seeds.
pub fn run_briefly() -> Result<(), Failure> {
    let simulator = workspace::build_simulator()?;
    BRIEFLY.iter().try_for_each(|arguments| succeed(Command::new(&simulator).args(*arguments)))
}

/// Runs both simulations from a random seed on, and prints the commands that repeat the runs.
pub fn run_fresh_seeds() -> Result<(), Failure> {
    // Far beyond the seeds of the tests, and still short enough to type.
    let from = 1_000_000_000 + RandomState::new().hash_one(()) % 1_000_000_000_000;
    let outcomes = ["", "--server "].map(|kind| {
        let arguments = format!("{kind}--from {from} --minutes {FRESH_MINUTES}");
        println!("cargo xtask sim {arguments}");
        run(&arguments.split(' ').map(str::to_owned).collect::<Vec<_>>())
    });
    outcomes.into_iter().collect()
}
