//! [`Site`]: runs pods with `runc`, and does the rest of a container engine's work.
//!
//! Each pod is a container with the read-only files of the image, a memory limit, no capabilities,
//! and its own volume and network namespace. A bridge connects the pods with each other, and
//! with nothing but this process.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde_json::{Value, json};
use xtask::failure::{Context, Failure};

use super::dns::NameServer;
use crate::dist::{Architecture, image, make_directory, output_of, write};

/// The address of this process on the bridge.
const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 254);

/// The time limit for something that takes a few seconds.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The memory limit of each native pod, which is what the chart requests.
pub(super) const MEMORY_MIB: u64 = 256;

/// The name of the emulator in a container. Registering it with `binfmt_misc` instead would change
/// this machine.
const EMULATOR: &str = "qemu";

/// What an orchestrator knows of a container.
#[derive(Clone, Debug, Default)]
pub(super) struct Pod {
    pub(super) name: String,
    /// The name under which the name server publishes the pod's address.
    pub(super) host: String,
    /// If this is empty, the image's own command runs.
    pub(super) command: Vec<String>,
    pub(super) variables: Vec<(String, String)>,
    /// The mount point of the persistent volume.
    pub(super) volume: String,
    /// The mount point of a second volume, which all pods share.
    pub(super) shared_volume: Option<String>,
    pub(super) health_check: Vec<String>,
    pub(super) cpu: Cpu,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) enum Cpu {
    #[default]
    Native,
    /// The architecture that was given to [`Site::emulate`].
    Emulated,
}

impl Cpu {
    /// Returns the directory with the files of the image for this processor.
    fn root(self, work: &Path) -> PathBuf {
        work.join(match self {
            Self::Native => "root",
            Self::Emulated => "emulated-root",
        })
    }

    fn memory_mib(self) -> u64 {
        match self {
            Self::Native => MEMORY_MIB,
            // The limit also counts the emulator of each process, with its translated code.
            Self::Emulated => 8 * MEMORY_MIB,
        }
    }

    /// Returns the command line that runs `command` on this processor.
    fn command_line(self, mut command: Vec<String>) -> Vec<String> {
        if let Self::Emulated = self {
            // The emulator does not search `PATH`.
            command[0] = Path::new("/usr/local/bin").join(&command[0]).display().to_string();
            command.insert(0, format!("/{EMULATOR}"));
        }
        command
    }
}

#[derive(Debug)]
pub(super) struct Site {
    work: PathBuf,
    /// What the image says about how to run it.
    config: Value,
    names: NameServer,
    /// The `runc` process of each running pod, by name.
    running: BTreeMap<String, Child>,
    /// The number of pod starts so far, which gives each network link a unique name.
    starts: u32,
}

impl Site {
    /// Unpacks the image into `work`, and creates the network.
    pub(super) fn new(image: &Path, work: &Path) -> Result<Self, Failure> {
        let config = unpack(image, Architecture::of_host()?, &Cpu::Native.root(work))?;

        // Otherwise the bridge takes the hardware address of one of the pods, which come and go.
        ip("link add name site address 02:00:00:00:00:01 up type bridge")?;
        ip(&format!("address add {GATEWAY}/24 dev site"))?;
        let names = NameServer::start(GATEWAY).context(|| "cannot start a name server".into())?;
        Ok(Self { work: work.to_owned(), config, names, running: BTreeMap::new(), starts: 0 })
    }

    /// Unpacks the image for another architecture, for the pods with [`Cpu::Emulated`].
    pub(super) fn emulate(&self, image: &Path, architecture: Architecture) -> Result<(), Failure> {
        let root = Cpu::Emulated.root(&self.work);
        unpack(image, architecture, &root)?;

        let copied = fs::copy(architecture.emulator()?, root.join(EMULATOR));
        copied.context(|| "cannot copy the emulator".into())?;

        let mut trial = Command::new("chroot");
        trial.arg(&root).arg(format!("/{EMULATOR}")).arg("--version");
        output_of(&mut trial)
            .map(drop)
            .context(|| "the emulator does not run in a container: install qemu-user-static".into())
    }

    /// Returns whether the image has this binary.
    pub(super) fn has(&self, binary: &str) -> bool {
        Cpu::Native.root(&self.work).join("usr/local/bin").join(binary).exists()
    }

    /// Starts a pod in a new network namespace, at the address that ends in `number`.
    pub(super) fn start(&mut self, pod: &Pod, number: u8) -> Result<(), Failure> {
        self.connect(pod, number)?;
        // A new ext4 volume is not empty either.
        make_directory(&self.volume(pod).join("lost+found"))?;
        make_directory(&self.shared_volume())?;

        let child = self.spawn(pod)?;
        self.running.insert(pod.name.clone(), child);
        Ok(())
    }

