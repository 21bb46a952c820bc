//! `cargo xtask`: the launcher of the project's own commands.
//!
//! It implements only the commands that do nothing but run other programs. For the others, it
//! builds the binary that implements them, and replaces itself with that binary.
//!
//! To add a command, add a row to `COMMANDS`.

mod check;
mod ci;
mod demo;
mod install;
mod jobs;
mod macos;
mod system_tests;

use std::env;
use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, ExitCode};

use xtask::failure::{self, Failure};
use xtask::workspace::{self, Profile};

use self::Handler::{BuiltIn, Tool};

#[derive(Clone, Copy)]
enum Handler {
    BuiltIn(fn(&[String]) -> Result<(), Failure>),
    /// A binary of the workspace. It receives the name of the command, and then the arguments.
    Tool(&'static str),
}

/// The name, handler and summary of each command.
const COMMANDS: [(&str, Handler, &str); 27] = [
    ("demo", BuiltIn(demo::run), "Run a temporary cluster with a web console and a prompt"),
    ("install", BuiltIn(install::run), "Install kv-server, kv-cli and kv-backup from this clone"),
    ("cluster", Tool("xtask-cluster"), "Run a local cluster that keeps its data"),
    ("check", BuiltIn(check::run), "Check formatting, lints, tidy and tests after an edit"),
    ("ci", BuiltIn(ci::run), "Run everything that a change has to pass"),
    ("stress", Tool("xtask-stress"), "Repeat tests, to find those that fail by chance"),
    ("tidy", Tool("xtask-tidy"), "Check crate dependencies, pure code, leftovers and links"),
    ("macos", BuiltIn(macos::run), "Type-check for macOS, without a Mac"),
    ("sim", Tool("xtask-sim"), "Run deterministic simulations, one per seed"),
    ("model", Tool("xtask-sim"), "Model-check every reachable state of a small cluster"),
    ("system-tests", BuiltIn(system_tests::run), "Test the binaries as processes, under faults"),
    ("torture", Tool("system-tests"), "Kill nodes under load, and check for lost writes"),
    ("upgrade", Tool("system-tests"), "Test a rolling upgrade from the latest release and back"),
    ("secure", Tool("system-tests"), "Upgrade a cluster, secure it and rotate its CA, under load"),
    ("soak", Tool("system-tests"), "Run a secure cluster for hours under random faults"),
    ("drill", Tool("system-tests"), "Check that real applications notice no reboot or upgrade"),
    ("etcd", Tool("system-tests"), "Run etcd's own clients and tools against real nodes"),
    ("parity", Tool("system-tests"), "Compare with etcd on slow disks, links and CPUs"),
    ("dist", Tool("xtask-release"), "Build an archive, a Debian package and a container image"),
    ("package", Tool("xtask-release"), "Package the libraries as quorate-*, and test them"),
    ("publish", Tool("xtask-release"), "Upload the packaged libraries to a registry, or resume"),
    ("deploy", Tool("xtask-release"), "Test the image, Compose file, chart and alerts"),
    ("systemd", Tool("xtask-release"), "Install, upgrade and recover under a real systemd"),
    ("vm", Tool("xtask-release"), "Test power cuts, cgroup v2 and Docker in a virtual machine"),
    ("kubeadm", Tool("xtask-release"), "Let a real kubeadm build a control plane"),
    ("namespace", Tool("xtask-release"), "Recover a deleted Kubernetes namespace"),
    ("bench", Tool("xtask-bench"), "Benchmark a three-node cluster, or a single component"),
];

fn main() -> ExitCode {
    let mut words = env::args_os();

    // The demo installs this binary under the name of its prompt: see `demo`.
    if words.next().is_some_and(|program| Path::new(&program).ends_with(demo::PROMPT)) {
        return failure::exit_code(demo::run_prompt(words));
    }

    let words: Result<Vec<_>, _> = words.map(std::ffi::OsString::into_string).collect();
    let words = words.map_err(|word| Failure::new(format!("{} is not UTF-8", word.display())));
    failure::exit_code(words.and_then(|words| run(&words)))
}

fn run(words: &[String]) -> Result<(), Failure> {
    match words {
        [] => Err(Failure::new(format!("a command is required\n\n{}", usage()))),
        [help, name @ ..] if help == "help" && !name.is_empty() => {
            run(&[name, &["--help".into()]].concat())
        }
        [help, ..] if help == "help" || wants_help(&words[..1]) => {
            print!("Development tasks for Quorate\n\n{}", usage());
            Ok(())
        }
        [name, arguments @ ..] => dispatch(name, arguments),
    }
}

fn dispatch(name: &str, arguments: &[String]) -> Result<(), Failure> {
    let Some((_, handler, _)) = COMMANDS.iter().find(|(known, ..)| *known == name) else {
        return Err(Failure::new(format!("there is no command {name:?}\n\n{}", usage())));
    };

    match handler {
        BuiltIn(run) => run(arguments),
        Tool(tool) => {
            let directory = workspace::build(Profile::Test, &[tool])?;
            Err(workspace::exec(Command::new(directory.join(tool)).arg(name).args(arguments)))
        }
    }
}

fn usage() -> String {
    let mut text = String::from("Usage: cargo xtask <COMMAND>\n\nCommands:\n");
    for (name, _, summary) in COMMANDS {
        let _ = writeln!(text, "  {name:<13} {summary}");
    }
    text + "\n`cargo xtask <COMMAND> --help` shows the options of a command.\n"
}

fn wants_help(arguments: &[String]) -> bool {
    arguments.iter().any(|word| word == "--help" || word == "-h")
}
