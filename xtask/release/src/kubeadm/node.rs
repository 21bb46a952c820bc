//! [`Node`]: a machine of the control plane, and the kubelet's work on it.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use xtask::failure::{Context, Failure};

use crate::dist::output_of;

/// How long a step may take. An API server starts slowly on a small machine.
const TIMEOUT: Duration = Duration::from_mins(3);

pub(super) const KUBECTL: &str = "kubectl --kubeconfig /etc/kubernetes/super-admin.conf";

/// The patch that marks a pod as running.
const RUNNING: &str = r#"{"status": {"phase": "Running"}}"#;

/// A machine of the control plane.
pub(super) struct Node {
    pub(super) number: u8,
    /// Has `etc` and `lib`, which the node sees as `/etc` and `/var/lib`.
    dir: PathBuf,
    /// Keeps the namespaces alive.
    keeper: Child,
}

impl Node {
    /// Creates the namespaces of node `cpNUMBER`, and connects the node to the bridge `hub`.
    pub(super) fn create(number: u8, work: &Path) -> Result<Self, Failure> {
        let dir = work.join(format!("cp{number}"));
        for subdirectory in ["etc/kubernetes", "lib"] {
            fs::create_dir_all(dir.join(subdirectory))
                .context(|| format!("cannot create {}", dir.display()))?;
        }

        let mut keeper = Command::new("unshare");
        keeper.args(["--net", "--mount", "--uts", "sh", "-ec"]).current_dir(&dir).arg(format!(
            "cp /etc/passwd /etc/hosts etc; mount --bind etc /etc; mount --bind lib /var/lib; \
             hostname cp{number}; touch /etc/ready; exec sleep infinity"
        ));
        let keeper = keeper.spawn().context(|| "cannot run unshare".into())?;

        let node = Self { number, dir, keeper };
        node.retry("test -e /etc/ready")?;

        output_of(Command::new("sh").arg("-ec").arg(format!(
            "ip link add cp{number} type veth peer name eth0 netns {}; \
             ip link set cp{number} master hub up",
            node.keeper.id()
        )))?;

        // kubeadm looks for a default route, even if it is given an address.
        node.sh(&format!(
            "ip link set lo up; ip address add 10.77.0.{number}/24 dev eth0; ip link set eth0 up; \
             ip route add default via 10.77.0.254"
        ))?;
        Ok(node)
    }

    /// Returns a command that runs on this node, where `etcd` is our binary.
    fn command(&self) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--mount", "--uts", "--target", &self.keeper.id().to_string()]);