    /// Creates a pod's network namespace, links it to the bridge, and publishes its address.
    fn connect(&mut self, pod: &Pod, number: u8) -> Result<(), Failure> {
        let name = &pod.name;
        let address = Ipv4Addr::new(10, 0, 0, number);
        self.starts += 1;
        let link = format!("pod{}", self.starts);

        ip(&format!("netns add {name}"))?;
        ip(&format!("link add name {link} master site up type veth peer name eth0 netns {name}"))?;
        // With a hardware address that follows from the IP address, no ARP cache is ever outdated.
        ip(&format!("-n {name} link set eth0 address 02:00:0a:00:00:{number:02x} up"))?;
        ip(&format!("-n {name} address add {address}/24 dev eth0"))?;
        ip(&format!("-n {name} link set lo up"))?;

        self.names.publish(&pod.host, address);
        Ok(())
    }

    /// Starts a pod's container, whose standard error is appended to the pod's log.
    fn spawn(&self, pod: &Pod) -> Result<Child, Failure> {
        let name = &pod.name;
        let log = File::options().create(true).append(true).open(self.log_path(name));
        let log = log.context(|| format!("cannot open the log of {name}"))?;

        let bundle = self.work.join("bundles").join(name);
        write(&bundle.join("config.json"), self.specification(pod).to_string())?;

        let mut command = Command::new("runc");
        command.args(["run", "--bundle"]).arg(bundle).arg(self.container(name));
        let child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log).spawn();
        child.context(|| format!("cannot start {name}"))
    }

    /// Signals a pod, waits for its exit, and removes its address.
    pub(super) fn stop(&mut self, pod: &Pod, signal: Signal) -> Result<(), Failure> {
        if !self.running.contains_key(&pod.name) {
            return Ok(());
        }

        let arguments = ["kill", &self.container(&pod.name), &signal.as_raw().to_string()];
        // The container may not exist yet.
        self.wait("a signal", |_| output_of(Command::new("runc").args(arguments)))?;

        let status = self.reap(&pod.name)?;
        if signal == Signal::TERM { self.expect_success(&pod.name, status) } else { Ok(()) }
    }

    /// Runs a pod that exits by itself.
    pub(super) fn complete(&mut self, pod: &Pod, number: u8) -> Result<(), Failure> {
        self.start(pod, number)?;
        let status = self.reap(&pod.name)?;
        self.expect_success(&pod.name, status)
    }

    /// Waits until a pod has exited, and removes its network namespace.
    fn reap(&mut self, name: &str) -> Result<ExitStatus, Failure> {
        let mut child = self.running.remove(name).ok_or_else(|| Failure::new("no pod"))?;
        let status = self.wait(&format!("the end of {name}"), |_| {
            child.try_wait().ok().flatten().ok_or_else(|| Failure::new("it still runs"))
        })?;

        ip(&format!("-n {name} link delete eth0"))?;
        ip(&format!("netns delete {name}"))?;
        Ok(status)
    }

    fn expect_success(&self, name: &str, status: ExitStatus) -> Result<(), Failure> {
        if status.success() {
            return Ok(());
        }
        Err(self.failure(&format!("{name} ended with {status}:\n{}", self.log_tail(name))))
    }

    pub(super) fn empty_volume(&self, pod: &Pod) -> Result<(), Failure> {
        fs::remove_dir_all(self.volume(pod)).context(|| format!("cannot empty {}", pod.name))
    }

    pub(super) fn empty_shared_volume(&self) -> Result<(), Failure> {
        fs::remove_dir_all(self.shared_volume()).context(|| "cannot empty the shared volume".into())
    }

    /// Runs a command in a running pod, as `kubectl exec` does, and returns its output.
    pub(super) fn exec(&self, pod: &Pod, line: &str) -> Result<String, Failure> {
        let words = pod.cpu.command_line(line.split(' ').map(str::to_owned).collect());
        let mut runc = Command::new("runc");
        runc.arg("exec").arg(self.container(&pod.name)).args(words);
        output_of(&mut runc).context(|| format!("'{line}' in {}", pod.name))
    }

    pub(super) fn check_health(&self, pod: &Pod) -> Result<(), Failure> {
        self.exec(pod, &pod.health_check.join(" ")).map(drop)
    }

    /// Retries until `attempt` succeeds. A pod that exits by itself is a failure, although an
    /// orchestrator would restart it.
    pub(super) fn wait<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some((name, status)) = self.find_exited() {
                return Err(self.failure(&format!("{name} ended with {status}")));
            }

            match attempt(self) {
                Ok(result) => return Ok(result),
                Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(200)),
                Err(why) => return Err(self.failure(&format!("no success with {what}: {why}"))),
            }
        }
    }

    fn find_exited(&mut self) -> Option<(String, ExitStatus)> {
        for (name, child) in &mut self.running {
            if let Ok(Some(status)) = child.try_wait() {
                return Some((name.clone(), status));
            }
        }
        None
    }

    /// Returns everything that the pod with this name has logged.
    pub(super) fn log_text(&self, name: &str) -> String {
        fs::read_to_string(self.log_path(name)).unwrap_or_default()
    }

    /// Prints the end of each log, and returns a failure.
    pub(super) fn failure(&self, why: &str) -> Failure {
        for name in self.running.keys() {
            eprintln!("--- {name}\n{}", self.log_tail(name));
        }
        Failure::new(why)
    }

    fn log_tail(&self, name: &str) -> String {
        let log_text = self.log_text(name);
        let lines: Vec<_> = log_text.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    /// Returns the `config.json` of the OCI runtime specification.
    fn specification(&self, pod: &Pod) -> Value {
        let mut variables = strings(&self.config["Env"]);
        variables.extend(pod.variables.iter().map(|(name, value)| format!("{name}={value}")));
        let command =
            if pod.command.is_empty() { &strings(&self.config["Cmd"]) } else { &pod.command };

        let bind = |at, source| json!({ "destination": at, "source": source, "options": ["bind"] });
        let mut mounts = vec![
            json!({ "destination": "/proc", "type": "proc", "source": "proc" }),
            json!({ "destination": "/dev", "type": "tmpfs", "source": "tmpfs" }),
            json!({ "destination": "/sys/fs/cgroup", "type": "cgroup", "options": ["ro"] }),
            bind(&pod.volume, self.volume(pod)),
        ];
        mounts.extend(pod.shared_volume.iter().map(|at| bind(at, self.shared_volume())));

        json!({
            "ociVersion": "1.0.2",
            "root": { "path": pod.cpu.root(&self.work), "readonly": true },
            "process": {
                "args": pod.cpu.command_line(command.clone()),
                "env": variables,
                "cwd": self.config["WorkingDir"],
                "user": { "uid": 0, "gid": 0 },
                "capabilities": {},
                "noNewPrivileges": true,
            },
            "mounts": mounts,
            "linux": {
                "resources": { "memory": { "limit": pod.cpu.memory_mib() << 20 } },
                "namespaces": [
                    { "type": "pid" },
                    { "type": "mount" },
                    { "type": "network", "path": format!("/run/netns/{}", pod.name) },
                ],
            },
        })
    }

    /// Returns the id of a pod's container. It also names a control group, which is not isolated
    /// from those of concurrent runs.
    fn container(&self, name: &str) -> String {
        format!("xtask{}-{name}", self.work.file_name().unwrap_or_default().display())
    }

    /// Returns the directory of a pod's volume, outside of the container.
    pub(super) fn volume(&self, pod: &Pod) -> PathBuf {
        self.work.join("volumes").join(&pod.name)
    }

    fn shared_volume(&self) -> PathBuf {
        self.work.join("shared")
    }

    fn log_path(&self, name: &str) -> PathBuf {
        self.work.join(format!("{name}.log"))
    }
}

impl Drop for Site {
    /// The processes would end with the namespace, but their control groups would stay.
    fn drop(&mut self) {
        let containers = output_of(Command::new("runc").args(["list", "--quiet"]));
        for container in containers.unwrap_or_default().lines() {
            let _ = Command::new("runc").args(["delete", "--force", container]).output();
        }
    }
}

/// Unpacks an image, adds the files of a container engine, and returns how to run the image.
fn unpack(file: &Path, architecture: Architecture, root: &Path) -> Result<Value, Failure> {
    let config = image::unpack(file, architecture, root)?;
    write(&root.join("etc/hosts"), "127.0.0.1 localhost\n")?;
    write(&root.join("etc/resolv.conf"), format!("nameserver {GATEWAY}\n"))?;
    Ok(config)
}

fn ip(line: &str) -> Result<String, Failure> {
    output_of(Command::new("ip").args(line.split(' '))).context(|| format!("ip {line}"))
}

fn strings(list: &Value) -> Vec<String> {
    let items = list.as_array().into_iter().flatten();
    items.filter_map(|item| item.as_str().map(str::to_owned)).collect()
}
