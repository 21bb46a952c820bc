//! `cargo xtask dist`: builds an archive, a Debian package and a container image.
//!
//! All three are tar files with a little metadata, so they need only GNU tar, gzip and binutils,
//! and neither root nor a container engine. The same binaries give the same bytes.
//!
//! The packages are for this machine's architecture and C library, unless `--target` selects the
//! toolchain of `cross`.
//!
//! What this does not do: it signs and publishes nothing.

mod architecture;
mod assets;
mod crates;
mod cross;
mod debian;
mod files;
pub(crate) mod glibc;
pub(crate) mod image;
mod notices;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;

use clap::Args;
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile, source_path, succeed};

pub(crate) use self::architecture::Architecture;
use self::crates::Crates;
use self::cross::CrossToolchain;
use self::files::{Packer, copy, strip};
pub(crate) use self::files::{extract, make_directory, output_of, temporary_directory, write};
use self::image::Image;

pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) const BINARIES: [&str; 3] = ["kv-server", "kv-cli", "kv-backup"];

/// What etcd's image has besides the server.
const ETCD_TOOLS: [&str; 2] = ["etcdctl", "etcdutl"];

const TARGET_HELP: &str = r#"Build for these architectures and glibc 2.28

With both architectures, also writes an image that contains both. --binaries and
--etcd-tools allow only one architecture. The images contain the toolchain's glibc,
which gets no regular security updates. The other packages use the system's glibc.

To install the toolchain on an x86-64 machine with Debian or Ubuntu:

  rustup target add aarch64-unknown-linux-gnu
  sudo apt install patchelf qemu-user-static
  export XTASK_TOOLCHAIN=$HOME/quorate-toolchain
  micromamba create --prefix "$XTASK_TOOLCHAIN" -c conda-forge \
      gcc_impl_linux-64 sysroot_linux-64=2.28 \
      gcc_impl_linux-aarch64 sysroot_linux-aarch64=2.28

Only arm64 needs the Rust target and QEMU, under which its binaries print their man
pages. On Ubuntu 25.10 or later, QEMU's package is qemu-user."#;

/// The options of `cargo xtask dist`.
#[derive(Args, Clone, Debug, Default)]
pub(crate) struct Options {
    /// Build for these architectures and glibc 2.28, instead of for this machine
    #[arg(long, value_name = "ARCHITECTURES", value_delimiter = ',', long_help = TARGET_HELP)]
    target: Vec<Architecture>,
    /// Package kv-server, kv-cli and kv-backup from this directory instead of building them
    #[arg(long, value_name = "DIR")]
    binaries: Option<PathBuf>,
    /// Take etcdctl and etcdutl for the image from this directory instead of building them with Go
    #[arg(long, value_name = "DIR")]
    etcd_tools: Option<PathBuf>,
    /// Leave etcdctl and etcdutl out of the image
    #[arg(long, conflicts_with = "etcd_tools")]
    no_etcd_tools: bool,
    /// Also package the Helm chart, and write an SBOM for each architecture (needs helm and syft)
    #[arg(long)]
    for_release: bool,
    /// Write the packages to this directory [default: target/dist]
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
}

/// The paths of the three packages for one architecture.
#[derive(Debug)]
pub(crate) struct Packages {
    pub(crate) archive: PathBuf,
    pub(crate) debian: PathBuf,
    pub(crate) image: PathBuf,
}

impl Packages {
    /// Returns the paths of the packages for this machine's architecture.
    pub(crate) fn in_directory(dir: &Path) -> Result<Self, Failure> {
        Self::for_architecture(dir, Architecture::of_host()?)
    }

    pub(crate) fn for_architecture(
        dir: &Path,
        architecture: Architecture,
    ) -> Result<Self, Failure> {
        let dir = std::path::absolute(dir).context(|| format!("cannot use {}", dir.display()))?;
        let architecture = architecture.name();
        Ok(Self {
            archive: dir.join(format!("quorate-{VERSION}-linux-{architecture}.tar.gz")),
            debian: dir.join(format!("quorate_{VERSION}_{architecture}.deb")),
            image: dir.join(format!("quorate-{VERSION}-image-{architecture}.tar")),
        })
    }

    /// Returns the path of the image that contains both architectures.
    pub(crate) fn combined_image(&self) -> PathBuf {
        self.image.with_file_name(format!("quorate-{VERSION}-image.tar"))
    }
}

