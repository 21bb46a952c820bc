//! Checks the documentation that rustdoc renders from the packages, as docs.rs would show it.
//!
//! A package's README is rewritten, and rustdoc includes it, so the checkout's documentation proves
//! nothing about that of the packages.

use std::path::Path;

use xtask::failure::Failure;
use xtask::workspace::{self, succeed};

use super::{package_name, read};

/// The libraries whose documentation includes Markdown files.
const LIBRARIES: [&str; 2] = ["raft-core", "raft-node"];

/// Rendered pages, each with the HTML that it must contain.
const EXPECTED: [(&str, &[&str]); 4] = [
    (
        "raft_core/index.html",
        &[r#"href="guide/driver/index.html"#, r#"href="guide/porting/index.html"#],
    ),
    (
        "raft_core/guide/driver/index.html",
        &[
            r#"id="writing-a-driver""#,
            "<td><code>Persist(write)</code></td>",
            r#"href="../porting/index.html"#,
        ],
    ),
    (
        "raft_core/guide/porting/index.html",
        &[r#"id="porting-steps""#, "<td><code>Input::Persisted(id)</code></td>"],
    ),
    (
        "raft_node/index.html",
        &[
            r#"<td><a href="guide/first_node/index.html""#,
            r#"<td><a href="guide/database/index.html""#,
            r#"<td><a href="guide/members/index.html""#,
            r#"<td><a href="guide/backups/index.html""#,
            r#"<td><a href="guide/upgrades/index.html""#,
            r#"<td><a href="guide/testing/index.html""#,
        ],
    ),
];

/// How the links end that work only in the repository.
const FILE_LINKS: [&str; 2] = [r#".md">"#, r#"/lib.rs">"#];

/// Renders and checks the documentation. `project` depends on the unpacked packages.
pub(super) fn check(project: &Path) -> Result<(), Failure> {
    let mut cargo = workspace::cargo(&["doc", "--no-deps", "--target-dir", "target"]);
    for library in LIBRARIES {
        cargo.args(["--package", &package_name(library)]);
    }
    succeed(cargo.current_dir(project))?;

    for (page, fragments) in EXPECTED {
        let html = read(&project.join("target/doc").join(page))?;
        if let Some(missing) = fragments.iter().find(|fragment| !html.contains(**fragment)) {
            return Err(Failure::new(format!("the packaged page {page} lacks `{missing}`")));
        }
        if let Some(link) = FILE_LINKS.iter().find(|link| html.contains(**link)) {
            return Err(Failure::new(format!("the packaged page {page} links to a file: {link}")));
        }
    }
    println!("the packaged documentation is complete");
    Ok(())
}
