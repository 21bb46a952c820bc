//! `cargo xtask kubeadm`: a real kubeadm builds a control plane of three nodes on our binary.
//!
//! Each node is a network namespace with its own `/etc` and `/var/lib`. There is no container
//! engine, so this task does the kubelet's part: it runs the command of each manifest that kubeadm
//! writes, unchanged, and registers the pod. Nothing outside the namespaces is changed.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, thread};

use crate::dist::output_of;
use crate::failure::{Context, Failure};
use crate::workspace::{self, Profile, succeed};

/// How long a step may take. An API server starts slowly on a small machine.
const TIMEOUT: Duration = Duration::from_mins(3);

/// The first node has the only API server.
const ENDPOINT: &str = "10.77.0.1:6443";

const KUBECTL: &str = "kubectl --kubeconfig /etc/kubernetes/super-admin.conf";

const RUNNING: &str = r#"{"status": {"phase": "Running"}}"#;

/// The flags of `cargo xtask kubeadm`.
#[derive(Debug, clap::Args)]
pub struct Options {
    /// Test this kv-server instead of building one
    #[arg(long, value_name = "BINARY")]
    server: Option<PathBuf>,

    /// This process is in the namespaces already
    #[arg(long, hide = true, requires = "server")]
    isolated: bool,
}

pub fn run(options: &Options) -> Result<(), Failure> {
    let server = match &options.server {
        Some(server) => server.canonicalize().context(|| format!("no {}", server.display()))?,
        None => workspace::build_programs(Profile::Test)?.server,
    };
    if options.isolated {
        let work = tempfile::tempdir().context(|| "cannot create a directory".into())?;
        return check(&server, work.path()).map_err(|failure| {
            Failure::new(format!("{failure}\nthe logs are in {}", work.keep().display()))
        });
    }
    // The end of the first process ends all others in its namespace.
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]);
    unshare.arg(env::current_exe().context(|| "cannot find xtask".into())?);
    succeed(unshare.args(["kubeadm", "--isolated", "--server"]).arg(server))
}

fn check(server: &Path, work: &Path) -> Result<(), Failure> {
    symlink(server, work.join("etcd")).context(|| "cannot link the server".into())?;
    output_of(Command::new("sh").args(["-ec", "ip link add hub type bridge; ip link set hub up"]))?;
    let [first, second, third] = [1, 2, 3].map(|number| Node::create(number, work));
    let [first, second, third] = [first?, second?, third?];
    let version = first.sh("kubeadm version -o short")?;
    let version = version.split(['+', '-']).next().unwrap_or_default().trim();
    first.write_config(&format!(
        "kind: InitConfiguration\nlocalAPIEndpoint: {{advertiseAddress: 10.77.0.1}}\n\
         nodeRegistration: {{name: cp1}}\n---\napiVersion: kubeadm.k8s.io/v1beta4\n\
         kind: ClusterConfiguration\nkubernetesVersion: {version}\n\
         controlPlaneEndpoint: {ENDPOINT}\n"
    ))?;
    let init = |phase: &str| first.sh(&format!("kubeadm init phase {phase} --config /etc/kubeadm"));
    for phase in ["certs all", "kubeconfig all", "etcd local", "control-plane apiserver"] {
        init(phase)?;
    }
    let mut first_member = first.start_pod("etcd")?;
    let _api_server = first.start_pod("kube-apiserver")?;
    first.until(&format!("{KUBECTL} get --raw /readyz"))?;
    first.until(&format!("{KUBECTL} -n kube-system create serviceaccount default"))?;
    first.register("etcd")?;
    init("upload-config all")?;
    init("bootstrap-token")?;
    first.sh(&format!("{KUBECTL} create configmap before --from-literal=members=1"))?;
    println!("kubeadm {version}: the first member carries an API server");

    let [_second_member, third_member] = [second.join(&first)?, third.join(&first)?];
    // Only a majority of three real voters can commit this.
    first_member.kill().and_then(|()| first_member.wait()).context(|| "cannot stop cp1".into())?;
    second.until("curl -fsS http://127.0.0.1:2381/readyz")?;
    let _first_member = first.start_pod("etcd")?;
    first.until(&format!("{KUBECTL} create configmap after --from-literal=members=3"))?;
    println!("the cluster has survived the loss and the return of its first member");

    third.identify()?;
    let _third_member = third.upgrade(third_member)?;
    println!("kubeadm upgrade has copied the data of cp3, and restarted it with new certificates");

    let reset = third.sh("kubeadm reset phase remove-etcd-member 2>&1")?;
    let members = first.sh(
        "cd /etc/kubernetes/pki/etcd; curl -fsS --cacert ca.crt --cert healthcheck-client.crt \
         --key healthcheck-client.key https://127.0.0.1:2379/v3/cluster/member/list \
         -d '{\"linearizable\": true}'",
    )?;
    let is_listed = |name| members.contains(&format!("\"name\":\"{name}\""));
    if ["cp1", "cp2", "cp3"].map(is_listed) != [true, true, false] || members.contains("isLearner")
    {
        return Err(Failure::new(format!(
            "after the reset of cp3, the members are {members}: {reset}"
        )));
    }
    first.until(&format!("{KUBECTL} get configmap before after"))?;
    println!("kubeadm reset has removed cp3, and no object is lost");
    Ok(())
}

