//! Machines under `systemd-nspawn`, and the private network between them.
//!
//! The host needs no running systemd. Containers share the host's page cache, so a crash of a
//! container loses no data that a process has written.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use tempfile::{NamedTempFile, TempDir};
use xtask::failure::{Context, Failure};

use crate::dist::{make_directory, output_of, temporary_directory};
use crate::machines::guest::Guest;
use crate::machines::shell::{Outcome, Shell};
use crate::machines::{read_text, tethered};

/// The limit for a boot, a shutdown or a script.
const TIMEOUT: Duration = Duration::from_mins(10);

/// Boots a container from its directory. The new `/run` hides the host's services from nspawn.
/// The new `/sys/fs/cgroup` has version 2, which the guest requires, even on a hybrid host.
const BOOT: &str = r#"
    mkdir -p upper work merged
    mount -t overlay -o "lowerdir=$TREE,upperdir=upper,workdir=work" overlay merged
    mount -t tmpfs tmpfs /run
    mount -t tmpfs tmpfs /sys/fs/cgroup
    mount -t cgroup2 cgroup2 /sys/fs/cgroup

    # The kernel removes the link of the previous boot asynchronously.
    ip link delete "vb-$NAME" 2>/dev/null || true

    exec systemd-nspawn --boot --directory=merged --machine="$NAME" --register=no --keep-unit \
        --network-bridge=site --resolv-conf=off --link-journal=no \
        --bind-ro="$PACKAGES:/packages" --bind="$SHARED:/shared""#;

/// A network namespace with a bridge, and a directory that all machines see as `/shared`.
#[derive(Debug)]
pub(super) struct Site {
    tree: PathBuf,
    packages: PathBuf,
    shared: TempDir,
    /// Keeps the namespace alive until its standard input is closed.
    network: Child,
}

impl Site {
    pub(super) fn new(guest: &Guest, packages: &Path) -> Result<Self, Failure> {
        let shared = temporary_directory()?;
        let mut network = Command::new("unshare")
            .args(["--net", "sh", "-ec", "ip link add name site up type bridge; echo; exec cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context(|| "cannot run unshare".into())?;

        // Until the process has printed its line, it may still be in the host's namespace.
        let output = network.stdout.as_mut().expect("the output is piped");
        output.read_exact(&mut [0]).context(|| "cannot create a private network".into())?;

        Ok(Self { tree: guest.tree.clone(), packages: packages.to_owned(), shared, network })
    }

    /// Boots a new machine. Its interface `host0` is connected to the bridge, but not configured.
    pub(super) fn boot(&self, name: &str) -> Result<Container<'_>, Failure> {
        let directory = temporary_directory()?;
        let cgroup = own_cgroup()?.join(directory.path().file_name().unwrap_or_default());

        let mut container =
            Container { site: self, name: name.to_owned(), directory, cgroup, nspawn: None };
        container.boot()?;
        Ok(container)
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        // Waiting closes the standard input first.
        let _ = self.network.wait();
    }
}

/// A machine whose files persist across reboots.
#[derive(Debug)]
pub(super) struct Container<'a> {
    site: &'a Site,
    name: String,
    directory: TempDir,
    cgroup: PathBuf,
    nspawn: Option<Child>,
}

