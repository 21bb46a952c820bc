//! `cargo xtask publish`: uploads the packages that `cargo xtask package` has tested.
//!
//! `cargo publish --workspace` ends at the registry's rate limit, and then rejects a second attempt
//! because some packages exist. So this runs cargo once for each package, and reads its errors. The
//! registry is the only record of progress, so the command can be interrupted and run again.
//!
//! It does not check who owns a package that exists: see `docs/internals/releasing.md`.

#[cfg(test)]
mod mock_registry;
#[cfg(test)]
mod tests;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, SystemTime};

use cargo_metadata::MetadataCommand;
use xtask::failure::{Context, Failure};
use xtask::workspace;

/// The maximum number of uploads of one package that the rate limit may reject.
const MAX_ATTEMPTS: usize = 10;

/// Added to every pause, because the registry's clock may be behind this one.
const MARGIN: Duration = Duration::from_secs(10);

/// The pause if the registry names no time. crates.io allows one new crate in this interval.
const DEFAULT_PAUSE: Duration = Duration::from_mins(10);

#[derive(clap::Args, Debug)]
pub(crate) struct Options {
    /// The registry's name in cargo's configuration, such as crates-io
    // An upload cannot be undone, so there is no default.
    #[arg(long, value_name = "NAME")]
    registry: String,
}

/// The result of one `cargo publish`.
#[derive(Debug, PartialEq, Eq)]
enum Attempt {
    Uploaded,
    Exists,
    /// The rate limit has rejected the upload, and needs this pause.
    Limited(Duration),
    Failed,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let source = super::output_directory()?.join("source");
    if !source.exists() {
        let source = source.display();
        return Err(Failure::new(format!("{source} is missing: run `cargo xtask package` first")));
    }

    let cargo = || workspace::cargo(&[]);
    publish_all(&source, &options.registry, &cargo, &mut thread::sleep)
}

/// Publishes every package of the workspace in `source` that the registry lacks.
fn publish_all(
    source: &Path,
    registry: &str,
    cargo: &dyn Fn() -> Command,
    sleep: &mut dyn FnMut(Duration),
) -> Result<(), Failure> {
    for name in in_dependency_order(source)? {
        let mut command = cargo();
        command.args(["publish", "--color", "never", "--registry", registry, "--package", &name]);
        publish(&name, command.current_dir(source), sleep)?;
    }
    Ok(())
}

/// Returns the names of the packages in `source`, each after those that it depends on.
pub(super) fn in_dependency_order(source: &Path) -> Result<Vec<String>, Failure> {
    let metadata = MetadataCommand::new().current_dir(source).no_deps().exec();
    let mut waiting =
        metadata.context(|| format!("cannot describe {}", source.display()))?.packages;

    let mut ordered = Vec::new();
    while !waiting.is_empty() {
        // Dev-dependencies count too: cargo resolves them for the package's lock file.
        let is_waiting = |name: &str| waiting.iter().any(|it| it.name.as_str() == name);
        let ready = waiting.iter().position(|package| {
            !package.dependencies.iter().any(|dependency| is_waiting(&dependency.name))
        });

        let Some(ready) = ready else {
            let names: Vec<_> = waiting.iter().map(|it| it.name.as_str()).collect();
            return Err(Failure::new(format!("a dependency cycle blocks {}", names.join(", "))));
        };
        ordered.push(waiting.remove(ready).name.to_string());
    }
    Ok(ordered)
}

/// Runs the `cargo publish` of one package until the rate limit admits it.
fn publish(
    name: &str,
    cargo: &mut Command,
    sleep: &mut dyn FnMut(Duration),
) -> Result<(), Failure> {
    for number in 1..=MAX_ATTEMPTS {
        match attempt(cargo)? {
            Attempt::Uploaded => {
                println!("{name}: published");
                return Ok(());
            }
            Attempt::Exists => {
                println!("{name}: skipped, because this version is already published");
                return Ok(());
            }
            Attempt::Limited(pause) if number < MAX_ATTEMPTS => {
                println!("{name}: waiting {} s for the registry's rate limit", pause.as_secs());
                sleep(pause);
            }
            Attempt::Limited(_) | Attempt::Failed => break,
        }
    }
    Err(Failure::new(format!("cannot publish {name}: see above. Run this command again to resume")))
}

fn attempt(cargo: &mut Command) -> Result<Attempt, Failure> {
    let mut child = cargo.stderr(Stdio::piped()).spawn().context(|| "cannot run cargo".into())?;

    // Cargo builds the package first, so its messages are shown as they come.
    let mut messages = String::new();
    for line in child.stderr.take().into_iter().flat_map(|it| BufReader::new(it).split(b'\n')) {
        let line = line.context(|| "cannot read cargo's messages".into())?;
        let line = String::from_utf8_lossy(&line);
        eprintln!("{line}");
        messages.push_str(&line);
        messages.push('\n');
    }

    let status = child.wait().context(|| "cannot wait for cargo".into())?;
    Ok(if status.success() { Attempt::Uploaded } else { classify(&messages, SystemTime::now()) })
}

/// Interprets the messages of a failed `cargo publish`. Its exit code is the same for all errors.
fn classify(messages: &str, now: SystemTime) -> Attempt {
    // Cargo finds the version in the index. While the index lags, crates.io rejects the upload.
    if messages.contains(" already exists on ") || messages.contains(" is already uploaded") {
        return Attempt::Exists;
    }

    // Cargo prints the second form if the response is not the registry's JSON, as from a proxy.
    if messages.contains("(status 429") || messages.contains("response, got 429") {
        let pause = retry_time(messages).map(|time| time.duration_since(now).unwrap_or_default());
        return Attempt::Limited(pause.unwrap_or(DEFAULT_PAUSE) + MARGIN);
    }
    Attempt::Failed
}

/// Finds the time in crates.io's "Please try again after Thu, 12 Dec 2024 14:24:53 GMT". Cargo does
/// not print the `Retry-After` header with it.
fn retry_time(messages: &str) -> Option<SystemTime> {
    let (_, rest) = messages.split_once("try again after ")?;
    httpdate::parse_http_date(rest.split_inclusive("GMT").next()?).ok()
}
