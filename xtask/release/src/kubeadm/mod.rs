//! `cargo xtask kubeadm`: a real kubeadm builds a control plane of three nodes on our binary.
//!
//! Each node is a network namespace with its own `/etc` and `/var/lib`. There is no container
//! engine, so this task does the kubelet's part: it runs the command of each manifest that kubeadm
//! writes, unchanged, and registers the pod. Nothing outside the namespaces is changed.
//!
//! The task joins two members, kills and restarts the first, upgrades one, restores all three from
//! an archive, and resets the third. It also starts the first member without its volume. No
//! controller manager takes part. `--server` also accepts etcd 3.6, for comparison.
//!
//! `node` has the machines, and `restore` recovers a deleted namespace with `kv-backup`.

mod node;
mod restore;

use std::env;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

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

    /// Test this kv-server or etcd, and skip the lost volume and the point-in-time restore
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
    let (server, backup) = find_binaries(options)?;

    if options.isolated {
        let work = tempfile::tempdir().context(|| "cannot create a directory".into())?;
        return check(&server, backup.as_deref(), work.path()).map_err(|failure| {
            Failure::new(format!("{failure}\nthe logs are in {}", work.keep().display()))
        });
    }

    // This binary runs again in new namespaces. When that process exits, the kernel kills all
    // others in its PID namespace.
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

/// Returns the paths of the server and, if the restore is to be tested, of `kv-backup`.
fn find_binaries(options: &Options) -> Result<(PathBuf, Option<PathBuf>), Failure> {
    let find = |path: &Path| path.canonicalize().context(|| format!("no {}", path.display()));

    if let Some(server) = &options.server {
        let server = find(server)?;
        let backup = options.backup.as_deref().map(find).transpose()?;
        return Ok((server, backup));
    }

    if let Some(dir) = &options.binaries {
        let server = find(&dir.join("kv-server"))?;
        let backup = find(&dir.join("kv-backup"))?;
        return Ok((server, Some(backup)));
    }

    let server = workspace::build_programs(Profile::Test)?.server;
    let backup = workspace::build_backup(Profile::Test)?;
    Ok((server, Some(backup)))
}

/// Takes a control plane through its life: init, join, member loss, upgrade, restore and reset.
fn check(server: &Path, backup: Option<&Path>, work: &Path) -> Result<(), Failure> {
    symlink(server, work.join("etcd")).context(|| "cannot link the server".into())?;
    output_of(Command::new("sh").args(["-ec", "ip link add hub type bridge; ip link set hub up"]))?;
    let [first, second, third] = [1, 2, 3].map(|number| Node::create(number, work));
    let [first, second, third] = [first?, second?, third?];

    let (mut first_member, api_server) = init_control_plane(&first)?;
    if backup.is_some() {
        first_member = start_without_volume(&first, first_member)?;
    }
    let second_member = second.join(&first)?;
    let third_member = third.join(&first)?;

    // Without the first member, the second is ready only if both new members really vote.
    first_member.kill().and_then(|()| first_member.wait()).context(|| "cannot stop cp1".into())?;
    second.retry("curl -fsS http://127.0.0.1:2381/readyz")?;
    let first_member = first.start_pod("etcd")?;
    first.retry(&format!("{KUBECTL} create configmap after --from-literal=members=3"))?;
    println!("the cluster has survived the loss and the return of its first member");

    third.identify()?;
    let third_member = third.upgrade(third_member)?;
    println!("kubeadm upgrade has copied the data of cp3, and restarted it with new certificates");

    if let Some(backup) = backup {
        symlink(backup, work.join("kv-backup")).context(|| "cannot link kv-backup".into())?;
        let members = [(&first, first_member), (&second, second_member), (&third, third_member)];
        restore::deleted_namespace(members, api_server, &work.join("snapshot.db"))?;
    }

    reset_third_node(&first, &third)
}

/// Runs the phases of `kubeadm init`. Returns the processes of the member and of the API server.
fn init_control_plane(first: &Node) -> Result<(Child, Child), Failure> {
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

    let member = first.start_pod("etcd")?;
    let api_server = first.start_pod("kube-apiserver")?;
    first.retry(&format!("{KUBECTL} get --raw /readyz"))?;

    first.retry(&format!("{KUBECTL} -n kube-system create serviceaccount default"))?;
    first.register("etcd")?;
    init("upload-config all")?;
    init("bootstrap-token")?;

    first.sh(&format!("{KUBECTL} create configmap before --from-literal=members=1"))?;
    println!("kubeadm {version}: the first member carries an API server");
    Ok((member, api_server))
}

/// The manifest of the only member still asks for a new cluster, so only its record can stop it.
/// Returns the member's process after the return of its volume.
fn start_without_volume(first: &Node, mut member: Child) -> Result<Child, Failure> {
    first.retry("ls /etc/kubernetes/pki/etcd/quorate-member-*")?;
    first.stop(&mut member)?;
    first.sh("mv /var/lib/etcd /var/lib/volume; : >$HOME/etcd.log")?;

    let mut emptied = first.start_pod("etcd")?;
    first.retry("grep -e --bootstrap $HOME/etcd.log")?;
    first.retry("curl -fsS http://127.0.0.1:2381/livez")?;
    first.sh("! curl -fsS --retry 3 http://127.0.0.1:2381/readyz")?;
    first.stop(&mut emptied)?;

    first.sh("rm -rf /var/lib/etcd; mv /var/lib/volume /var/lib/etcd")?;
    let member = first.start_pod("etcd")?;
    first.retry(&format!("{KUBECTL} get configmap before"))?;
    println!("without its volume, the first member waits, and serves no empty store");
    Ok(member)
}

/// Lets kubeadm remove the third member, and checks that two voters and the objects remain.
fn reset_third_node(first: &Node, third: &Node) -> Result<(), Failure> {
    let reset = third.sh("kubeadm reset phase remove-etcd-member 2>&1")?;

    let members = first.sh(
        "cd /etc/kubernetes/pki/etcd; curl -fsS --cacert ca.crt --cert healthcheck-client.crt \
         --key healthcheck-client.key https://127.0.0.1:2379/v3/cluster/member/list \
         -d '{\"linearizable\": true}'",
    )?;
    let is_listed = |name| members.contains(&format!("\"name\":\"{name}\""));
    let is_only_third_removed = is_listed("cp1") && is_listed("cp2") && !is_listed("cp3");
    if !is_only_third_removed || members.contains("isLearner") {
        return Err(Failure::new(format!(
            "after the reset of cp3, the members are {members}: {reset}"
        )));
    }

    first.retry(&format!("{KUBECTL} get configmap before after"))?;
    println!("kubeadm reset has removed cp3, and no object is lost");
    Ok(())
}
