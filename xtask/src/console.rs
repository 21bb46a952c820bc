//! Checks the web console: formatter, linter and type checker, then tests in a real Chromium.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use crate::dist::source_path;
use crate::failure::Failure;
use crate::workspace::{self, Profile, succeed};

/// The names of the browser in Debian, in other distributions, and in Google's packages.
const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// Runs what this machine has the tools for, and says what it skips.
pub(crate) fn check() -> Result<(), Failure> {
    if find("npm").is_none() {
        println!("skipped: the checks and tests of the console need Node.js and npm");
        return Ok(());
    }
    let npm = |arguments: &[&str]| {
        let mut npm = Command::new("npm");
        npm.current_dir(source_path("crates/kv-console")).args(arguments);
        npm
    };
    succeed(&mut npm(&["ci", "--ignore-scripts"]))?;
    succeed(&mut npm(&["run", "check"]))?;
    let browser = env::var_os("CHROMIUM").map(PathBuf::from);
    let Some(browser) = browser.or_else(|| BROWSERS.into_iter().find_map(find)) else {
        println!("skipped: the tests of the console need Chromium, in PATH or in CHROMIUM");
        return Ok(());
    };
    let programs = workspace::build_programs(Profile::Test)?;
    let directory = programs.server.with_file_name("");
    succeed(npm(&["test"]).env("CHROMIUM", browser).env("KV_BIN", directory))
}

fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|directory| directory.join(program)).find(|it| it.is_file())
}
