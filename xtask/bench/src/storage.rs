//! `cargo xtask bench storage`: compares the log with the bare disk, and measures the store.
//!
//! Each part is measured by an example of its crate, which can also run alone. This builds them for
//! release, and runs them one after the other in the same directory.

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::ValueEnum;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

/// Options of `cargo xtask bench storage`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Options {
    /// The component to benchmark
    #[arg(value_enum, default_value_t = Part::All)]
    pub(crate) part: Part,
    /// Directory on the disk to measure. The files are deleted at the end [default: the target
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
}

/// Parts of the storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// All components
    All,
    /// The log: appends compared with plain writes and syncs of the same bytes, and recovery
    Log,
    /// The store: puts, reads, scans, memory, restart, snapshots, and the latency of single puts
    Store,
}

/// An example program that measures one part. Its only argument is the directory.
struct Program {
    part: Part,
    package: &'static str,
    example: &'static str,
}

const PROGRAMS: [Program; 2] = [
    Program { part: Part::Log, package: "raft-storage", example: "sync_cost" },
    Program { part: Part::Store, package: "kv-store", example: "measure" },
];

/// Builds the programs, and runs them.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let target = workspace::target_directory()?;
    let directory = options.directory.clone().unwrap_or_else(|| target.clone());

    for program in &PROGRAMS {
        if options.part == Part::All || options.part == program.part {
            measure(program, &target, &directory)?;
        }
    }
    Ok(())
}

fn measure(program: &Program, target: &Path, parent: &Path) -> Result<(), Failure> {
    let mut build = workspace::cargo(&["build", "--profile=release-lto", "--locked"]);
    build.args(["--package", program.package, "--example", program.example]);
    succeed(&mut build)?;

    let directory = tempfile::tempdir_in(parent)
        .context(|| format!("cannot make a folder in {}", parent.display()))?;
    println!("\n=== {} ({})", program.example, program.package);
    let mut run = Command::new(target.join("release-lto/examples").join(program.example));
    succeed(run.arg(directory.path()))
}
