//! Builds the test binaries of the workspace, and starts them as cargo does.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use cargo_metadata::Message;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, SHARED_FEATURES};

const SYSTEM_TESTS: &str = "system-tests";

#[derive(Debug)]
pub(crate) struct TestBinary {
    /// The path of its main source file, from the root of the workspace.
    pub(crate) name: String,
    pub(crate) path: PathBuf,
    /// The directory of its package.
    pub(crate) directory: PathBuf,
    /// The directory of the binaries that it tests, if it has the system tests.
    pub(crate) programs: Option<PathBuf>,
}

/// Builds the test binaries of one package, or of all. Shares the build of `cargo test`.
pub(crate) fn build(package: Option<&str>) -> Result<Vec<TestBinary>, Failure> {
    let mut binaries = match package {
        Some(package) => compile(&["-p", package, "-p", SHARED_FEATURES], None)?,
        None => compile(&["--workspace"], None)?,
    };

    // Cargo builds the system tests only if they are named.
    if package.is_none_or(|package| package == SYSTEM_TESTS) {
        let programs = workspace::build_tested_programs()?;
        binaries.extend(compile(&["--workspace", "--test", "system"], Some(&programs))?);
    }

    binaries.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(binaries)
}

fn compile(selection: &[&str], programs: Option<&PathBuf>) -> Result<Vec<TestBinary>, Failure> {
    let mut cargo = workspace::cargo(&["test", "--no-run"]);
    cargo.args(selection).arg("--message-format=json-render-diagnostics");

    let output = cargo.stderr(Stdio::inherit()).output().context(|| "cannot run cargo".into())?;
    if !output.status.success() {
        return Err(Failure::new("cannot build the tests: see above"));
    }

    let mut binaries = Vec::new();
    for message in Message::parse_stream(output.stdout.as_slice()) {
        let message = message.context(|| "cannot read the output of cargo".into())?;
        let Message::CompilerArtifact(artifact) = message else { continue };
        // Cargo also builds the ordinary binaries and examples.
        let Some(path) = artifact.executable.filter(|_| artifact.profile.test) else { continue };

        let source = &artifact.target.src_path;
        binaries.push(TestBinary {
            name: source.strip_prefix(workspace::root()).unwrap_or(source).to_string(),
            path: path.into(),
            directory: artifact.manifest_path.with_file_name("").into(),
            programs: programs.cloned(),
        });
    }
    Ok(binaries)
}

impl TestBinary {
    /// Returns the command that runs the tests whose names contain `filter`.
    pub(crate) fn command(&self, filter: &str) -> Command {
        // The variables of `.cargo/config.toml` are inherited, because cargo has run the launcher.
        let mut command = Command::new(&self.path);
        command.arg(filter).current_dir(&self.directory).stdin(Stdio::null());
        command.env("CARGO_MANIFEST_DIR", &self.directory);
        if let Some(programs) = &self.programs {
            command.env(workspace::PROGRAMS_VARIABLE, programs);
        }
        command
    }

    /// Returns the names of the tests that [`Self::command`] runs.
    pub(crate) fn matching_tests(&self, filter: &str) -> Result<Vec<String>, Failure> {
        // The list includes the ignored tests, which would pass without running.
        let ignored = self.list(filter, &["--ignored"])?;
        let mut tests = self.list(filter, &[])?;
        tests.retain(|test| !ignored.contains(test));
        Ok(tests)
    }

    fn list(&self, filter: &str, options: &[&str]) -> Result<Vec<String>, Failure> {
        let cannot_list = || format!("cannot list the tests of {}", self.name);
        let mut list = self.command(filter);
        list.arg("--list").args(options).stderr(Stdio::inherit());

        let output = list.output().context(cannot_list)?;
        if !output.status.success() {
            return Err(output.status).context(cannot_list);
        }

        let text = String::from_utf8_lossy(&output.stdout);
        Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn an_ignored_test_does_not_match() {
        // The shell takes the filter for the name of a script, which then plays the harness.
        let directory = tempfile::tempdir().expect("a temporary directory");
        let script =
            "echo 'b: test'; [ \"$2\" = --ignored ] || echo 'a: test'; echo '0 benchmarks'";
        fs::write(directory.path().join("filter"), script).expect("a file");

        let binary = TestBinary {
            name: "shell".into(),
            path: "sh".into(),
            directory: directory.path().into(),
            programs: None,
        };
        assert_eq!(binary.matching_tests("filter"), Ok(vec!["a".into()]));
    }
}
