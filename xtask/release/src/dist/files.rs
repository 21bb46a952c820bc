//! Copies, writes and packs files, with errors that name them.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use tempfile::TempDir;
use xtask::failure::{Context, Failure};
use xtask::workspace::succeed;

/// Writes tar files whose bytes depend only on the names and contents of their files.
#[derive(Clone, Copy, Debug)]
pub(super) struct Packer {
    gzip_level: u8,
}

impl Packer {
    pub(super) fn small() -> Self {
        Self { gzip_level: 6 }
    }

    pub(super) fn quick() -> Self {
        Self { gzip_level: 1 }
    }

    /// Packs these entries of `dir`.
    pub(super) fn plain(dir: &Path, entries: &[&str], file: &Path) -> Result<(), Failure> {
        succeed(tar(dir, file).args(entries))
    }

    /// Packs the root file system of an image, in which everyone may write temporary files.
    pub(super) fn layer(root: &Path, file: &Path) -> Result<(), Failure> {
        succeed(tar(root, file).args(["--anchored", "--exclude=./tmp", "."]))?;
        let mut append = tar_without_mode(root, file);
        succeed(append.args(["--append", "--mode=1777", "./tmp"]))
    }

    /// Replaces a file with one that ends in `.gz`.
    pub(super) fn gzip(self, file: &Path) -> Result<(), Failure> {
        succeed(Command::new("gzip").arg(format!("-n{}", self.gzip_level)).arg(file))
    }

    /// Packs these entries of `dir` with gzip.
    pub(super) fn compressed(
        self,
        dir: &Path,
        entries: &[&str],
        file: &Path,
    ) -> Result<(), Failure> {
        let gzip = format!("--use-compress-program=gzip -n -{}", self.gzip_level);
        succeed(tar(dir, file).arg(gzip).args(entries))
    }
}

/// Returns a command that creates `file`, with permissions that do not depend on the umask.
fn tar(dir: &Path, file: &Path) -> Command {
    let mut tar = tar_without_mode(dir, file);
    tar.args(["--create", "--mode=u+rw,go+rX,go-w,a-s"]);
    tar
}

fn tar_without_mode(dir: &Path, file: &Path) -> Command {
    /// The start of 2026. Some tools take a time of 0 for a damaged file.
    const DEFAULT_TIME: &str = "1767225600";
    let time = std::env::var("SOURCE_DATE_EPOCH").unwrap_or_else(|_| DEFAULT_TIME.into());

    let mut tar = Command::new("tar");
    tar.args(["--force-local", "--format=gnu", "--sort=name", "--numeric-owner"]);
    tar.args(["--owner=0", "--group=0", &format!("--mtime=@{time}")]);
    tar.arg("--file").arg(file).arg("--directory").arg(dir);
    tar
}

/// Extracts a tar file into `dir`, which is created.
pub(crate) fn extract(file: &Path, dir: &Path) -> Result<(), Failure> {
    make_directory(dir)?;
    succeed(Command::new("tar").args(["--force-local", "-xf"]).arg(file).arg("-C").arg(dir))
}

/// Copies a file or a directory into `dir`, which is created.
pub(super) fn copy(source: &Path, dir: &Path) -> Result<(), Failure> {
    make_directory(dir)?;
    succeed(Command::new("cp").arg("-RL").args([source, dir]))
}

/// Copies an ELF file without its debug information. The symbols stay, for backtraces and profiles.
pub(super) fn strip(mut objcopy: Command, from: &Path, to: &Path) -> Result<(), Failure> {
    make_parents(to)?;
    succeed(objcopy.arg("--strip-debug").arg(from).arg(to))
}

/// Moves a file or a directory, and creates the parents of its new path.
pub(super) fn rename(from: &Path, to: &Path) -> Result<(), Failure> {
    make_parents(to)?;
    fs::rename(from, to).context(|| format!("cannot move {}", from.display()))
}

pub(crate) fn make_directory(dir: &Path) -> Result<(), Failure> {
    fs::create_dir_all(dir).context(|| format!("cannot create {}", dir.display()))
}

fn make_parents(path: &Path) -> Result<(), Failure> {
    path.parent().map_or(Ok(()), make_directory)
}

pub(crate) fn temporary_directory() -> Result<TempDir, Failure> {
    TempDir::with_prefix("quorate-").context(|| "cannot create a temporary directory".into())
}

/// Writes a file, and creates its parents.
pub(crate) fn write(file: &Path, contents: impl AsRef<[u8]>) -> Result<(), Failure> {
    make_parents(file)?;
    fs::write(file, contents).context(|| format!("cannot write {}", file.display()))
}

/// Runs a command, and returns its standard output. A failure contains its standard error.
pub(crate) fn output_of(command: &mut Command) -> Result<String, Failure> {
    let program = command.get_program().to_owned();
    let output = command.stdin(Stdio::null()).output();
    let output = output.context(|| format!("cannot run {}", program.display()))?;

    let out = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        return Ok(out.into_owned());
    }

    let program = program.display();
    let status = output.status;
    let error = String::from_utf8_lossy(&output.stderr);
    Err(Failure::new(format!("{program} ended with {status}: {}{out}", error.trim())))
}
