//! Mutation campaigns: inject bugs into a copy of the sources, and check that tests find them.
//! The bugs are the patches in `crates/test/raft-sim/mutations`; the sources themselves have none.
//!
//! The copy is in the target directory, and cargo builds it there. It shares only the external
//! dependencies with the workspace.
//!
//! A seed catches a bug only if it passes without that bug. The campaigns of `cargo xtask` are:
//!
//! - `sim --mutations`: the core, the log, drivers and disks, each within 10 000 seeds.
//!   `--mutations double-vote,stale-read` selects two bugs.
//! - `sim --server --mutations`: the replica, store, reads, watches, users, quota and forwarding,
//!   each within 1500 seeds.
//! - `sim --etcd-bugs`: bugs and advisories of etcd, caught by simulations or ordinary tests.
//! - `model --mutations`: Figure 8 of the paper, replacing a dead voter, lost history, reads, and
//!   the reserved vote of two voters, whose bugs are too rare for the simulation.
//! - `ci mutations`: all of these. It adds bugs in members and addresses for `raft-node-sim`, in
//!   the life cycle for the careless operator, and a few for ordinary tests.
//!
//! Only the scripts catch a log that is out of space but reports a write as durable.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::SystemTime;

use mutations::etcd::{BUGS, Finder};
use mutations::{FOUND_BY_TESTS, PATCHES, Patch, SETUP};
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

/// What cargo needs to build a member of the workspace.
const COPIED: [&str; 4] = ["Cargo.toml", "Cargo.lock", "crates", "xtask"];

/// A part of the name of the test in which the simulations look for the bugs of etcd.
const ETCD_TEST: &str = "bugs_of_etcd";

/// The arguments of `cargo xtask` for each campaign.
const CAMPAIGNS: [&str; 4] =
    ["sim --etcd-bugs", "sim --mutations", "sim --server --mutations", "model --mutations"];

/// Runs every campaign that needs the copy, also after one has failed.
///
/// # Errors
///
/// If a patch does not apply, the copy does not compile, or an injected bug is not found.
pub(crate) fn run_all() -> Result<(), Failure> {
    let xtask = std::env::current_exe().context(|| "cannot find xtask".into())?;
    let mut failed = Vec::new();

    if succeed(test("product_mutations")?.args(["--", "--skip", ETCD_TEST])).is_err() {
        failed.push("the tests of the patches");
    }

    let mut tests = OrdinaryTests::default();
    for (name, program, filter) in FOUND_BY_TESTS {
        match tests.find(name, program, filter) {
            Ok(()) => println!("{name}: the test {filter} fails"),
            Err(failure) => {
                println!("{failure}");
                failed.push(name);
            }
        }
    }

    for campaign in CAMPAIGNS {
        println!("\n--- cargo xtask {campaign}");
        if succeed(Command::new(&xtask).args(campaign.split(' '))).is_err() {
            failed.push(campaign);
        }
    }

    if failed.is_empty() { Ok(()) } else { Err(Failure::new(format!("failed: {failed:?}"))) }
}

/// Injects the mutations that imitate known bugs of etcd, and shows what finds each.
pub(crate) fn find_etcd_bugs() -> Result<(), Failure> {
    let mut simulations = test("product_mutations")?;
    succeed(simulations.args(["--", ETCD_TEST, "--nocapture"]))?;

    let mut tests = OrdinaryTests::default();
    for (bug, name, finder) in BUGS {
        let Finder::Test(program, filter) = finder else { continue };
        tests.find(name, program, filter)?;
        println!("{bug}\n    {name}: the test {filter} fails");
    }
    Ok(())
}

/// Runs tests that are expected to find mutations.
#[derive(Default)]
struct OrdinaryTests<'a> {
    /// The program and filter of each test that has passed without a mutation.
    passed: BTreeSet<(&'a str, &'a str)>,
}

impl<'a> OrdinaryTests<'a> {
    /// Checks that a test fails when the mutation `name` is switched on.
    fn find(&mut self, name: &str, program: &'a str, filter: &'a str) -> Result<(), Failure> {
        let mut test = test(program)?;
        test.arg(filter);

        // A failure proves something only if the test passes without the mutation.
        if !self.passed.contains(&(program, filter)) {
            succeed(&mut test)?;
            self.passed.insert((program, filter));
        }

        let output = test.env(mutations::VARIABLE, name).output();
        if output.context(|| "cannot run cargo".into())?.status.success() {
            return Err(Failure::new(format!("the test {filter} misses the mistake {name}")));
        }
        Ok(())
    }
}

