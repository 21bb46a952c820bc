//! `cargo xtask dist --for-release`: the files that a release has besides the packages.

use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, source_path};

use super::{Architecture, BINARIES, VERSION, output_of, write};

/// Fails if a tool is missing, or if a tag of this commit names another version.
pub(super) fn check() -> Result<(), Failure> {
    for (tool, package) in [("helm", "kubernetes-helm"), ("syft", "syft")] {
        if output_of(Command::new(tool).arg("version")).is_err() {
            let needs = format!("{tool}, which conda-forge has in the package {package}");
            return Err(Failure::not_run("the build for a release", &needs));
        }
    }

    let mut tags = Command::new("git");
    tags.current_dir(workspace::root()).args(["tag", "--points-at", "HEAD", "--list", "v[0-9]*"]);
    check_tags(&output_of(&mut tags)?)
}

fn check_tags(tags: &str) -> Result<(), Failure> {
    match tags.lines().find(|tag| tag.strip_prefix('v') != Some(VERSION)) {
        Some(tag) => Err(Failure::new(format!(
            "this commit has the tag {tag}, but the version in Cargo.toml is {VERSION}"
        ))),
        None => Ok(()),
    }
}

/// Packages the Helm chart in the directory `output`, and returns its path.
pub(super) fn package_chart(output: &Path) -> Result<PathBuf, Failure> {
    let mut helm = Command::new("helm");
    helm.arg("package").arg(source_path("packaging/chart")).arg("--destination").arg(output);
    output_of(&mut helm)?;
    Ok(output.join(format!("quorate-{VERSION}.tgz")))
}

/// Writes the software bill of materials of an `image` beside it, and returns its path.
///
/// The image has the binaries of the other packages, so its list also covers those.
pub(super) fn write_sbom(image: &Path, architecture: Architecture) -> Result<PathBuf, Failure> {
    let mut syft = Command::new("syft");
    syft.env("SYFT_CHECK_FOR_APP_UPDATE", "false");
    syft.args(["scan", "--output=spdx-json", "--source-name=quorate", "--source-version", VERSION]);
    syft.args(["--from=oci-archive", "--platform", &format!("linux/{}", architecture.name())]);
    let sbom = output_of(syft.arg(image))?;

    // A scanner that recognises nothing succeeds too.
    let document: Value = serde_json::from_str(&sbom).context(|| "Syft wrote no JSON".into())?;
    let packages = document["packages"].as_array().map_or(&[][..], Vec::as_slice);
    for binary in BINARIES {
        if !packages.iter().any(|package| package["name"] == binary) {
            return Err(Failure::new(format!("Syft has not identified the crates of {binary}")));
        }
    }

    let file = image.with_file_name(format!("quorate-{VERSION}-{}.spdx.json", architecture.name()));
    write(&file, sbom)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_of_another_version_is_rejected() {
        assert_eq!(check_tags(""), Ok(()));
        assert_eq!(check_tags(&format!("v{VERSION}\n")), Ok(()));

        let failure = check_tags(&format!("v{VERSION}\nv0.0.1\n")).expect_err("one tag differs");
        assert!(failure.to_string().contains("the tag v0.0.1"), "{failure}");
    }
}
