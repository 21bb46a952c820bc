//! Builds and runs two programs outside the checkout, with the libraries from their `.crate` files.
//!
//! One is the first program of `raft-node`'s guide. The other uses `kv-client` with TLS, against a
//! secure demo cluster. Only that cluster's server is built from the checkout.

use std::fmt::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use xtask::failure::Failure;
use xtask::workspace::{self, Profile, source_path, succeed};

use super::{Package, copy_file, read, rustdoc};
use crate::dist::{extract, temporary_directory, write};

const GUIDE: &str = "crates/raft/raft-node/src/guide/first-node.md";
const CLIENT: &str = "crates/client/kv-client/examples/tls.rs";

/// The manifest of the programs, up to their dependencies on the packages.
const MANIFEST: &str = r#"
[package]
name = "programs"
edition = "2024"

[workspace]

[profile.dev]
debug = false
incremental = false

[features]
default = ["quorate-kv-client/async", "quorate-kv-client/tls", "quorate-raft-node/tls"]

[dependencies]
serde = { version = "1", features = ["derive"] }
tempfile = "3"
"#;

/// Tests the packages, whose `.crate` files are in `archives`.
pub(super) fn build_and_run(packages: &[Package], archives: &Path) -> Result<(), Failure> {
    let temporary = temporary_directory()?;
    for package in packages {
        extract(&archives.join(package.file_name()), temporary.path())?;
    }

    let project = temporary.path().join("programs");
    write(&project.join("Cargo.toml"), manifest(packages))?;
    write(&project.join("src/bin/first-node.rs"), first_program()?)?;
    // The demo runs the `kv-cli` beside its own binary, and exits with that program's status.
    copy_file(&source_path(CLIENT), &project.join("src/bin/kv-cli.rs"))?;
    // Keeps the tested versions of the external dependencies.
    copy_file(&source_path("Cargo.lock"), &project.join("Cargo.lock"))?;

    rustdoc::check(&project)?;

    succeed(workspace::cargo(&["build", "--target-dir", "target"]).current_dir(&project))?;
    let binaries = project.join("target/debug");
    succeed(Command::new(binaries.join("first-node")).current_dir(&project))?;
    println!("the first program of the guide has passed");

    let server = binaries.join("kv-server");
    copy_file(&workspace::build(Profile::Test, &["kv-server"])?.join("kv-server"), &server)?;
    succeed(Command::new(server).args(["demo", "--secure", "--port", "0"]).stdin(Stdio::null()))
}

/// Returns a manifest in which the unpacked packages stand in for the registry.
fn manifest(packages: &[Package]) -> String {
    let mut text = MANIFEST.to_owned();
    for Package { name, version } in packages {
        let _ = writeln!(text, "{name} = \"={version}\"");
    }

    text.push_str("\n[patch.crates-io]\n");
    for package in packages {
        let _ = writeln!(text, "{}.path = \"../{}\"", package.name, package.directory_name());
    }
    text
}

fn first_program() -> Result<String, Failure> {
    let chapter = read(&source_path(GUIDE))?;
    let block = chapter.split_once("```rust\n").and_then(|(_, rest)| rest.split_once("```"));
    let (program, _) = block.ok_or_else(|| Failure::new(format!("{GUIDE} has no program")))?;
    Ok(program.to_owned())
}
