//! Compiles the programs that the latest release has shown to users, with the current libraries.
//!
//! These are the programs of its READMEs and guides, its libraries' examples, and
//! `programs/embedded.rs`. If one fails to compile, fix the library: the programs change only by
//! the upgrade steps of the changelog.
//!
//! The release's own binaries and tests are left out, because they also use internal items.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use xtask::failure::{Context, Failure};
use xtask::releases::{self, LATEST, read_manifest};
use xtask::workspace::{self, source_path, succeed};

/// The pages whose blocks of Rust are programs. Other READMEs have only fragments.
const PAGES: [&str; 10] = [
    "kv-client/README.md",
    "raft-core/README.md",
    "raft-core-sim/README.md",
    "raft-node/README.md",
    "raft-node/src/guide/backups.md",
    "raft-node/src/guide/database.md",
    "raft-node/src/guide/first-node.md",
    "raft-node/src/guide/members.md",
    "raft-node/src/guide/testing.md",
    "raft-node/src/guide/upgrades.md",
];

/// The examples that show how to use a library. The others measure one.
const EXAMPLES: [&str; 11] = [
    "kv-client/examples/tls.rs",
    "raft-core/examples/counter.rs",
    "raft-core/examples/election.rs",
    "raft-core/examples/sharded-map/main.rs",
    "raft-node/examples/disk-map.rs",
    "raft-node/examples/durable-counter.rs",
    "raft-node/examples/large-state.rs",
    "raft-node/examples/ledger-v2.rs",
    "raft-node/examples/ledger.rs",
    "raft-node/examples/map.rs",
    "raft-node/examples/tokio.rs",
];

/// The statements that the changelog tells users to remove.
const REMOVED: [&str; 1] = ["settings.may_have_old_members = false;"];

/// The start of the programs' manifest. The rest comes from this workspace.
const PACKAGE: &str = r#"
[package]
name = "library-users"
edition = "2024"

[lints.rust]
# A README may show a function without calling it.
dead_code = "allow"

[dependencies]
env_logger.workspace = true
kv-client = { workspace = true, features = ["async", "tls"] }
kv-server.workspace = true
raft-core = { workspace = true, features = ["serde"] }
raft-core-sim.workspace = true
raft-node = { workspace = true, features = ["tls"] }
raft-node-sim.workspace = true
redb.workspace = true
rmp-serde.workspace = true
serde.workspace = true
serde_json.workspace = true
tempfile.workspace = true
tokio.workspace = true

[workspace]
resolver = "3"
"#;

pub(crate) fn check() -> Result<(), Failure> {
    // A package in place of the release's workspace. It uses none of the release's libraries.
    let copy = releases::unpack(LATEST, "programs")?;

    let mut sources = vec![source_path("crates/test/system-tests/programs/embedded.rs")];
    sources.extend(EXAMPLES.map(|example| copy.join("crates").join(example)));
    for page in PAGES.map(|page| copy.join("crates").join(page)) {
        let text =
            fs::read_to_string(&page).context(|| format!("cannot read {}", page.display()))?;
        let programs = programs_of(&text);
        if programs.is_empty() {
            return Err(Failure::new(format!("{} has no program", page.display())));
        }

        for (number, program) in (1..).zip(programs) {
            let source = page.with_extension(format!("{number}.rs"));
            write(&source, &program)?;
            sources.push(source);
        }
    }

    for source in sources.iter().filter(|source| source.starts_with(&copy)) {
        follow_changelog(source)?;
    }

    let mut manifest = PACKAGE.to_owned() + &shared_sections()?;
    for (number, source) in sources.iter().enumerate() {
        let _ = writeln!(manifest, "[[bin]]\nname = \"p{number}\"\npath = '{}'", source.display());
    }
    write(&copy.join("Cargo.toml"), &manifest)?;
    // The versions that are already downloaded.
    fs::copy(source_path("Cargo.lock"), copy.join("Cargo.lock"))
        .context(|| "cannot copy Cargo.lock".into())?;

    let mut check = workspace::cargo(&["check", "--bins", "--keep-going"]);
    check.env("CARGO_INCREMENTAL", "0");
    workspace::share_dependencies(&mut check, &workspace::target_directory()?, &copy, "")?;
    succeed(&mut check)?;

    println!("{} programs of release {LATEST} compile with the current libraries", sources.len());
    Ok(())
}

fn follow_changelog(source: &Path) -> Result<(), Failure> {
    let text =
        fs::read_to_string(source).context(|| format!("cannot read {}", source.display()))?;
    write(source, &REMOVED.iter().fold(text, |text, statement| text.replace(statement, "")))
}

/// Returns this workspace's dependencies and profiles, with absolute paths.
fn shared_sections() -> Result<String, Failure> {
    let manifest = read_manifest(workspace::root())?;
    let start = manifest.find("\n[workspace.dependencies]");
    let start = start.ok_or_else(|| Failure::new("the workspace lists no dependencies"))?;

    let absolute = format!("path = \"{}/", workspace::root().display());
    Ok(manifest[start..].replace("path = \"", &absolute))
}

/// Returns the blocks of a page that rustdoc compiles. Like rustdoc, it adds a missing `main`.
fn programs_of(page: &str) -> Vec<String> {
    let blocks = page.split("\n```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    let programs = blocks.filter(|(language, _)| ["rust", "rust,no_run"].contains(language));

    let with_main = |code: &str| {
        if code.contains("fn main(") {
            code.to_owned()
        } else {
            format!("fn main() {{\n{code}\n}}")
        }
    };
    programs.map(|(_, code)| with_main(code)).collect()
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    fs::write(path, text).context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_blocks_that_rustdoc_compiles_become_programs() {
        let page = "# Title\n```toml\na = 1\n```\nrust\n```rust\nfn main() {}\n```\n\
                    ```rust,ignore\nb?;\n```\n```rust,no_run\nc();\n```\n";
        assert_eq!(programs_of(page), ["fn main() {}", "fn main() {\nc();\n}"]);
    }
}