/// What the packages for one architecture are made with.
#[derive(Debug)]
struct Target {
    architecture: Architecture,
    /// Absent for this machine's own compiler and C library.
    cross: Option<CrossToolchain>,
    etcd_tools: Option<PathBuf>,
}

/// Builds the packages, and prints their paths.
pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    for file in build(options, Profile::ReleaseLto, Packer::small())? {
        println!("{}", file.display());
    }
    Ok(())
}

/// Builds packages for a test: quickly, and without etcd's tools.
pub(crate) fn package_for_test(binaries: Option<&Path>, output: &Path) -> Result<(), Failure> {
    let options = Options {
        binaries: binaries.map(Path::to_owned),
        no_etcd_tools: true,
        output: Some(output.to_owned()),
        ..Options::default()
    };
    build(&options, Profile::Test, Packer::quick()).map(drop)
}

/// Builds the packages of `--target` for both architectures, without etcd's tools.
pub(crate) fn package_all_targets(output: &Path) -> Result<(), Failure> {
    let options = Options {
        target: Architecture::ALL.into(),
        no_etcd_tools: true,
        output: Some(output.to_owned()),
        ..Options::default()
    };
    build(&options, Profile::ReleaseLto, Packer::quick()).map(drop)
}

/// Returns the paths of the packages. `host_profile` applies only without `--target`.
fn build(
    options: &Options,
    host_profile: Profile,
    packer: Packer,
) -> Result<Vec<PathBuf>, Failure> {
    // The tools are checked first, so that a missing one is reported before minutes of compiling.
    if options.for_release {
        assets::check()?;
    }
    let targets = prepare_targets(options)?;
    let output = options.output.clone().unwrap_or(workspace::target_directory()?.join("dist"));
    make_directory(&output)?;
    let work = temporary_directory()?;

    let mut files = Vec::new();
    let mut images = Vec::new();
    for target in &targets {
        let binaries = match (&options.binaries, &target.cross) {
            (Some(dir), _) => dir.clone(),
            (None, Some(cross)) => cross.build()?,
            (None, None) => build_for_host(host_profile)?,
        };

        let packages = Packages::for_architecture(&output, target.architecture)?;
        let work = work.path().join(target.architecture.name());
        images.push(package(target, &binaries, &work, packer, &packages)?);
        if options.for_release {
            files.push(assets::write_sbom(&packages.image, target.architecture)?);
        }
        files.extend([packages.archive, packages.debian, packages.image]);
    }

    if images.len() > 1 {
        let file = Packages::in_directory(&output)?.combined_image();
        image::combine(&images, &work.path().join("combined"), &file)?;
        files.push(file);
    }

    if options.for_release {
        files.push(assets::package_chart(&output)?);
    }

    let names = files.iter().filter_map(|file| file.file_name());
    let sums = output_of(Command::new("sha256sum").current_dir(&output).args(names))?;
    write(&output.join("SHA256SUMS"), &sums)?;
    Ok(files)
}

/// Finds the toolchains, and builds or checks etcd's tools.
fn prepare_targets(options: &Options) -> Result<Vec<Target>, Failure> {
    let mut architectures: BTreeSet<_> = options.target.iter().copied().collect();
    if architectures.len() > 1 && (options.binaries.is_some() || options.etcd_tools.is_some()) {
        return Err(Failure::new("--binaries and --etcd-tools allow only one --target"));
    }

    let is_cross = !architectures.is_empty();
    if !is_cross {
        architectures.insert(Architecture::of_host()?);
    }

    let mut targets = Vec::new();
    for architecture in architectures {
        let cross = is_cross.then(|| CrossToolchain::find(architecture)).transpose()?;
        let etcd_tools = match &options.etcd_tools {
            _ if options.no_etcd_tools => None,
            Some(dir) => {
                ETCD_TOOLS.iter().try_for_each(|name| architecture.check(&dir.join(name)))?;
                Some(dir.clone())
            }
            None => Some(build_etcd_tools(architecture)?),
        };
        targets.push(Target { architecture, cross, etcd_tools });
    }
    Ok(targets)
}

/// Returns the directory of the binaries.
fn build_for_host(profile: Profile) -> Result<PathBuf, Failure> {
    workspace::build_programs(profile)?;
    workspace::build_backup(profile)?;
    profile.directory()
}

