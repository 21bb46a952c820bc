//! The `durable-counter` example loses nothing when it is killed. This binary is both the test and
//! the example, because Cargo does not tell a test where examples are built.

#[path = "../examples/durable-counter.rs"]
mod example;

use std::error::Error;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use libtest_mimic::{Arguments, Trial};

/// Number of lines that the first run prints before it is killed.
const LINES: usize = 8;

/// Set in the environment of the processes that run as the example.
const IS_EXAMPLE: &str = "DURABLE_COUNTER_EXAMPLE";

fn main() -> ExitCode {
    if std::env::var_os(IS_EXAMPLE).is_some() {
        return example::main();
    }

    let tests = vec![
        Trial::test("the_count_goes_on_after_the_whole_cluster_was_killed", || {
            Ok(the_count_goes_on_after_the_whole_cluster_was_killed()?)
        }),
        Trial::test("invalid_arguments_print_the_usage", || {
            Ok(invalid_arguments_print_the_usage()?)
        }),
    ];
    libtest_mimic::run(&Arguments::from_args(), tests).exit_code()
}

fn command() -> std::io::Result<Command> {
    let mut command = Command::new(std::env::current_exe()?);
    command.env(IS_EXAMPLE, "1");
    Ok(command)
}

/// Runs the example until it exits, or kills it after `lines` lines. Returns all of its output.
fn run(dir: &Path, args: &[&str], lines: usize) -> Result<Vec<String>, Box<dyn Error>> {
    let mut command = command()?;
    let mut child = command.arg(dir).args(args).stdout(Stdio::piped()).spawn()?;
    let mut output = BufReader::new(child.stdout.take().ok_or("it has an output")?).lines();
    let mut told: Vec<String> = output.by_ref().take(lines).collect::<Result<_, _>>()?;
    if told.len() == lines {
        child.kill()?; // SIGKILL: it cannot tidy up
        child.wait()?;
        for line in output {
            told.push(line?);
        }
    } else if !child.wait()?.success() {
        return Err("the example failed; what it said about it is above".into());
    }
    Ok(told)
}

/// The number at the end of a line.
fn count(line: Option<&String>) -> u64 {
    line.and_then(|line| line.rsplit(' ').next()?.parse().ok()).expect("a line ends in a count")
}

fn the_count_goes_on_after_the_whole_cluster_was_killed() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let told = run(dir.path(), &[], LINES)?;
    assert_eq!(told[0], "the count is 0");
    let acknowledged = count(told.last());
    assert!(acknowledged >= 7, "{told:?}");

    let told = run(dir.path(), &["3"], usize::MAX)?;
    // The one that was under way when it was killed may or may not have been counted.
    let found = count(told.first());
    assert!((acknowledged..=acknowledged + 1).contains(&found), "{acknowledged}, then {told:?}");
    assert_eq!(count(told.last()), found + 3, "{told:?}");

    let told = run(dir.path(), &["0"], usize::MAX)?;
    assert_eq!(told, [format!("the count is {}", found + 3)]);
    Ok(())
}

/// A flag was once taken for the directory, and made.
fn invalid_arguments_print_the_usage() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let place = dir.path().join("nodes");
    let place = place.to_str().ok_or("it is text")?;
    for args in [&["--help"][..], &[place, "many"], &[place, "1", "1", "2", "99999"]] {
        let mut command = command()?;
        let output = command.args(args).current_dir(dir.path()).output()?;
        let said = String::from_utf8(output.stderr)?;
        assert_eq!(output.status.code(), Some(1), "{said}");
        assert!(said.contains("durable-counter DIR [COUNT"), "{said}");
        assert_eq!(dir.path().read_dir()?.count(), 0, "nothing was made");
    }
    Ok(())
}
