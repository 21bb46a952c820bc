//! The processor architectures for which packages exist, with the names that tools have for them.

use std::env;
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use clap::ValueEnum;
use xtask::failure::{Context, Failure};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Architecture {
    #[value(alias = "x86_64-unknown-linux-gnu")]
    Amd64,
    #[value(alias = "aarch64-unknown-linux-gnu")]
    Arm64,
}

impl Architecture {
    pub(crate) const ALL: [Self; 2] = [Self::Amd64, Self::Arm64];

    pub(crate) fn of_host() -> Result<Self, Failure> {
        let cpu = env::consts::ARCH;
        let found = Self::ALL.into_iter().find(|it| it.cpu() == cpu);
        found.ok_or_else(|| {
            Failure::new(format!("packages exist for x86_64 and aarch64, not {cpu}"))
        })
    }

    /// Returns the name that Debian, Go and container engines use.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Amd64 => "amd64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the name that Rust, GCC and QEMU use.
    pub(super) fn cpu(self) -> &'static str {
        match self {
            Self::Amd64 => "x86_64",
            Self::Arm64 => "aarch64",
        }
    }

    pub(super) fn triple(self) -> String {
        format!("{}-unknown-linux-gnu", self.cpu())
    }

    /// Returns where binaries expect glibc's dynamic loader, relative to the root directory.
    pub(super) fn loader(self) -> &'static str {
        match self {
            Self::Amd64 => "lib64/ld-linux-x86-64.so.2",
            Self::Arm64 => "lib/ld-linux-aarch64.so.1",
        }
    }

    /// Finds QEMU's user-mode emulator in `PATH`.
    pub(crate) fn emulator(self) -> Result<PathBuf, Failure> {
        let path = env::var_os("PATH").unwrap_or_default();
        self.emulator_in(&path).ok_or_else(|| {
            let emulator = format!("qemu-{}: install qemu-user-static or qemu-user", self.cpu());
            Failure::not_run(self.name(), &emulator)
        })
    }

    /// Prefers the static build, which also runs in a container. Recent distributions have only
    /// that build, without a suffix.
    fn emulator_in(self, path: &OsStr) -> Option<PathBuf> {
        ["-static", ""].into_iter().find_map(|suffix| {
            let name = format!("qemu-{}{suffix}", self.cpu());
            env::split_paths(path).map(|dir| dir.join(&name)).find(|file| file.exists())
        })
    }

    /// Fails unless `binary` is an ELF file for this architecture.
    pub(super) fn check(self, binary: &Path) -> Result<(), Failure> {
        // The header up to its field `e_machine`, see elf(5).
        let mut header = [0; 20];
        File::open(binary)
            .and_then(|file| file.read_exact_at(&mut header, 0))
            .context(|| format!("cannot read {}", binary.display()))?;

        let machine: u16 = match self {
            Self::Amd64 => 62,
            Self::Arm64 => 183,
        };
        if header.starts_with(b"\x7fELF") && header.ends_with(&machine.to_le_bytes()) {
            return Ok(());
        }
        Err(Failure::new(format!("{} is not a Linux binary for {}", binary.display(), self.name())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_emulator_may_have_either_name_but_the_static_one_is_preferred() {
        let dir = tempfile::tempdir().unwrap();

        for name in ["qemu-aarch64", "qemu-aarch64-static"] {
            let file = dir.path().join(name);
            File::create(&file).unwrap();
            assert_eq!(Architecture::Arm64.emulator_in(dir.path().as_os_str()), Some(file));
        }
    }

    #[test]
    fn a_binary_is_accepted_only_for_its_own_architecture() {
        let binary = env::current_exe().unwrap();
        let accepting = Architecture::ALL.into_iter().filter(|it| it.check(&binary).is_ok());

        assert_eq!(accepting.collect::<Vec<_>>(), [Architecture::of_host().unwrap()]);
    }
}
