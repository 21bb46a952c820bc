//! `cargo xtask dist`: builds an archive, a Debian package and a container image.
//!
//! All three are tar files with a little metadata, so they need only GNU tar, gzip and binutils,
//! and neither root nor a container engine. The same binaries give the same bytes.
//!
//! What this does not do: it builds only for this machine's architecture and C library, and it
//! signs and publishes nothing.

mod debian;
mod files;
mod image;
mod notices;

use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile, Programs, source_path, succeed};

use self::files::{Packer, copy};
pub(crate) use self::files::{make_directory, output_of, write};

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

const BINARIES: [&str; 3] = ["kv-server", "kv-cli", "kv-backup"];

/// What etcd's image has besides the server.
const ETCD_TOOLS: [&str; 2] = ["etcdctl", "etcdutl"];

/// The options of `cargo xtask dist`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Options {
    /// Package kv-server, kv-cli and kv-backup from this directory instead of building them
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Take etcdctl and etcdutl for the image from this directory instead of building them with Go
    #[arg(long, value_name = "DIR")]
    etcd_tools: Option<PathBuf>,
    /// Leave etcdctl and etcdutl out of the image
    #[arg(long, conflicts_with = "etcd_tools")]
    no_etcd_tools: bool,
    /// Write the packages to this directory [default: target/dist]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
}

#[derive(Debug)]
pub(crate) struct Packages {
    pub(crate) archive: PathBuf,
    pub(crate) debian: PathBuf,
    pub(crate) image: PathBuf,
}

impl Packages {
    pub(crate) fn in_directory(dir: &Path) -> Result<Self, Failure> {
        let dir = std::path::absolute(dir).context(|| format!("cannot use {}", dir.display()))?;
        let architecture = architecture()?;
        Ok(Self {
            archive: dir.join(format!("quorate-{VERSION}-linux-{architecture}.tar.gz")),
            debian: dir.join(format!("quorate_{VERSION}_{architecture}.deb")),
            image: dir.join(format!("quorate-{VERSION}-image-{architecture}.tar")),
        })
    }
}

/// Builds the packages, and prints their paths.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let target = workspace::target_directory()?;
    // First, because a missing Go should not be found after minutes of compiling.
    let etcd_tools = match &options.etcd_tools {
        _ if options.no_etcd_tools => None,
        Some(dir) => Some(dir.clone()),
        None => Some(build_etcd_tools(&target.join("etcd-tools"))?),
    };
    let binaries = match &options.binaries {
        Some(dir) => BINARIES.map(|name| dir.join(name)),
        None => build_binaries(Profile::Release)?,
    };
    let output = options.output.clone().unwrap_or_else(|| target.join("dist"));
    let Packages { archive, debian, image } =
        package(&binaries, etcd_tools.as_deref(), &output, Packer::small())?;
    for file in [archive, debian, image] {
        println!("{}", file.display());
    }
    Ok(())
}

/// Builds packages for a test: quickly, and without etcd's tools.
pub(crate) fn package_for_test(output: &Path) -> Result<(), Failure> {
    package(&build_binaries(Profile::Test)?, None, output, Packer::quick()).map(drop)
}

/// Returns the paths in the order of [`BINARIES`].
fn build_binaries(profile: Profile) -> Result<[PathBuf; 3], Failure> {
    let Programs { server, cli } = workspace::build_programs(profile)?;
    Ok([server, cli, workspace::build_backup(profile)?])
}

fn package(
    binaries: &[PathBuf; 3],
    etcd_tools: Option<&Path>,
    output: &Path,
    packer: Packer,
) -> Result<Packages, Failure> {
    let packages = Packages::in_directory(output)?;
    make_directory(output)?;
    let work = tempfile::tempdir().context(|| "cannot make a temporary directory".into())?;
    let name = format!("quorate-{VERSION}");
    let prefix = work.path().join(&name);
    fill_prefix(binaries, &prefix)?;
    packer.compressed(work.path(), &[&name], &packages.archive)?;
    debian::build(&prefix, &work.path().join("debian"), packer, &packages.debian)?;
    image::build(&prefix, etcd_tools, &work.path().join("image"), packer, &packages.image)?;
    let files = [&packages.archive, &packages.debian, &packages.image];
    let names = files.iter().filter_map(|file| file.file_name());
    let sums = output_of(Command::new("sha256sum").current_dir(output).args(names))?;
    write(&output.join("SHA256SUMS"), &sums)?;
    Ok(packages)
}

