//! The operating system of all test machines: Debian with systemd, a kernel, Docker Engine, etcd
//! and SSH, but without Quorate. It is built once, and cached in `target/guest`.

use std::fs::File;
use std::path::PathBuf;
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

use super::{read_text, require};
use crate::dist::{make_directory, write};

const MMDEBSTRAP_ARGUMENTS: &[&str] = &[
    "--variant=apt",
    "--dpkgopt=force-unsafe-io",
    "--include=systemd-sysv,udev,dbus,passwd,iproute2,procps,curl",
    "--include=linux-image-cloud-amd64,tiny-initramfs,kmod,e2fsprogs,xfsprogs,btrfs-progs",
    "--include=docker.io,docker-cli,docker-compose,apparmor",
    "--include=etcd-server,etcd-client,openssh-server",
    "trixie",
];

/// The path of [`AGENT_SCRIPT`] in the guest.
pub(super) const AGENT: &str = "/usr/local/sbin/agent";

/// Executes scripts in a virtual machine. A request on the second serial port is a script and a NUL
/// byte. The response is the output, a NUL byte, and a line with the exit code. An initial empty
/// response announces that the machine has booted.
const AGENT_SCRIPT: &str = r#"#!/bin/bash
export PATH=/usr/local/bin:/usr/sbin:/usr/bin HOME=~root
exec <>/dev/ttyS1 >&0
stty raw -echo
printf '\0%d\n' 0
while IFS= read -r -d '' script; do
    bash -c "$script" </dev/null &>/run/output
    code=$?
    printf '%s\0%d\n' "$(</run/output)" $code
    rm /run/output
done
"#;

const AGENT_UNIT: &str = "\
[Unit]
ConditionVirtualization=!container
[Service]
ExecStart=agent
IgnoreSIGPIPE=no
[Install]
WantedBy=multi-user.target
";

const FILES: &[(&str, &str)] = &[
    (AGENT, AGENT_SCRIPT),
    ("/etc/systemd/system/agent.service", AGENT_UNIT),
    ("/etc/hostname", "guest\n"),
    ("/etc/hosts", "127.0.0.1 localhost guest\n"),
    // Otherwise the guest inherits this machine's name servers, and Docker selects public ones.
    ("/etc/resolv.conf", "nameserver 127.0.0.1\n"),
    ("/etc/docker/daemon.json", r#"{"dns": ["127.0.0.1"]}"#),
];

/// Runs in the new system. Each service that is disabled here shortens an emulated boot.
const SETUP: &str = "
    mkdir /packages
    chmod +x /usr/local/sbin/agent
    systemd-machine-id-setup
    systemctl enable agent
    systemctl disable docker.service docker.socket containerd apparmor etcd ssh
    systemctl mask getty.target systemd-logind timers.target e2scrub_reap ldconfig
    ln /boot/vmlinuz-* /boot/kernel
    mktirfs -o /boot/initrd -m no -M no --include-modules=virtio_pci,virtio_blk $(ls /lib/modules)";

/// The built system. Machines write to overlays, and never modify these files.
#[derive(Debug)]
pub(super) struct Guest {
    /// The root directory.
    pub(super) tree: PathBuf,
    /// The same files as an ext4 image.
    pub(super) image: PathBuf,
}

impl Guest {
    /// Builds the system, unless the cache has one from the same recipe.
    pub(super) fn prepare() -> Result<Self, Failure> {
        let cache = workspace::target_directory()?.join("guest");
        let guest = Self { tree: cache.join("tree"), image: cache.join("image") };

        // A concurrent run waits for this build.
        make_directory(&cache)?;
        let lock = File::open(&cache).context(|| format!("cannot open {}", cache.display()))?;
        lock.lock().context(|| format!("cannot lock {}", cache.display()))?;

        let recipe = format!("{MMDEBSTRAP_ARGUMENTS:?}\n{FILES:?}\n{SETUP}\n");
        let stamp = cache.join("recipe");
        if read_text(&stamp).as_ref() != Ok(&recipe) {
            require("building the guest", &["mmdebstrap", "mke2fs"])?;
            println!("building Debian in {}", cache.display());

            // An interrupted build can leave this machine's /dev mounted in the tree.
            let mut remove = Command::new("rm");
            remove.args(["-rf", "--one-file-system"]).args([&stamp, &guest.tree, &guest.image]);
            succeed(&mut remove)?;

            guest.build()?;
            write(&stamp, recipe)?;
        }
        Ok(guest)
    }

    fn build(&self) -> Result<(), Failure> {
        // This machine's TMPDIR does not exist in the new system.
        let mut bootstrap = Command::new("mmdebstrap");
        succeed(bootstrap.env_remove("TMPDIR").args(MMDEBSTRAP_ARGUMENTS).arg(&self.tree))?;

        for (path, contents) in FILES {
            write(&self.tree.join(path.trim_start_matches('/')), contents)?;
        }
        let mut setup = Command::new("chroot");
        succeed(setup.env_remove("TMPDIR").arg(&self.tree).args(["sh", "-ec", SETUP]))?;

        let mut pack = Command::new("mke2fs");
        succeed(pack.args(["-q", "-t", "ext4", "-d"]).args([&self.tree, &self.image]).arg("6G"))
    }
}