        let path = env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}/..:{path}", self.dir.display())).env("HOME", &self.dir);
        command.env("NO_PROXY", "*").env("no_proxy", "*").stdin(Stdio::null());
        command
    }

    /// Runs a shell script on this node, and returns its output.
    pub(super) fn sh(&self, script: &str) -> Result<String, Failure> {
        output_of(self.command().args(["sh", "-ec", script]))
            .context(|| format!("cp{}: {script}", self.number))
    }

    /// Retries a script until it succeeds.
    pub(super) fn retry(&self, script: &str) -> Result<String, Failure> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.sh(script) {
                Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(300)),
                outcome => return outcome,
            }
        }
    }

    pub(super) fn write_config(&self, text: &str) -> Result<(), Failure> {
        let text = format!("apiVersion: kubeadm.k8s.io/v1beta4\n{text}");
        fs::write(self.dir.join("etc/kubeadm"), text).context(|| "cannot configure kubeadm".into())
    }

    /// Starts a process, whose output goes to the log with this name.
    pub(super) fn start<'a>(
        &self,
        name: &str,
        words: impl IntoIterator<Item = &'a str>,
    ) -> Result<Child, Failure> {
        let log =
            File::options().create(true).append(true).open(self.dir.join(format!("{name}.log")));
        let started = log.and_then(|log| {
            self.command().args(words).stdout(log.try_clone()?).stderr(log).spawn()
        });
        started.context(|| format!("cannot start {name}"))
    }

    /// Shuts a process down gracefully, as the kubelet does when its manifest is removed.
    pub(super) fn stop(&self, process: &mut Child) -> Result<ExitStatus, Failure> {
        self.sh(&format!("kill {}", process.id()))?;
        process.wait().context(|| format!("cannot stop a process of cp{}", self.number))
    }

    /// Waits for the manifest of a static pod, and runs its command.
    pub(super) fn start_pod(&self, name: &str) -> Result<Child, Failure> {
        // Unlike `cat`, `grep` fails while the file is still empty.
        let manifest = self.retry(&format!("grep '' /etc/kubernetes/manifests/{name}.yaml"))?;
        let command = manifest.lines().skip_while(|line| *line != "  - command:").skip(1);
        let command = command.map_while(|line| line.strip_prefix("    - "));
        self.start(name, command)
    }

    /// Creates a mirror pod, in whose annotations kubeadm finds the addresses of this node.
    pub(super) fn register(&self, name: &str) -> Result<(), Failure> {
        let node = format!("cp{}", self.number);
        let rename = format!("s/^  name: {name}$/&-{node}/; s/^spec:$/&\\n  nodeName: {node}/");
        let manifest = format!("/etc/kubernetes/manifests/{name}.yaml");
        let kubectl = format!("{KUBECTL} -n kube-system");
        let pod = format!("pod/{name}-{node}");

        // kubeadm interprets a new hash as a restart of the pod.
        let script = format!(
            "{kubectl} delete {pod} --force --ignore-not-found; \
             sed '{rename}' {manifest} | {kubectl} create -f -; \
             {kubectl} annotate {pod} kubernetes.io/config.hash=$(date +%s%N); \
             {kubectl} patch {pod} --subresource status -p '{RUNNING}'"
        );
        self.retry(&script).map(drop)
    }

    /// Creates what kubeadm knows a node by: the kubelet's certificate, its object and its pods.
    pub(super) fn identify(&self) -> Result<(), Failure> {
        let name = format!("cp{}", self.number);
        let metadata = serde_json::json!({
            "name": name,
            "annotations": { "kubeadm.alpha.kubernetes.io/cri-socket": "unix:///none" },
        });
        let node = serde_json::json!({ "apiVersion": "v1", "kind": "Node", "metadata": metadata });

        self.sh(&format!(
            "kubeadm init phase kubeconfig kubelet --node-name {name}; \
             kubeadm join phase control-plane-prepare control-plane --config /etc/kubeadm; \
             echo '{node}' | {KUBECTL} create -f -"
        ))?;

        let pods = ["kube-apiserver", "kube-controller-manager", "kube-scheduler"];
        pods.into_iter().try_for_each(|pod| self.register(pod))
    }

    /// Lets kubeadm upgrade this member. Returns its new process.
    pub(super) fn upgrade(&self, mut member: Child) -> Result<Child, Failure> {
        let command = "kubeadm upgrade node phase control-plane \
                       --kubeconfig /etc/kubernetes/super-admin.conf";
        let mut kubeadm = self.start("upgrade", command.split(' '))?;

        // The version stays, but the new manifest lacks the flags for joining.
        self.retry("grep -L initial-cluster-state /etc/kubernetes/manifests/etcd.yaml | grep .")?;
        self.stop(&mut member)?;
        let member = self.start_pod("etcd")?;
        self.register("etcd")?;

        if !kubeadm.wait().is_ok_and(|status| status.success()) {
            return Err(Failure::new(format!("kubeadm could not upgrade cp{}", self.number)));
        }
        self.retry("curl -fsS http://127.0.0.1:2381/readyz")?;
        Ok(member)
    }

    /// Lets kubeadm add this node as a learner, and promote it. Returns the member's process.
    pub(super) fn join(&self, first: &Self) -> Result<Child, Failure> {
        let number = self.number;

        // These are the files that `--upload-certs` would carry.
        self.sh(&format!(
            "cd {}/etc/kubernetes; cp --parents super-admin.conf pki/ca.* pki/sa.* \
             pki/front-proxy-ca.* pki/etcd/ca.* /etc/kubernetes",
            first.dir.display()
        ))?;

        self.write_config(&format!(
            "kind: JoinConfiguration\nnodeRegistration: {{name: cp{number}}}\n\
             controlPlane: {{localAPIEndpoint: {{advertiseAddress: 10.77.0.{number}}}}}\n\
             discovery: {{file: {{kubeConfigPath: /etc/kubernetes/super-admin.conf}}}}\n"
        ))?;

        let phase = |name| format!("kubeadm join phase {name} --config /etc/kubeadm");
        self.sh(&phase("control-plane-prepare certs"))?;
        self.sh(&phase("control-plane-prepare kubeconfig"))?;

        // kubeadm runs in the background, because this process must start the member meanwhile.
        let mut kubeadm = self.start("join", phase("etcd-join").split(' '))?;
        let member = self.start_pod("etcd")?;
        if !kubeadm.wait().is_ok_and(|status| status.success()) {
            return Err(Failure::new(format!("kubeadm could not join cp{number}")));
        }

        self.register("etcd")?;
        self.retry("curl -fsS http://127.0.0.1:2381/readyz")?;
        println!("cp{number} has joined as a learner, and was promoted");
        Ok(member)
    }
}
