//! Starts the nodes of a [`Cluster`] with etcd's command line, and unpacks samples.

use std::array;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use etcd_messages::{Member, MemberListRequest, MemberListResponse};
use kv_client::{Kv, Options};
use kv_testkit::programs::{self, SMALL_LOG_FILES};
use kv_testkit::{Cluster, Need, TIMEOUT, free_address, grpc, require, run};

/// The flags of a member that was added to a running cluster.
pub(super) const EXISTING: [&str; 1] = ["--initial-cluster-state=existing"];

/// A [`Cluster`] whose three nodes are the etcd members `a`, `b` and `c`.
///
/// A string such as `"ab"` stands for several members.
pub(super) struct AsEtcd {
    cluster: Cluster,
    metrics_addresses: [String; 3],
}

/// Addresses and paths.
impl AsEtcd {
    pub(super) fn new() -> Self {
        let cluster = Cluster::unstarted(3);
        // The server selects etcd's command line by the name of its binary.
        symlink(programs::path("kv-server"), cluster.directory().join("etcd")).unwrap();

        Self { cluster, metrics_addresses: array::from_fn(|_| free_address()) }
    }

    /// Creates a cluster for existing data, which names the peer ports of its members.
    pub(super) fn with_peer_ports(ports: [u16; 3]) -> Self {
        let mut etcd = Self::new();
        for (node, port) in (1..).zip(ports) {
            etcd.cluster.set_raft_port(node, port);
        }
        etcd
    }

    pub(super) fn directory(&self) -> &Path {
        self.cluster.directory()
    }

    /// Returns etcd's default for `--data-dir`.
    pub(super) fn data_dir(&self, name: char) -> PathBuf {
        self.directory().join(format!("{name}.etcd"))
    }

    pub(super) fn peer_address(&self, name: char) -> String {
        with_host_name(&self.cluster.raft_address(node(name)))
    }

    pub(super) fn client_address(&self, name: char) -> String {
        with_host_name(&self.cluster.client_address(node(name)))
    }

    pub(super) fn metrics_address(&self, name: char) -> String {
        with_host_name(&self.metrics_addresses[node(name) - 1])
    }

    pub(super) fn peer_url(&self, name: char) -> String {
        format!("http://{}", self.peer_address(name))
    }

    pub(super) fn client_url(&self, name: char) -> String {
        format!("http://{}", self.client_address(name))
    }
}

/// Starting and stopping members. `initial` has the members of `--initial-cluster`.
impl AsEtcd {
    /// Returns a command that mixes the ways in which etcd accepts an option.
    pub(super) fn command(&self, name: char, initial: &str) -> Command {
        let initial: Vec<_> =
            initial.chars().map(|it| format!("{it}={}", self.peer_url(it))).collect();
        let client_url = self.client_url(name);

        let mut command = programs::command(self.directory().join("etcd"));
        command.current_dir(self.directory());
        command.envs(SMALL_LOG_FILES).env("ETCD_NAME", name.to_string());
        command.env("XDG_STATE_HOME", self.directory().join("state"));

        command.args(["-listen-peer-urls", &self.peer_url(name)]);
        command.args(["--initial-cluster", &initial.join(",")]);
        command.arg(format!("--listen-client-urls={client_url}"));
        command.arg(format!("--advertise-client-urls={client_url},http://{name}.example:1"));
        command.arg(format!("--listen-metrics-urls=http://{}", self.metrics_address(name)));
        command.arg("--snapshot-count=10000");
        command
    }

    /// Starts members without waiting for them.
    #[track_caller]
    pub(super) fn spawn(&mut self, names: &str, initial: &str, flags: &[&str]) {
        for name in names.chars() {
            let mut command = self.command(name, initial);
            command.args(flags);
            self.cluster.spawn_as(node(name), command);
        }
    }

    /// Starts a member with a changed [`Self::command`], without waiting for it.
    #[track_caller]
    pub(super) fn spawn_as(&mut self, name: char, command: Command) {
        self.cluster.spawn_as(node(name), command);
    }

