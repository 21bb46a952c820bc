//! `cargo xtask bench instructions`: counts the instructions of a put and a get with callgrind,
//! part by part, and compares them with the stored figures.
//!
//! Times on a shared machine are only good for ratios. An instruction count is the same in every
//! run, so it shows even a small regression of a hot path. It ignores that some instructions take
//! much longer than others, such as atomic ones and those that wait for memory. It also ignores the
//! work of the kernel.
//!
//! If a count has grown, find the cause with
//! `valgrind --tool=callgrind target/release-lto/hot-paths PATH` and `callgrind_annotate`. If the
//! increase is justified, store the new figures with `--store`, and give the reason in the commit
//! message.
//!
//! `xtask/hot-paths` is the program with the paths. `figures` are the stored counts, `callgrind`
//! counts, and `peers` compares raft-core with raft-rs.

mod callgrind;
mod figures;
mod peers;

use std::path::{Path, PathBuf};

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

use self::callgrind::Callgrind;
use self::figures::Figures;

/// Accepted increase of a count, in percent. A new compiler alone can change a count by one or two
/// percent.
const TOLERANCE_PERCENT: f64 = 5.0;

/// Command that stores the figures.
const STORE: &str = "cargo xtask bench instructions --store";

/// The function of `xtask/hot-paths` whose instructions are counted, including everything that it
/// calls.
const COUNTED: &str = "*hot_paths*counted*";

/// Options of `cargo xtask bench instructions`.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct Options {
    /// Store the counts as the new baseline
    #[arg(long, conflicts_with = "peers")]
    pub(crate) store: bool,
    /// Compare raft-core with raft-rs
    #[arg(long)]
    pub(crate) peers: bool,
}

/// Counts every path and compares it with its stored figure.
pub(crate) fn run(options: Options) -> Result<(), Failure> {
    let callgrind = Callgrind::find();
    if options.peers {
        return peers::run(&callgrind);
    }

    let file = figures_file();
    let stored = Figures::read(&file)?;
    let program = build()?;

    let mut counted = Figures::default();
    println!("{:<14} {:>9} {:>9} {:>9}  what it is", "path", "stored", "measured", "change");
    for path in list(&program)? {
        let all = callgrind.count(&program, &[&path.name], Some(COUNTED))?;
        let count = all.div_ceil(u64::from(path.steps));
        println!("{}", row(&path, stored.of(&path.name), count));
        counted.push(&path.name, count);
    }

    if options.store {
        return counted.write(&file);
    }
    if !cfg!(target_arch = "x86_64") {
        return Err(Failure::not_run("the comparison with the stored figures", "x86-64"));
    }
    check_for_regressions(&stored, &counted)
}

fn figures_file() -> PathBuf {
    workspace::source_path("xtask/hot-paths/figures.txt")
}

/// Builds the paths and returns the program. Incremental builds are off, because they produce other
/// code.
fn build() -> Result<PathBuf, Failure> {
    let mut build =
        workspace::cargo(&["build", "--profile=release-lto", "--locked", "--package", "hot-paths"]);
    succeed(build.env("CARGO_INCREMENTAL", "0"))?;
    let target = workspace::target_directory()?;
    Ok(target.join("release-lto/hot-paths"))
}

/// A path, as `xtask/hot-paths` lists it.
#[derive(Debug, PartialEq, Eq)]
struct HotPath {
    name: String,
    steps: u32,
    /// Description of one step.
    description: String,
}

impl HotPath {
    fn parse(line: &str) -> Option<Self> {
        let mut words = line.splitn(3, ' ');
        let name = words.next()?.to_owned();
        let steps = words.next()?.parse().ok().filter(|steps| *steps > 0)?;
        Some(Self { name, steps, description: words.next()?.to_owned() })
    }
}

fn list(program: &Path) -> Result<Vec<HotPath>, Failure> {
    let output = std::process::Command::new(program)
        .output()
        .context(|| format!("cannot run {}", program.display()))?;
    let listing = String::from_utf8_lossy(&output.stdout);

    let paths: Option<Vec<_>> = listing.lines().map(HotPath::parse).collect();
    match paths {
        Some(paths) if !paths.is_empty() => Ok(paths),
        _ => Err(Failure::new(format!("{} does not list its paths", program.display()))),
    }
}

fn row(path: &HotPath, stored: Option<u64>, count: u64) -> String {
    let HotPath { name, description, .. } = path;
    let (stored, change) = match stored {
        Some(stored) => (stored.to_string(), format!("{:+.1} %", change_percent(stored, count))),
        None => ("-".to_owned(), "-".to_owned()),
    };
    format!("{name:<14} {stored:>9} {count:>9} {change:>9}  {description}")
}

#[expect(clippy::cast_precision_loss, reason = "a rounded figure is what is wanted")]
fn change_percent(stored: u64, counted: u64) -> f64 {
    (counted as f64 / stored as f64 - 1.0) * 100.0
}

/// Fails if a path needs clearly more instructions, or has no stored figure. A clearly shorter path
/// is no failure, but its figure should be stored. Otherwise a later regression up to the old
/// figure would go unnoticed.
fn check_for_regressions(stored: &Figures, counted: &Figures) -> Result<(), Failure> {
    let mut problems = Vec::new();
    for (name, count) in counted.all() {
        let Some(stored) = stored.of(name) else {
            problems.push(format!("`{name}` has no stored figure"));
            continue;
        };

        let change = change_percent(stored, count);
        if change > TOLERANCE_PERCENT {
            problems.push(format!(
                "`{name}` takes {count} instructions, {change:.1} % more than the stored {stored}"
            ));
        } else if change < -TOLERANCE_PERCENT {
            println!("`{name}` has become shorter: store its figure with `{STORE}`");
        }
    }

    if problems.is_empty() {
        return Ok(());
    }
    let what = problems.join("; ");
    Err(Failure::new(format!(
        "{what}: find out why, or run `{STORE}` and say in the commit what they are good for"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(count: u64) -> Figures {
        let mut figures = Figures::default();
        figures.push("core-1", count);
        figures
    }

    #[test]
    fn a_path_that_became_clearly_longer_is_a_failure_and_no_other() {
        let stored = figures(1000);
        assert_eq!(check_for_regressions(&stored, &figures(1049)), Ok(()));
        assert_eq!(check_for_regressions(&stored, &figures(500)), Ok(()));

        let failure = check_for_regressions(&stored, &figures(1100)).expect_err("a tenth more");
        let said = "`core-1` takes 1100 instructions, 10.0 % more than the stored 1000: find out";
        assert!(failure.to_string().starts_with(said), "{failure}");
    }

    #[test]
    fn a_path_without_a_figure_is_a_failure() {
        let failure =
            check_for_regressions(&Figures::default(), &figures(1)).expect_err("nothing is stored");
        assert!(failure.to_string().starts_with("`core-1` has no stored figure: find out"));
    }

    #[test]
    fn a_path_is_listed_with_its_steps_and_its_meaning() {
        let path = HotPath::parse("core-1 200 one command, three nodes").expect("a path");
        assert_eq!((path.name.as_str(), path.steps), ("core-1", 200));
        assert_eq!(path.description, "one command, three nodes");
        assert_eq!(HotPath::parse("core-1 0 of nothing"), None);
        assert_eq!(HotPath::parse("core-1"), None);
    }
}