/// Returns the command that runs a test program in the copy.
fn test(program: &str) -> Result<Command, Failure> {
    let mut test = cargo(&["test", "--workspace", "--test", program])?;
    test.args(["--features", "raft-sim/product-mutations"]);
    // Some mutations are found only with the full number of cases.
    test.env("CI", "true");
    // To optimise these would take longer than the few runs that use them.
    for package in ["kv-data-dir", "kv-port", "kv-server", "raft-net-tcp"] {
        test.arg("--config").arg(format!("profile.dev.package.{package}.opt-level=0"));
    }
    Ok(test)
}

/// Makes the copy, and returns a cargo command that runs there.
pub(crate) fn cargo(args: &[&str]) -> Result<Command, Failure> {
    let target = workspace::target_directory()?;
    let copy = target.join("mutations");
    make_copy(workspace::root(), &copy)?;

    let mut cargo = workspace::cargo(args);
    workspace::share_dependencies(&mut cargo, &target, &copy, "")?;
    Ok(cargo)
}

/// Copies the sources to `copy`, and applies the patches there.
///
/// An unchanged file gets the same modification time in every copy, because cargo rebuilds whatever
/// is newer than its last result.
fn make_copy(sources: &Path, copy: &Path) -> Result<(), Failure> {
    let cannot_write = || format!("cannot write to {}", copy.display());
    if copy.exists() {
        fs::remove_dir_all(copy).context(cannot_write)?;
    }

    let originals = files(sources)?;
    for (path, time) in &originals {
        let from = sources.join(path);
        let to = copy.join(path);
        fs::create_dir_all(to.parent().unwrap_or(copy)).context(cannot_write)?;
        fs::copy(&from, &to).context(|| format!("cannot copy {}", from.display()))?;
        set_time(&to, *time).context(cannot_write)?;
    }

    for patch in [&SETUP].into_iter().chain(&PATCHES) {
        apply(patch, copy)?;
    }

    // A patched file has the current time. It gets the time of its newest input instead: the
    // original, or any patch.
    let patches = originals.iter().filter(|(path, _)| path.extension() == Some("patch".as_ref()));
    let latest_patch = patches.map(|(_, time)| *time).max();
    for (path, time) in files(copy)? {
        let original = originals.get(&path).copied();
        if Some(time) != original {
            let time = original.max(latest_patch).unwrap_or(time);
            set_time(&copy.join(path), time).context(cannot_write)?;
        }
    }
    Ok(())
}

fn set_time(path: &Path, time: SystemTime) -> io::Result<()> {
    File::options().write(true).open(path)?.set_modified(time)
}

/// Returns the files that cargo needs, as paths relative to `root`, with their modification times.
fn files(root: &Path) -> Result<BTreeMap<PathBuf, SystemTime>, Failure> {
    let mut found = BTreeMap::new();
    let mut pending = COPIED.map(PathBuf::from).to_vec();

    while let Some(path) = pending.pop() {
        let full_path = root.join(&path);
        let cannot_read = || format!("cannot read {}", full_path.display());
        let metadata = fs::metadata(&full_path).context(cannot_read)?;
        if metadata.is_file() {
            found.insert(path, metadata.modified().context(cannot_read)?);
        } else if !path.ends_with("target") && !path.ends_with("node_modules") {
            for entry in fs::read_dir(&full_path).context(cannot_read)? {
                pending.push(path.join(entry.context(cannot_read)?.file_name()));
            }
        }
    }
    Ok(found)
}

fn apply(patch: &Patch, folder: &Path) -> Result<(), Failure> {
    let mut git = Command::new("git");
    // People edit patches by hand, so the line counts may be wrong (`--recount`). Only the nearest
    // line of context has to match (`-C1`).
    git.args(["apply", "--recount", "-C1", "--whitespace=nowarn", "-"]).current_dir(folder);
    // Inside a repository, git would resolve the paths from the repository's root.
    git.env("GIT_CEILING_DIRECTORIES", folder.parent().unwrap_or(folder));
    git.env_remove("GIT_DIR").env_remove("GIT_WORK_TREE");
    git.stdin(Stdio::piped()).stderr(Stdio::piped());

    let mut git = git.spawn().context(|| "cannot run git".into())?;
    if let Some(mut input) = git.stdin.take() {
        // If git exits early, its exit status reports the failure.
        let _ = input.write_all(patch.text.as_bytes());
    }

    let output = git.wait_with_output().context(|| "cannot wait for git".into())?;
    if output.status.success() {
        return Ok(());
    }
    Err(Failure::new(does_not_apply(patch, &String::from_utf8_lossy(&output.stderr))))
}