/// Lays out the files as they belong under `/usr` or `/usr/local`.
fn fill_prefix(binaries: &[PathBuf; 3], prefix: &Path) -> Result<(), Failure> {
    make_directory(&prefix.join("bin"))?;
    for (name, built) in BINARIES.into_iter().zip(binaries) {
        let binary = prefix.join("bin").join(name);
        // The symbols stay, for backtraces and profiles.
        succeed(Command::new("strip").arg("--strip-debug").arg(built).arg("-o").arg(&binary))?;
        for (kind, path) in [
            ("man", format!("share/man/man1/{name}.1")),
            ("complete-bash", format!("share/bash-completion/completions/{name}")),
            ("complete-fish", format!("share/fish/vendor_completions.d/{name}.fish")),
            ("complete-zsh", format!("share/zsh/site-functions/_{name}")),
        ] {
            let text = output_of(Command::new(&binary).env_clear().args(["--generate", kind]))?;
            write(&prefix.join(path), &text)?;
        }
    }
    for (source, dir) in [
        ("packaging/kv-server.service", "lib/systemd/system"),
        ("packaging/kv-server.toml", "share/quorate"),
        ("packaging/kv-backup.service", "lib/systemd/system"),
        ("packaging/kv-backup.env", "share/quorate"),
        ("packaging/compose.yaml", "share/quorate"),
        ("packaging/chart", "share/quorate"),
        ("packaging/restore.yaml", "share/quorate"),
        ("packaging/monitoring/alerts.yaml", "share/quorate/monitoring"),
        ("packaging/monitoring/dashboard.json", "share/quorate/monitoring"),
        ("LICENSE-APACHE", "share/doc/quorate"),
        ("LICENSE-MIT", "share/doc/quorate"),
    ] {
        copy(&source_path(source), &prefix.join(dir))?;
    }
    write(&prefix.join("share/doc/quorate/THIRD-PARTY"), notices::collect()?)
}

/// Builds the versions that `cargo xtask etcd` tests with, and returns `dir`.
fn build_etcd_tools(dir: &Path) -> Result<PathBuf, Failure> {
    for name in ETCD_TOOLS {
        let mut go = Command::new("go");
        go.current_dir(source_path("xtask/etcd")).env("CGO_ENABLED", "0");
        go.args(["build", "-ldflags=-s -w", "-o"]).arg(dir.join(name));
        succeed(go.arg(format!("go.etcd.io/etcd/{name}/v3"))).context(|| {
            format!("cannot build {name}: install Go, or use --etcd-tools or --no-etcd-tools")
        })?;
    }
    Ok(dir.to_owned())
}

/// Returns the name that both Debian and container engines have for this machine's architecture.
fn architecture() -> Result<&'static str, Failure> {
    match std::env::consts::ARCH {
        "x86_64" => Ok("amd64"),
        "aarch64" => Ok("arm64"),
        other => Err(Failure::new(format!("packages exist for x86_64 and aarch64, not {other}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_compose_file_and_the_chart_name_the_image_of_this_version() {
        let read = |file| std::fs::read_to_string(source_path(file)).expect(file);
        assert!(read("packaging/compose.yaml").contains(&format!(":-quorate:{VERSION}}}")));
        assert!(read("packaging/restore.yaml").contains(&format!("image: quorate:{VERSION} ")));
        let versions = format!("\nversion: {VERSION}\nappVersion: \"{VERSION}\"\n");
        assert!(read("packaging/chart/Chart.yaml").contains(&versions));
    }
}