    /// Starts members concurrently, and waits until they serve.
    #[track_caller]
    pub(super) fn start(&mut self, names: &str, initial: &str, flags: &[&str]) {
        self.spawn(names, initial, flags);
        self.wait_until_serving(names);
    }

    /// Starts an emptied member, confirms its rejoin when it asks, and waits until it serves.
    #[track_caller]
    pub(super) fn rejoin(&mut self, name: char, initial: &str, flags: &[&str]) {
        self.spawn(&name.to_string(), initial, flags);
        self.confirm_rejoin(name);
    }

    /// Like [`Self::rejoin`], for a member that has been started.
    #[track_caller]
    pub(super) fn confirm_rejoin(&self, name: char) {
        self.wait_for_log(name, "a rejoin needs a confirmation");
        programs::resolve(&self.data_dir(name), "--rejoin");
        self.wait_until_serving(&name.to_string());
    }

    /// Runs a member that must fail to start, and returns its log.
    #[track_caller]
    pub(super) fn rejected(&mut self, name: char, initial: &str, flags: &[&str]) -> String {
        self.spawn(&name.to_string(), initial, flags);
        self.wait_for_failure(name)
    }

    pub(super) fn kill(&mut self, names: &str) {
        names.chars().for_each(|name| self.cluster.kill(node(name)));
    }

    #[track_caller]
    pub(super) fn stop(&mut self, name: char) {
        self.cluster.stop(node(name));
    }
}

/// Observing members. A returned log begins at the member's latest start.
impl AsEtcd {
    /// Waits for the line that etcd logs once it has a quorum.
    #[track_caller]
    pub(super) fn wait_until_serving(&self, names: &str) {
        for name in names.chars() {
            self.wait_for_log(name, "ready to serve client requests");
        }
    }

    #[track_caller]
    pub(super) fn wait_for_log(&self, name: char, text: &str) -> String {
        self.cluster.wait_for_log(node(name), text);
        self.cluster.latest_log(node(name))
    }

    /// Waits until a member has logged an error and exited.
    #[track_caller]
    pub(super) fn wait_for_failure(&mut self, name: char) -> String {
        assert_eq!(self.cluster.wait_for_exit(node(name)).code(), Some(1));
        self.wait_for_log(name, r#""level":"error""#)
    }

    #[track_caller]
    pub(super) fn members(&self, at: char) -> Vec<Member> {
        let request = MemberListRequest { linearizable: true };
        let list: MemberListResponse =
            self.grpc(at).call("/etcdserverpb.Cluster/MemberList", &request).unwrap();
        list.members
    }

    pub(super) fn grpc(&self, at: char) -> grpc::Client {
        grpc::Client::connect(&self.client_address(at)).unwrap()
    }

    pub(super) fn kv(&self, at: char) -> Kv {
        Kv::with_options([self.client_address(at)], Options { timeout: TIMEOUT }).unwrap()
    }
}

fn node(name: char) -> usize {
    "abc".find(name).expect("the name of a member") + 1
}

/// The samples of etcd's data name their members by `localhost`.
fn with_host_name(address: &str) -> String {
    address.replace("127.0.0.1", "localhost")
}

pub(super) fn unpack(tarball: &str, directory: &Path) {
    unpack_only(tarball, directory, &[]);
}

/// Unpacks these paths, or everything if there are none.
pub(super) fn unpack_only(tarball: &str, directory: &Path, paths: &[&str]) {
    let is_xz = Path::new(tarball).extension().is_some_and(|extension| extension == "xz");
    require(Need::Tool("tar"));
    require(Need::Tool(if is_xz { "xz" } else { "gzip" }));

    let (code, _, error) =
        run(Command::new("tar").args(["-xf", tarball, "-C"]).arg(directory).args(paths));
    assert_eq!(code, Some(0), "{error}");
}
