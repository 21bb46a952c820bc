//! [`CrossToolchain`]: builds for a given architecture and an old glibc, on any Linux machine.
//!
//! A binary needs at most the glibc that it was linked against. So the C code is compiled, and
//! everything is linked, by conda-forge's GCC, whose sysroot has [`glibc::OLDEST`]. The link stays
//! dynamic, so that names are resolved with the NSS modules of the machine that runs the node.

use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;
use xtask::failure::Failure;
use xtask::toolchain;
use xtask::workspace::{self, succeed};

use super::files::{copy, output_of, strip, temporary_directory};
use super::{Architecture, BINARIES, glibc};

/// The parts of glibc that the binaries need. `getaddrinfo` loads the last three at run time.
const LIBRARIES: [&str; 7] = [
    "libc.so.6",
    "libdl.so.2",
    "libm.so.6",
    "libpthread.so.0",
    "libnss_dns.so.2",
    "libnss_files.so.2",
    "libresolv.so.2",
];

/// The directory that the sysroot's loader searches, on both architectures.
const LIBRARY_DIR: &str = "lib64";

#[derive(Debug)]
pub(super) struct CrossToolchain {
    architecture: Architecture,
    runtime: TempDir,
    /// Absent if this machine can run the binaries.
    emulator: Option<PathBuf>,
}

impl CrossToolchain {
    /// Finds every tool, so that none turns out to be missing after minutes of compiling.
    pub(super) fn find(architecture: Architecture) -> Result<Self, Failure> {
        let missing = |tool: &str| {
            let build = format!("the build for {}", architecture.name());
            Failure::not_run(&build, &format!("{tool}: see cargo xtask dist --help"))
        };

        let gcc = tool_name(architecture, "gcc");
        let ask_gcc = |question| match output_of(toolchain::command(&gcc).arg(question)) {
            Ok(path) => Ok(PathBuf::from(path.trim())),
            Err(_) => Err(missing(&format!("{gcc} in $XTASK_TOOLCHAIN/bin"))),
        };
        let sysroot = ask_gcc("-print-sysroot")?;
        let libgcc = ask_gcc("-print-file-name=libgcc_s.so.1")?;

        let libc = sysroot.join(LIBRARY_DIR).join("libc.so.6");
        if glibc::newest_version(&[libc])? != Some(glibc::OLDEST) {
            return Err(missing(&format!("glibc {} in {}", glibc::OLDEST, sysroot.display())));
        }

        let triple = architecture.triple();
        if !toolchain::has_target(toolchain::command("rustc"), &triple) {
            return Err(missing(&format!("'rustup target add {triple}'")));
        }

        if output_of(toolchain::command("patchelf").arg("--version")).is_err() {
            return Err(missing("patchelf"));
        }

        let is_foreign = architecture != Architecture::of_host()?;
        let emulator = is_foreign.then(|| architecture.emulator()).transpose()?;

        let runtime = temporary_directory()?;
        let found = Self { architecture, runtime, emulator };
        found.fill_runtime(&sysroot, &libgcc)?;
        Ok(found)
    }

    /// Builds the optimised binaries, and returns their directory.
    pub(super) fn build(&self) -> Result<PathBuf, Failure> {
        let triple = self.architecture.triple();
        let suffix = triple.replace('-', "_");
        let gcc = tool_name(self.architecture, "gcc");

        // kv-backup is built alone, or the server would get the features of its S3 client.
        let [server, cli, backup] = BINARIES;
        for names in [&[server, cli][..], &[backup]] {
            let mut cargo =
                toolchain::cargo(&["build", "--profile=release-lto", "--target", &triple]);
            cargo.args(names.iter().flat_map(|name| ["--package", name, "--bin", name]));
            cargo.env(format!("CC_{suffix}"), &gcc);
            cargo.env(format!("AR_{suffix}"), tool_name(self.architecture, "ar"));

            // Cargo's `linker` setting would also apply to macros and build scripts of the same
            // triple. The builds for two architectures would then invalidate each other.
            let rustflags = format!("CARGO_TARGET_{}_RUSTFLAGS", suffix.to_uppercase());
            let own_flags = std::env::var("RUSTFLAGS").unwrap_or_default();
            cargo.env_remove("RUSTFLAGS").env(rustflags, format!("-Clinker={gcc} {own_flags}"));
            succeed(&mut cargo)?;
        }
        Ok(workspace::target_directory()?.join(triple).join("release-lto"))
    }

    /// Copies a binary without its debug information, after checking that it runs on the target.
    pub(super) fn install(
        &self,
        objcopy: Command,
        built: &Path,
        binary: &Path,
    ) -> Result<(), Failure> {
        self.architecture.check(built)?;
        if let Some(needed) = glibc::newest_version(&[built.to_owned()])?
            && needed > glibc::OLDEST
        {
            return Err(Failure::new(format!(
                "{} needs glibc {needed}, but the packages of --target are for {}",
                built.display(),
                glibc::OLDEST
            )));
        }

        strip(objcopy, built, binary)?;
        // This GCC records its own directory as the first place to load libraries from. On another
        // machine, that path may belong to any user.
        succeed(toolchain::command("patchelf").arg("--remove-rpath").arg(binary))
    }

    /// Returns a directory with the loader and the libraries, at their paths in an image.
    pub(super) fn runtime(&self) -> &Path {
        self.runtime.path()
    }

    fn fill_runtime(&self, sysroot: &Path, libgcc: &Path) -> Result<(), Failure> {
        let runtime = self.runtime();
        let libraries = LIBRARIES.map(|name| Path::new(LIBRARY_DIR).join(name));
        for file in libraries.into_iter().chain([self.architecture.loader().into()]) {
            strip(self.objcopy(), &sysroot.join(&file), &runtime.join(&file))?;
        }
        strip(self.objcopy(), libgcc, &runtime.join(LIBRARY_DIR).join("libgcc_s.so.1"))?;

        copy(&sysroot.join("usr/share/licenses/glibc"), &runtime.join("usr/share/doc"))
    }

    /// Returns a command that runs `binary` on the libraries of [`Self::runtime`].
    pub(super) fn command(&self, binary: &Path) -> Command {
        let runtime = self.runtime();
        let loader = runtime.join(self.architecture.loader());
        let mut command = Command::new(&loader);
        if let Some(emulator) = &self.emulator {
            command = Command::new(emulator);
            command.arg(loader);
        }

        command.args(["--inhibit-cache", "--library-path"]).arg(runtime.join(LIBRARY_DIR));
        command.arg(binary);
        command
    }

    pub(super) fn objcopy(&self) -> Command {
        toolchain::command(tool_name(self.architecture, "objcopy"))
    }
}

fn tool_name(architecture: Architecture, tool: &str) -> String {
    format!("{}-conda-linux-gnu-{tool}", architecture.cpu())
}