impl Container<'_> {
    /// Gives the machine permanent addresses in 10.0.0.0/24, which end in these numbers.
    pub(super) fn set_addresses(&self, numbers: &[usize]) -> Result<(), Failure> {
        let addresses = numbers.iter().map(|number| format!("Address=10.0.0.{number}/24"));
        let addresses = addresses.collect::<Vec<_>>().join("\n");

        let network =
            format!("[Match]\nName=host0\n[Network]\n{addresses}\nLinkLocalAddressing=no");
        self.write("/etc/systemd/network/10-site.network", &network)?;
        self.run("systemctl enable --now systemd-networkd").map(drop)
    }

    /// Shuts the machine down gracefully, and boots it.
    pub(super) fn reboot(&mut self) -> Result<(), Failure> {
        // The shutdown may kill this command, so its exit code is meaningless.
        self.execute("systemctl start --no-block poweroff.target")?;
        wait_for("the shutdown", || self.has_exited())?;

        // Only the cgroups are left to remove.
        self.crash_and_boot()
    }

    pub(super) fn crash_and_boot(&mut self) -> Result<(), Failure> {
        self.crash()?;
        self.boot()
    }

    /// Kills all processes of the machine.
    pub(super) fn crash(&mut self) -> Result<(), Failure> {
        if let Some(mut nspawn) = self.nspawn.take() {
            nspawn.kill().and_then(|()| nspawn.wait()).context(|| "cannot kill nspawn".into())?;
        }

        // A cgroup can be removed only after its last process has exited.
        let mut remove = Command::new("find");
        remove.arg(&self.cgroup).args(["-type", "d", "-delete"]);
        wait_for("the container to exit", || {
            !self.cgroup.exists() || output_of(&mut remove).is_ok()
        })
    }

    /// Boots a machine that is down. Returns when systemd begins to start ordinary services.
    pub(super) fn boot(&mut self) -> Result<(), Failure> {
        let console = self.directory.path().join("console");
        make_directory(&self.cgroup)?;

        // Each command executes the next: join the cgroup, enter the site's network, create the
        // other namespaces, and run `BOOT`.
        let mut nspawn = tethered("sh");
        nspawn.args(["-ec", r#"echo $$ >"$0/cgroup.procs"; exec "$@""#]).arg(&self.cgroup);
        nspawn.args(["nsenter", "--net", "--target", &self.site.network.id().to_string()]);
        nspawn.args(["unshare", "--cgroup", "--pid", "--kill-child", "--mount-proc"]);
        nspawn.args(["sh", "-ec", BOOT]).current_dir(&self.directory);
        nspawn.env("NAME", &self.name).env("TREE", &self.site.tree);
        nspawn.env("PACKAGES", &self.site.packages).env("SHARED", self.site.shared.path());

        redirect(&mut nspawn, &console)?;
        self.nspawn = Some(nspawn.spawn().context(|| "cannot run setpriv".into())?);

        wait_for("systemd to start", || self.has_exited() || self.systemd_pid().is_some())?;
        if self.has_exited() {
            let output = read_text(&console)?;
            return Err(Failure::new(format!("cannot boot {}:\n{output}", self.name)));
        }
        self.wait_until("systemctl is-active basic.target")
    }

    fn has_exited(&mut self) -> bool {
        self.nspawn.as_mut().is_none_or(|nspawn| !matches!(nspawn.try_wait(), Ok(None)))
    }

    /// Returns the ID that the machine's process 1 has on the host.
    fn systemd_pid(&self) -> Option<String> {
        let members = read_text(&self.cgroup.join("payload/init.scope/cgroup.procs")).ok()?;

        // The children of systemd also begin in this cgroup.
        members.lines().map(str::to_owned).find(|pid| {
            let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
            status.lines().any(|line| line.starts_with("NSpid:") && line.ends_with("\t1"))
        })
    }
}

impl Shell for Container<'_> {
    fn execute(&self, script: &str) -> Result<Outcome, Failure> {
        let pid =
            self.systemd_pid().ok_or_else(|| Failure::new(format!("{} is down", self.name)))?;

        let mut bash = Command::new("nsenter");
        bash.args(["--target", &pid, "--all", "--root", "--wd"]);
        bash.args(["timeout", "--verbose", &TIMEOUT.as_secs().to_string(), "bash", "-c", script]);
        bash.env_clear().env("PATH", "/usr/local/bin:/usr/sbin:/usr/bin");

        // Not a pipe, which a background process of the script would keep open.
        let output = NamedTempFile::new().context(|| "cannot create a temporary file".into())?;
        redirect(&mut bash, output.path())?;
        let status = bash.status().context(|| "cannot run nsenter".into())?;
        Ok(Outcome { is_success: status.success(), output: read_text(output.path())? })
    }

    fn logs(&self) -> Result<Outcome, Failure> {
        let name = &self.name;
        self.execute(&format!(
            "echo Journal of {name}:; journalctl --sync; journalctl -n 30 -u 'kv-*' -u 'etcd*'"
        ))
    }
}

impl Drop for Container<'_> {
    fn drop(&mut self) {
        if let Err(failure) = self.crash() {
            eprintln!("{failure}");
        }
    }
}

/// Returns the directory of this process's cgroup in the version 2 hierarchy.
fn own_cgroup() -> Result<PathBuf, Failure> {
    let mut findmnt = Command::new("findmnt");
    findmnt.args(["--noheadings", "--first-only", "--types=cgroup2", "--output=TARGET"]);
    let mount = output_of(&mut findmnt)
        .map_err(|_| Failure::not_run("cargo xtask systemd", "a mounted cgroup2 file system"))?;

    let groups = read_text(Path::new("/proc/self/cgroup"))?;
    let own = groups.lines().find_map(|line| line.strip_prefix("0::/")).unwrap_or_default();
    Ok(Path::new(mount.trim()).join(own))
}

/// Sends both outputs of a command to a file.
fn redirect(command: &mut Command, path: &Path) -> Result<(), Failure> {
    let stdout = File::create(path).context(|| format!("cannot create {}", path.display()))?;
    let stderr = stdout.try_clone().context(|| format!("cannot share {}", path.display()))?;
    command.stdin(Stdio::null()).stdout(stdout).stderr(stderr);
    Ok(())
}

fn wait_for(event: &str, mut has_happened: impl FnMut() -> bool) -> Result<(), Failure> {
    let deadline = Instant::now() + TIMEOUT;
    while !has_happened() {
        if Instant::now() > deadline {
            return Err(Failure::new(format!("timed out waiting for {event}")));
        }
        thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}
