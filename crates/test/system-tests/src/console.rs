//! Checks the web console: its formatter, linter and type checker, and tests in a real Chromium.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use kv_testkit::{Need, require};
use xtask::failure::Failure;
use xtask::workspace::{self, Profile, source_path, succeed};

const PACKAGE: &str = "crates/server/kv-console";

/// The names of the browser in Debian, in other distributions, and in Google's packages.
const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];

/// Also installs the packages that the tests need.
pub(crate) fn lint() -> Result<(), Failure> {
    succeed(npm(PACKAGE).args(["ci", "--ignore-scripts"]))?;
    succeed(npm(PACKAGE).args(["run", "check"]))
}

pub(crate) fn test() -> Result<(), Failure> {
    let browser = env::var_os("CHROMIUM").map(PathBuf::from);
    let Some(browser) = browser.or_else(|| BROWSERS.into_iter().find_map(find)) else {
        return Err(Failure::not_run("the console", "Chromium, in PATH or in CHROMIUM"));
    };

    let programs = workspace::build(Profile::Test, &["kv-server", "kv-cli"])?;
    succeed(npm(PACKAGE).arg("test").env("CHROMIUM", browser).env("KV_BIN", programs))
}

/// Returns an npm command for the package in this directory of the repository.
pub(crate) fn npm(package: &str) -> Command {
    // The minimum for both Playwright and ESLint.
    require(Need::Version("node --version", "26"));
    require(Need::Tool("npm"));

    let mut npm = Command::new("npm");
    npm.current_dir(source_path(package));
    npm
}

fn find(program: &str) -> Option<PathBuf> {
    let path = env::var_os("PATH")?;
    env::split_paths(&path).map(|directory| directory.join(program)).find(|it| it.is_file())
}