/// Describes the hunk that git names in `errors`, and how to fix it.
fn does_not_apply(patch: &Patch, errors: &str) -> String {
    let Patch { name, text, .. } = patch;
    let file = format!("crates/test/raft-sim/mutations/{name}.patch");
    let failed = errors.lines().find_map(|line| {
        let (source, line) = line.strip_prefix("error: patch failed: ")?.rsplit_once(':')?;
        Some((source, hunk(text, source, line)?))
    });

    let Some((source, hunk)) = failed else {
        return format!("git cannot apply {file}:\n{}", errors.trim_end());
    };
    format!(
        "{file} no longer applies to {source}. This hunk expects other lines than the file has:\n\n\
         {hunk}\n\n\
         Edit the hunk: its lines that begin with a space or a `-` must be lines of the file \
         again, and those that begin with a `+` must make the mistake. The numbers after the @@ \
         need not be right."
    )
}

/// Returns the hunk for the file `source` whose header names `line` as its first original line.
fn hunk<'t>(patch: &'t str, source: &str, line: &str) -> Option<&'t str> {
    let (_, of_file) = patch.split_once(&format!("\n+++ b/{source}\n"))?;
    let of_file = of_file.split("\ndiff ").next()?;

    let start = of_file.find(&format!("@@ -{line},"))?;
    let hunk = &of_file[start..];
    let end = hunk.find("\n@@ ").unwrap_or(hunk.trim_end().len());
    Some(&hunk[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn patch(text: &'static str) -> Patch {
        Patch { name: "some", text, found_by: mutations::Level::Test }
    }

    const TEXT: &str = "Title\n\ndiff --git a/x/a.rs b/x/a.rs\n--- a/x/a.rs\n+++ b/x/a.rs\n\
                        @@ -7,2 +7,2 @@\n one\n-two\n+2\n three\n\
                        @@ -9,9 +9,9 @@\n eight\n-nine\n+9\n ten\n";

    #[test]
    fn a_patch_is_applied_even_if_its_numbers_are_wrong() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        fs::create_dir(folder.path().join("x")).expect("a folder");
        let file = folder.path().join("x/a.rs");
        fs::write(&file, "zero\none\ntwo\nthree\neight\nnine\nten\nend\n").expect("a file");

        assert_eq!(apply(&patch(TEXT), folder.path()), Ok(()));

        let patched = fs::read_to_string(&file).expect("the file");
        assert_eq!(patched, "zero\none\n2\nthree\neight\n9\nten\nend\n");
    }

    #[test]
    fn copies_with_equal_names_and_versions_are_each_built_from_their_own_sources() {
        let target = tempfile::tempdir().expect("a temporary folder");
        for word in ["first", "second"] {
            let copy = target.path().join(word);
            fs::create_dir_all(copy.join("src")).expect("a folder");
            let manifest = "[package]\nname = \"same\"\nedition = \"2024\"\n[workspace]\n";
            fs::write(copy.join("Cargo.toml"), manifest).expect("a file");
            let source = format!("fn main() {{ print!(\"{word}\") }}");
            fs::write(copy.join("src/main.rs"), source).expect("a file");

            let mut run = workspace::cargo(&["run", "--offline"]);
            workspace::share_dependencies(&mut run, target.path(), &copy, "").expect("a wrapper");

            let output = run.output().expect("cargo runs");
            assert_eq!(String::from_utf8_lossy(&output.stdout), word, "{output:?}");
        }
    }

    #[test]
    fn a_hunk_that_does_not_apply_is_shown() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        fs::create_dir(folder.path().join("x")).expect("a folder");
        fs::write(folder.path().join("x/a.rs"), "zero\none\ntwo\nthree\neight\n9\nten\n")
            .expect("a file");

        let failure = apply(&patch(TEXT), folder.path()).expect_err("nine is not there");
        let shown = failure.to_string();
        assert!(shown.contains("some.patch no longer applies to x/a.rs."), "{shown}");
        assert!(shown.contains("\n\n@@ -9,9 +9,9 @@\n eight\n-nine\n+9\n ten\n\n"), "{shown}");
    }

    #[test]
    fn every_patch_applies_and_unchanged_files_keep_their_times() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let copy = folder.path();

        make_copy(workspace::root(), &copy.join("first")).expect("every patch applies");
        make_copy(workspace::root(), &copy.join("second")).expect("every patch applies");

        let first = files(&copy.join("first")).expect("the files");
        assert_eq!(files(&copy.join("second")), Ok(first));

        let election = copy.join("first/crates/raft/raft-core/src/election.rs");
        let election = fs::read_to_string(election).expect("a file");
        assert!(election.contains("mutations::is_on(\"double-vote\")"));

        let mut load = workspace::cargo(&["tree", "--offline", "--workspace", "--depth", "0"]);
        let output = load.current_dir(copy.join("first")).output().expect("cargo runs");
        assert!(output.status.success(), "the copy is not a complete workspace: {output:?}");
    }
}