/// Writes the `packages` for one architecture. `work` is a directory that does not exist yet.
fn package(
    target: &Target,
    binaries: &Path,
    work: &Path,
    packer: Packer,
    packages: &Packages,
) -> Result<Image, Failure> {
    let name = format!("quorate-{VERSION}");
    let prefix = work.join(&name);
    fill_prefix(target, binaries, &prefix)?;
    packer.compressed(work, &[&name], &packages.archive)?;
    debian::build(target.architecture, &prefix, &work.join("debian"), packer, &packages.debian)?;

    let root = work.join("root");
    let runtime = target.cross.as_ref().map(CrossToolchain::runtime);
    image::fill_root(&prefix, runtime, target.etcd_tools.as_deref(), &root)?;
    image::build(target.architecture, &root, &work.join("layout"), packer, &packages.image)
}

/// Lays out the files as they belong under `/usr` or `/usr/local`.
fn fill_prefix(target: &Target, binaries: &Path, prefix: &Path) -> Result<(), Failure> {
    let mut linked = BTreeSet::new();
    for name in BINARIES {
        let crates = Crates::of(name, &target.architecture.triple())?;
        let binary = prefix.join("bin").join(name);
        install_binary(target, &binaries.join(name), &crates, &binary)?;
        linked.extend(crates.iter().cloned());

        for (kind, path) in [
            ("man", format!("share/man/man1/{name}.1")),
            ("complete-bash", format!("share/bash-completion/completions/{name}")),
            ("complete-fish", format!("share/fish/vendor_completions.d/{name}.fish")),
            ("complete-zsh", format!("share/zsh/site-functions/_{name}")),
        ] {
            let mut command = match &target.cross {
                Some(cross) => cross.command(&binary),
                None => Command::new(&binary),
            };
            let text = output_of(command.env_clear().args(["--generate", kind]))?;
            write(&prefix.join(path), &text)?;
        }
    }

    for (source, dir) in [
        ("packaging/quorate-prepare", "bin"),
        ("packaging/quorate-recover-namespace", "bin"),
        ("packaging/kv-server.service", "lib/systemd/system"),
        ("packaging/kv-server-retry.timer", "lib/systemd/system"),
        ("packaging/kv-server.toml", "share/quorate"),
        ("packaging/kv-backup.service", "lib/systemd/system"),
        ("packaging/kv-backup.env", "share/quorate"),
        ("packaging/kv-mirror.service", "lib/systemd/system"),
        ("packaging/kv-mirror.env", "share/quorate"),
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

    let notices = notices::collect(&linked, &target.architecture.triple())?;
    write(&prefix.join("share/doc/quorate/THIRD-PARTY"), notices)
}

/// Copies a binary without its debug information, and adds the list of its `crates`.
fn install_binary(
    target: &Target,
    built: &Path,
    crates: &Crates,
    binary: &Path,
) -> Result<(), Failure> {
    let work = temporary_directory()?;
    let list = work.path().join("crates");
    write(&list, crates.audit_data()?)?;

    let mut objcopy = match &target.cross {
        Some(cross) => cross.objcopy(),
        None => Command::new("objcopy"),
    };
    // With `--binaries`, the file may come from a package, and have a list already.
    objcopy.args(["--remove-section", crates::SECTION]);
    objcopy.arg("--add-section").arg(format!("{}={}", crates::SECTION, list.display()));

    match &target.cross {
        Some(cross) => cross.install(objcopy, built, binary),
        None => strip(objcopy, built, binary),
    }
}

/// Builds the versions that `cargo xtask etcd` tests with, and returns their directory.
fn build_etcd_tools(architecture: Architecture) -> Result<PathBuf, Failure> {
    let dir = workspace::target_directory()?.join("etcd-tools").join(architecture.name());
    for name in ETCD_TOOLS {
        let mut go = Command::new("go");
        go.current_dir(source_path("xtask/etcd")).env("CGO_ENABLED", "0");
        go.env("GOARCH", architecture.name());
        go.args(["build", "-ldflags=-s -w", "-o"]).arg(dir.join(name));
        succeed(go.arg(format!("go.etcd.io/etcd/{name}/v3"))).context(|| {
            format!("cannot build {name}: install Go, or use --etcd-tools or --no-etcd-tools")
        })?;
    }
    Ok(dir)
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
