//! [`Node`]: a Kubernetes cluster of one node, inside the namespaces of this process.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use xtask::failure::{Context, Failure};
use xtask::workspace::source_path;

use super::{go_programs, images};
use crate::machines::shell::{Outcome, Shell};

/// What the manual's placeholder `REGISTRY` stands for.
pub(super) const REGISTRY: &str = "registry.example";

/// Gives the node its own copy of everything that Kubernetes writes to.
const ISOLATE: &str = r#"
    hostname node
    mkdir -p etc etc-work lib log sysctl
    mount -t overlay etc -o "lowerdir=/etc,upperdir=$PWD/etc,workdir=$PWD/etc-work" /etc
    rm -rf /etc/kubernetes /etc/cni /etc/containerd /etc/resolv.conf
    echo 'nameserver 10.77.0.1' >/etc/resolv.conf
    mount --bind lib /var/lib
    mount --bind log /var/log

    # A new mount shows only the control group of this namespace. In version 2, a group with
    # processes cannot pass its controllers on.
    grep -E '^\S+ \S+ cgroup2? ' /proc/mounts >groups
    while read -r _ dir type options _; do
        umount "$dir"
        mount -t "$type" -o "$options" "$type" "$dir"
        [[ $type == cgroup2 ]] || continue
        mkdir "$dir/node"
        for process in 1 $$; do echo $process >"$dir/node/cgroup.procs"; done
    done <groups

    # No namespace covers these settings, which the kubelet would change for the whole machine.
    for setting in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops \
        kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
        [[ -e /proc/sys/$setting ]] || continue
        cat "/proc/sys/$setting" >"sysctl/${setting##*/}"
        mount --bind "sysctl/${setting##*/}" "/proc/sys/$setting"
    done
    mount --make-rshared /

    # kubeadm needs a default route. This one leads nowhere.
    ip link add eth0 up type bridge
    ip address add 10.77.0.1/24 dev eth0
    ip route add default via 10.77.0.254
    echo 1 >/proc/sys/net/ipv4/ip_forward
    echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables"#;

/// Starts the kubelet when kubeadm has configured it, as its systemd unit would.
const KUBELET: &str = "until [[ -e /var/lib/kubelet/config.yaml ]]; do sleep 0.2; done; \
                       kubelet --config /var/lib/kubelet/config.yaml \
                       --kubeconfig /etc/kubernetes/kubelet.conf";

/// The limit of tracked connections belongs to the whole machine too.
const KUBE_PROXY: &str = "kube-proxy --kubeconfig $KUBECONFIG --proxy-mode nftables \
                          --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0";

/// More than the scenarios claim. A released volume is not used again.
const VOLUMES: usize = 32;

#[derive(Debug)]
pub(super) struct Node {
    /// The working directory and the home of every script.
    work: PathBuf,
    path: String,
}

impl Node {
    /// Returns when the node runs pods, with etcd as the store of its control plane.
    pub(super) fn start(image: &Path, work: &Path) -> Result<Self, Failure> {
        let inherited = env::var("PATH").unwrap_or_default();
        let path = format!("{}:{inherited}", go_programs()?.display());
        let node = Self { work: work.to_owned(), path };

        // The manual's commands run in a clone.
        let files = source_path("xtask/release/src/deploy/kubelet/files");
        let packaging = source_path("packaging");
        node.run(&format!("cp -R '{}'/. '{}' .", files.display(), packaging.display()))?;
        node.run(ISOLATE)?;

        node.run("install -D cni.json /etc/cni/net.d/bridge.conflist")?;
        node.spawn("containerd", "containerd --config containerd.toml")?;
        node.wait_until("ctr version")?;

        let version = node.run("kubeadm version --output short | sed 's/[-+].*//'")?;
        node.run(&format!("sed -i s/VERSION/{version}/ kubeadm.yaml"))?;
        images::import(&node, image)?;

        node.spawn("kubelet", KUBELET)?;
        node.run("kubeadm init --config kubeadm.yaml")?;
        node.spawn("kube-proxy", KUBE_PROXY)?;
        node.spawn("coredns", "coredns -conf Corefile")?;

        node.add_volumes()?;
        node.run("kubectl wait node/node --for condition=Ready --timeout 5m")?;
        println!("Kubernetes {version} runs on etcd, with a kubelet and containerd");
        Ok(node)
    }

    /// Starts a script in the background, with a log of this name. It ends with the namespace.
    pub(super) fn spawn(&self, name: &str, script: &str) -> Result<(), Failure> {
        self.run(&format!("({script}) >/var/log/{name}.log 2>&1 &")).map(drop)
    }

    /// Runs commands of the manual, and returns their output.
    pub(super) fn follow(&self, script: &str) -> Result<String, Failure> {
        self.run(&script.replace("REGISTRY", REGISTRY))
    }

    /// Creates a namespace whose pods must meet the strictest Pod Security Standard.
    pub(super) fn add_namespace(&self, name: &str) -> Result<(), Failure> {
        self.run(&format!(
            "kubectl create namespace {name}
             kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted"
        ))?;
        self.wait_until(&format!("kubectl --namespace {name} get serviceaccount default"))
    }

    fn add_volumes(&self) -> Result<(), Failure> {
        // A new ext4 volume is not empty either.
        let script = format!(
            "for number in $(seq {VOLUMES}); do
                mkdir -p /var/lib/volumes/$number/lost+found
                sed s/NUMBER/$number/ volume.yaml
            done | kubectl create --filename storage-class.yaml --filename -"
        );
        self.run(&script).map(drop)
    }
}

impl Shell for Node {
    fn execute(&self, script: &str) -> Result<Outcome, Failure> {
        let mut bash = Command::new("bash");
        bash.args(["-c", &format!("exec 2>&1\n{script}")]).current_dir(&self.work);
        bash.env_clear().env("PATH", &self.path).env("HOME", &self.work);
        bash.env("KUBECONFIG", "/etc/kubernetes/super-admin.conf").stdin(Stdio::null());

        let output = bash.output().context(|| "cannot run bash".into())?;
        let is_success = output.status.success();
        Ok(Outcome { is_success, output: String::from_utf8_lossy(&output.stdout).into_owned() })
    }

    fn logs(&self) -> Result<Outcome, Failure> {
        self.execute(
            "tail -n 8 /var/log/*.log /var/log/pods/*/*/*.log | cut -c -300
             kubectl get pods --all-namespaces --request-timeout 5s",
        )
    }
}
