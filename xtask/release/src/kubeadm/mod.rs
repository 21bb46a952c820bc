//! `cargo xtask kubeadm`: a real kubeadm builds a control plane of three nodes on our binary.
//!
//! Each node is a network namespace with its own `/etc` and `/var/lib`. There is no container
//! engine, so this task does the kubelet's part: it runs the command of each manifest that kubeadm
//! writes, unchanged, and registers the pod. Nothing outside the namespaces is changed.
//!
//! `node` has the machines, and `restore` recovers a deleted namespace with `kv-backup`.

mod node;
mod restore;

use std::env;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use xtask::failure::{Context, Failure};
use xtask::workspace::{self, Profile, succeed};

use self::node::{KUBECTL, Node};
use crate::dist::output_of;

/// The first node has the only API server.
const ENDPOINT: &str = "10.77.0.1:6443";

/// The flags of `cargo xtask kubeadm`.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Test the kv-server and kv-backup in this directory instead of building them
    #[arg(long, value_name = "DIR", conflicts_with = "server")]
    binaries: Option<PathBuf>,

    /// Test this kv-server or etcd, and skip the point-in-time restore
    #[arg(long, value_name = "BINARY")]
    server: Option<PathBuf>,

    /// The kv-backup for --server
    #[arg(long, hide = true, requires = "server")]
    backup: Option<PathBuf>,

    /// This process is in the namespaces already
    #[arg(long, hide = true, requires = "server")]
    isolated: bool,
}

pub(crate) fn run(options: &Options) -> Result<(), Failure> {
    let find = |path: &Path| path.canonicalize().context(|| format!("no {}", path.display()));
    let (server, backup) = match (&options.server, &options.binaries) {
        (Some(server), _) => (find(server)?, options.backup.as_deref().map(find).transpose()?),
        (None, Some(dir)) => (find(&dir.join("kv-server"))?, Some(find(&dir.join("kv-backup"))?)),
        (None, None) => (
            workspace::build_programs(Profile::Test)?.server,
            Some(workspace::build_backup(Profile::Test)?),
        ),
    };
    if options.isolated {
        let work = tempfile::tempdir().context(|| "cannot create a directory".into())?;
        return check(&server, backup.as_deref(), work.path()).map_err(|failure| {
            Failure::new(format!("{failure}\nthe logs are in {}", work.keep().display()))
        });
    }
    // The end of the first process ends all others in its namespace.
    let mut unshare = Command::new("unshare");
    unshare.args(["--map-root-user", "--net", "--pid", "--fork", "--mount-proc", "--kill-child"]);
    unshare.arg(env::current_exe().context(|| "cannot find xtask".into())?);
    unshare.args(["kubeadm", "--isolated", "--server"]).arg(server);
    if let Some(backup) = backup {
        // Otherwise a missing tool would be found only after minutes.
        output_of(Command::new("etcdutl").arg("version"))?;
        unshare.arg("--backup").arg(backup);
    }
    succeed(&mut unshare)
}

fn check(server: &Path, backup: Option<&Path>, work: &Path) -> Result<(), Failure> {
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
    let api_server = first.start_pod("kube-apiserver")?;
    first.until(&format!("{KUBECTL} get --raw /readyz"))?;
    first.until(&format!("{KUBECTL} -n kube-system create serviceaccount default"))?;
    first.register("etcd")?;
    init("upload-config all")?;
    init("bootstrap-token")?;
    first.sh(&format!("{KUBECTL} create configmap before --from-literal=members=1"))?;
    println!("kubeadm {version}: the first member carries an API server");

    let [second_member, third_member] = [second.join(&first)?, third.join(&first)?];
    // Only a majority of three real voters can commit this.
    first_member.kill().and_then(|()| first_member.wait()).context(|| "cannot stop cp1".into())?;
    second.until("curl -fsS http://127.0.0.1:2381/readyz")?;
    let first_member = first.start_pod("etcd")?;
    first.until(&format!("{KUBECTL} create configmap after --from-literal=members=3"))?;
    println!("the cluster has survived the loss and the return of its first member");

    third.identify()?;
    let third_member = third.upgrade(third_member)?;
    println!("kubeadm upgrade has copied the data of cp3, and restarted it with new certificates");

    if let Some(backup) = backup {
        symlink(backup, work.join("kv-backup")).context(|| "cannot link kv-backup".into())?;
        let members = [(&first, first_member), (&second, second_member), (&third, third_member)];
        restore::deleted_namespace(members, api_server, &work.join("snapshot.db"))?;
    }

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
