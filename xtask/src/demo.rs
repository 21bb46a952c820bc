//! `cargo xtask demo`: from a fresh clone to a live console with one command.
//!
//! The console needs only `kv-server`, so the demo starts before `kv-cli` is built. For its prompt,
//! `kv-server demo` runs the `kv-cli` in its own directory. The server therefore runs from a
//! directory in which `kv-cli` is this launcher, which builds the real one and becomes it. That
//! way, the prompt is never a stale binary, and Ctrl-C during its build stops the demo.

use std::env::{self, ArgsOs};
use std::path::Path;
use std::process::{self, Command};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;
use std::{fs, thread};

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile};

const SERVER: &str = "kv-server";
pub(crate) const PROMPT: &str = "kv-cli";

/// A build that has nothing to compile takes less than this, and needs no explanation.
const NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Builds the server, and becomes `kv-server demo`.
pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    let launcher = env::current_exe().context(|| "cannot find xtask".into())?;
    let built = workspace::build(Profile::Quickstart, &[SERVER])?;

    let directory = built.join("demo");
    fs::create_dir_all(&directory).context(|| format!("cannot create {}", directory.display()))?;
    install(&built.join(SERVER), &directory.join(SERVER))?;
    install(&launcher, &directory.join(PROMPT))?;

    Err(workspace::exec(Command::new(directory.join(SERVER)).arg("demo").args(arguments)))
}

/// Builds `kv-cli`, and becomes it.
pub(crate) fn run_prompt(arguments: ArgsOs) -> Result<(), Failure> {
    let (building, finished) = mpsc::channel::<()>();
    thread::spawn(move || {
        if finished.recv_timeout(NOTICE_DELAY) == Err(RecvTimeoutError::Timeout) {
            eprintln!("\nThe console is ready. The prompt appears when kv-cli has been built...");
        }
    });

    // Cargo's progress would scroll the address of the console off the screen.
    workspace::succeed(Profile::Quickstart.build_command(&[PROMPT]).arg("--quiet"))?;
    drop(building);

    let stand_in = env::current_exe().context(|| "cannot find xtask".into())?;
    Err(workspace::exec(Command::new(stand_in.with_file_name("..").join(PROMPT)).args(arguments)))
}

/// Replaces `destination` atomically, because another demo may be running it.
fn install(binary: &Path, destination: &Path) -> Result<(), Failure> {
    let temporary = destination.with_extension(process::id().to_string());
    let _ = fs::remove_file(&temporary);

    // Not a symbolic link, which the server would resolve when it looks for its own directory.
    let linked = fs::hard_link(binary, &temporary);
    let created = linked.or_else(|_| fs::copy(binary, &temporary).map(drop));
    let installed = created.and_then(|()| fs::rename(&temporary, destination));

    // A rename does nothing if both names are links to the same file.
    let _ = fs::remove_file(&temporary);
    installed.context(|| format!("cannot create {}", destination.display()))
}
