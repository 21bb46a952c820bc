//! A virtual machine under QEMU's software emulation, which needs no KVM.
//!
//! The machine has no network device. It has three serial ports: the console, the guest's agent,
//! and [`REPORT_PORT`].

use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use tempfile::TempDir;
use xtask::failure::{Context, Failure};

use crate::dist::{output_of, temporary_directory};
use crate::machines::guest::{AGENT, Guest};
use crate::machines::shell::{Outcome, Shell};
use crate::machines::{read_text, tethered};

/// What the guest writes to this device is stored on the host, and so survives a power cut.
pub(super) const REPORT_PORT: &str = "/dev/ttyS2";

/// The limit for a boot or a script.
pub(super) const TIMEOUT: Duration = Duration::from_mins(30);

const KERNEL_OPTIONS: &[&str] = &[
    "root=/dev/vda rw console=ttyS0 quiet panic=-1",
    // With random addresses, the emulator would translate the same code again for each process.
    "norandmaps",
    // A busy host must not look like broken hardware.
    "no_timer_check tsc=reliable nowatchdog",
    // The remaining options skip work that is slow under emulation.
    "mitigations=off audit=0 cryptomgr.notests init_on_alloc=0 lsm=apparmor",
    "systemd.show_status=0 systemd.condition_needs_update=0",
    "systemd.mask=systemd-udev-trigger.service",
];

/// The first process of a machine.
#[derive(Clone, Copy, Debug)]
pub(super) enum Init {
    Systemd,
    /// Only the agent, which boots several times faster.
    Agent,
}

/// Returns a disk image with the staged packages. The image also has the unpacked tarball, so that
/// `/packages/bin` works without an installation.
pub(super) fn package_disk(staged: &Path) -> Result<PathBuf, Failure> {
    let mut unpack = Command::new("tar");
    output_of(unpack.args(["-xzf", "quorate.tar.gz", "--strip-components=1"]).current_dir(staged))?;

    let image = staged.with_extension("img");
    let mut pack = Command::new("mke2fs");
    pack.args(["-t", "ext4", "-O", "^has_journal", "-d"]).args([staged, &image]).arg("2G");
    output_of(&mut pack)?;
    Ok(image)
}

/// The parts of a machine that persist across boots.
#[derive(Debug)]
pub(super) struct Hardware {
    directory: TempDir,
    boot_files: PathBuf,
    packages: PathBuf,
}

impl Hardware {
    pub(super) fn new(guest: &Guest, packages: &Path) -> Result<Self, Failure> {
        let directory = temporary_directory()?;
        let mut overlay = Command::new("qemu-img");
        overlay.args(["create", "-f", "qcow2", "-F", "raw", "-b"]).arg(&guest.image);
        output_of(overlay.arg("system.qcow2").current_dir(&directory))?;

        Ok(Self { directory, boot_files: guest.tree.join("boot"), packages: packages.to_owned() })
    }

    /// Boots the machine. `disks` are the sockets of NBD servers, and appear from `/dev/vdc` on.
    pub(super) fn boot(&self, init: Init, disks: &[PathBuf]) -> Result<Vm, Failure> {
        let mut qemu = tethered("qemu-system-x86_64");
        qemu.current_dir(&self.directory);
        qemu.args(["-nodefaults", "-nic", "none", "-display", "none", "-no-reboot"]);
        qemu.args(["-accel", "tcg", "-cpu", "Westmere", "-m", "2G", "-device", "virtio-rng-pci"]);

        // While the guest computes, its clock advances by 2 ns for each instruction. So the default
        // timeouts of Quorate, systemd and Docker work even on a slow or busy host.
        qemu.args(["-icount", "shift=1"]);

        let init = match init {
            Init::Systemd => "/sbin/init",
            Init::Agent => AGENT,
        };
        qemu.arg("-kernel").arg(self.boot_files.join("kernel"));
        qemu.arg("-initrd").arg(self.boot_files.join("initrd"));
        qemu.arg("-append").arg(format!("{} init={init}", KERNEL_OPTIONS.join(" ")));

        // The host keeps running, so it need not sync the system disk.
        qemu.args(["-drive", "if=virtio,cache=unsafe,file=system.qcow2"]);
        let packages = self.packages.display();
        qemu.arg("-drive").arg(format!("if=virtio,format=raw,readonly=on,file={packages}"));
        for socket in disks {
            qemu.arg("-drive")
                .arg(format!("if=virtio,format=raw,file=nbd:unix:{}", socket.display()));
        }

        let (agent, port) = UnixStream::pair().context(|| "cannot create a socket".into())?;
        qemu.stdin(OwnedFd::from(port)).args(["-chardev", "socket,id=agent,fd=0"]);
        for serial_port in ["file:console", "chardev:agent", "file:reports"] {
            qemu.args(["-serial", serial_port]);
        }

        let process = qemu.spawn().context(|| "cannot run QEMU".into())?;
        // The command's copy of the socket would hide an exit of QEMU.
        drop(qemu);

        let vm = Vm { process, agent, console: self.directory.path().join("console") };
        vm.receive().map_err(|error| vm.no_response("the boot", &error))?;
        vm.run(
            "test -e /proc/self || mount -t proc proc /proc
            mount -r -t ext4 /dev/vdb /packages
            ip link set lo up",
        )?;
        Ok(vm)
    }

    /// Returns what the guest has written to [`REPORT_PORT`] since its latest boot.
    pub(super) fn reports(&self) -> Result<String, Failure> {
        read_text(&self.directory.path().join("reports"))
    }
}

/// A running machine.
#[derive(Debug)]
pub(super) struct Vm {
    process: Child,
    agent: UnixStream,
    console: PathBuf,
}

impl Vm {
    pub(super) fn cut_power(self) {
        drop(self);
    }

    /// Reads a response of the agent: the output, a NUL byte, and a line with the exit code.
    fn receive(&self) -> io::Result<Outcome> {
        self.agent.set_read_timeout(Some(TIMEOUT))?;
        let mut reader = BufReader::new(&self.agent);

        let mut output = Vec::new();
        reader.read_until(0, &mut output)?;
        output.pop();
        let output = String::from_utf8_lossy(&output).into_owned();

        let exit_code = reader.lines().next().ok_or(io::ErrorKind::UnexpectedEof)??;
        Ok(Outcome { is_success: exit_code == "0", output })
    }

    fn no_response(&self, step: &str, error: &io::Error) -> Failure {
        let console = read_text(&self.console).unwrap_or_default();
        Failure::new(format!("the virtual machine did not finish {step}: {error}\n{console}"))
    }
}

impl Shell for Vm {
    fn execute(&self, script: &str) -> Result<Outcome, Failure> {
        write!(&self.agent, "{script}\0")
            .and_then(|()| self.receive())
            .map_err(|error| self.no_response(&format!("`{script}`"), &error))
    }

    fn logs(&self) -> Result<Outcome, Failure> {
        self.execute(
            "if test -d /run/systemd/system; then
                journalctl -n 40
            else
                tail /run/*.log
                dmesg | tail
            fi",
        )
    }
}

impl Drop for Vm {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