/// A machine of the control plane.
struct Node {
    number: u8,
    /// Has `etc` and `lib`, which the node sees as `/etc` and `/var/lib`.
    dir: PathBuf,
    /// Keeps the namespaces alive.
    keeper: Child,
}

impl Node {
    fn create(number: u8, work: &Path) -> Result<Self, Failure> {
        let dir = work.join(format!("cp{number}"));
        let created =
            ["etc/kubernetes", "lib"].iter().try_for_each(|it| fs::create_dir_all(dir.join(it)));
        created.context(|| format!("cannot create {}", dir.display()))?;
        let mut keeper = Command::new("unshare");
        keeper.args(["--net", "--mount", "--uts", "sh", "-ec"]).current_dir(&dir).arg(format!(
            "cp /etc/passwd /etc/hosts etc; mount --bind etc /etc; mount --bind lib /var/lib; \
             hostname cp{number}; touch /etc/ready; exec sleep infinity"
        ));
        let keeper = keeper.spawn().context(|| "cannot run unshare".into())?;
        let node = Self { number, dir, keeper };
        node.until("test -e /etc/ready")?;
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

    fn sh(&self, script: &str) -> Result<String, Failure> {
        output_of(self.command().args(["sh", "-ec", script]))
            .context(|| format!("cp{}: {script}", self.number))
    }

    /// Retries a script until it succeeds.
    fn until(&self, script: &str) -> Result<String, Failure> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            match self.sh(script) {
                Err(_) if Instant::now() < deadline => thread::sleep(Duration::from_millis(300)),
                outcome => return outcome,
            }
        }
    }

    fn write_config(&self, text: &str) -> Result<(), Failure> {
        let text = format!("apiVersion: kubeadm.k8s.io/v1beta4\n{text}");
        fs::write(self.dir.join("etc/kubeadm"), text).context(|| "cannot configure kubeadm".into())
    }

    /// Starts a process, whose output goes to the log with this name.
    fn start<'a>(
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

    /// Waits for the manifest of a static pod, and runs its command.
    fn start_pod(&self, name: &str) -> Result<Child, Failure> {
        let manifest = self.until(&format!("grep '' /etc/kubernetes/manifests/{name}.yaml"))?;
        let command = manifest.lines().skip_while(|line| *line != "  - command:").skip(1);
        self.start(name, command.map_while(|line| line.strip_prefix("    - ")))
    }

    /// Creates a mirror pod, in whose annotations kubeadm finds the addresses of this node.
    fn register(&self, name: &str) -> Result<(), Failure> {
        let node = format!("cp{}", self.number);
        let rename = format!("s/^  name: {name}$/&-{node}/; s/^spec:$/&\\n  nodeName: {node}/");
        let manifest = format!("/etc/kubernetes/manifests/{name}.yaml");
        let (kubectl, pod) = (format!("{KUBECTL} -n kube-system"), format!("pod/{name}-{node}"));
        // kubeadm takes a new hash for a restart of the pod.
        let script = format!(
            "{kubectl} delete {pod} --force --ignore-not-found; \
             sed '{rename}' {manifest} | {kubectl} create -f -; \
             {kubectl} annotate {pod} kubernetes.io/config.hash=$(date +%s%N); \
             {kubectl} patch {pod} --subresource status -p '{RUNNING}'"
        );
        self.until(&script).map(drop)
    }

    /// Creates what kubeadm knows a node by: the kubelet's certificate, its object and its pods.
    fn identify(&self) -> Result<(), Failure> {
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
    fn upgrade(&self, mut member: Child) -> Result<Child, Failure> {
        let command = "kubeadm upgrade node phase control-plane \
                       --kubeconfig /etc/kubernetes/super-admin.conf";
        let mut kubeadm = self.start("upgrade", command.split(' '))?;
        // The version stays, but the new manifest lacks the flags for joining.
        self.until("grep -L initial-cluster-state /etc/kubernetes/manifests/etcd.yaml | grep .")?;
        self.sh(&format!("kill {}", member.id()))?;
        member.wait().context(|| "cannot stop the member".into())?;
        let member = self.start_pod("etcd")?;
        self.register("etcd")?;
        if !kubeadm.wait().is_ok_and(|status| status.success()) {
            return Err(Failure::new(format!("kubeadm could not upgrade cp{}", self.number)));
        }
        self.until("curl -fsS http://127.0.0.1:2381/readyz")?;
        Ok(member)
    }

    /// Lets kubeadm add this node as a learner, and promote it. Returns the member's process.
    fn join(&self, first: &Self) -> Result<Child, Failure> {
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
        let mut kubeadm = self.start("join", phase("etcd-join").split(' '))?;
        let member = self.start_pod("etcd")?;
        if !kubeadm.wait().is_ok_and(|status| status.success()) {
            return Err(Failure::new(format!("kubeadm could not join cp{number}")));
        }
        self.register("etcd")?;
        self.until("curl -fsS http://127.0.0.1:2381/readyz")?;
        println!("cp{number} has joined as a learner, and was promoted");
        Ok(member)
    }
}
