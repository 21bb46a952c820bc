//! `cargo xtask sim` and `cargo xtask model`: build `raft-sim` and `raft-model` with optimisations
//! and assertions, and pass the arguments on. Runs with injected bugs use a patched copy of the
//! sources, which [`campaigns`] makes.

mod campaigns;

use std::env;
use std::hash::{BuildHasher, RandomState};
use std::process::ExitCode;

use xtask::failure::{self, Failure};
use xtask::workspace::{self, succeed};

/// How long each simulation runs in [`run_fresh_seeds`].
const FRESH_MINUTES: &str = "5";

fn main() -> ExitCode {
    let words: Vec<_> = env::args().skip(1).collect();
    let words: Vec<_> = words.iter().map(String::as_str).collect();

    failure::exit_code(match words.as_slice() {
        ["sim", "--etcd-bugs"] => campaigns::find_etcd_bugs(),
        ["sim", arguments @ ..] => simulate(arguments),
        ["model", "--mutations"] => check_mutated_models(),
        ["model", arguments @ ..] => check_model(arguments),
        // Steps of `cargo xtask ci --release`.
        ["mutations"] => campaigns::run_all(),
        ["fresh-seeds"] => run_fresh_seeds(),
        _ => Err(Failure::new("expected sim, model, mutations or fresh-seeds")),
    })
}

fn simulate(arguments: &[&str]) -> Result<(), Failure> {
    let run = ["run", "--profile", "sim", "--package", "raft-sim", "--"];
    let injects_bugs = arguments.iter().any(|it| it.starts_with("--mutation"));

    let mut sim = if injects_bugs { campaigns::cargo(&run)? } else { workspace::cargo(&run) };
    succeed(sim.args(arguments))
}

fn check_model(arguments: &[&str]) -> Result<(), Failure> {
    let mut model = workspace::cargo(&["run", "--profile", "sim", "--package", "raft-model", "--"]);
    succeed(model.args(arguments))
}

/// Checks that the model checker finds the bugs that are injected into the core.
fn check_mutated_models() -> Result<(), Failure> {
    let mut test = campaigns::cargo(&["test", "--profile", "sim", "--package", "raft-model"])?;
    succeed(test.args(["--features", "core-mutations", "--test", "core_mutations"]))
}

/// Runs both simulations from a random seed on, and prints the commands that repeat the runs.
fn run_fresh_seeds() -> Result<(), Failure> {
    // Far beyond the seeds of the tests, and still short enough to type.
    let from = 1_000_000_000 + RandomState::new().hash_one(()) % 1_000_000_000_000;

    // The second simulation runs even if the first one fails.
    let outcomes = ["", "--server "].map(|kind| {
        let arguments = format!("{kind}--from {from} --minutes {FRESH_MINUTES}");
        println!("cargo xtask sim {arguments}");
        simulate(&arguments.split(' ').collect::<Vec<_>>())
    });
    outcomes.into_iter().collect()
}
