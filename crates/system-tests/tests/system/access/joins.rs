//! Which servers become members. `migration/etcd_members.rs` has the cases with etcd's flags.

use kv_client::tls::{ClientTls, KeyFiles, Options};
use kv_client::{Client, Config};
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::{MemberCommand, NewMember};
use kv_testkit::{Cluster, Process, TIMEOUT, programs, run, users, wait_until};

use super::secure;
use crate::pki::Pki;

const CLOSED: &str = "--open-join=false";
const WARNING: &str = "a server can join without root's consent";
const OF_ANN: &str = "belongs to the user ann";

/// A cluster with the operator's certificates, and with authentication. The users `ann`, `bob` and
/// `node` have no role. Node 1 has the certificate of `node`.
struct Site {
    cluster: Cluster,
    pki: Pki,
    /// The prefix of the files for the Raft port.
    peer_prefix: &'static str,
}

impl Site {
    fn with_shared_ca(flags: &[&str]) -> Self {
        Self::start("", flags)
    }

    fn with_separate_cas() -> Self {
        Self::start("peer-", &[])
    }

    fn start(peer_prefix: &'static str, flags: &[&str]) -> Self {
        let pki = Pki::new();
        let peer_ca = pki.authority("peer-ca", None);
        let ca = pki.authority("ca", None);
        for name in [ROOT, "ann", "bob", "node", "no-user"] {
            pki.issue(name, &ca);
            pki.issue(&format!("peer-{name}"), &peer_ca);
        }

        let mut site = Self { cluster: Cluster::unstarted(1), pki, peer_prefix };
        site.spawn(1, "node", flags);
        site.cluster.wait_until_ready(1);

        let mut root = site.root();
        root.put(b"k", b"v").unwrap();
        for name in [ROOT, "ann", "bob", "node", "peer-ann"] {
            root.add_user(name, None).unwrap();
        }
        root.change_auth(AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() }).unwrap();
        root.change_auth(AuthCommand::Enable).unwrap();
        site
    }

    fn root(&self) -> Client {
        let mut options = Options::default();
        options.identity =
            Some(KeyFiles::new(self.pki.path("root.crt"), self.pki.path("root.key")));
        options.trusted_ca_file = Some(self.pki.path("ca.crt"));

        let mut config = Config::default().with_timeout(TIMEOUT);
        config.tls = Some(ClientTls::load(options).unwrap());
        Client::with_config([self.cluster.client_address(1)], config).unwrap()
    }

    /// Starts a node with the certificates of `name`.
    fn spawn(&mut self, node: usize, name: &str, flags: &[&str]) {
        let mut command = self.cluster.command(node);
        command.arg("--client-cert-auth").args(flags);
        for (port, prefix) in [("", ""), ("peer-", self.peer_prefix)] {
            let path = |name, extension| self.pki.path(&format!("{prefix}{name}.{extension}"));
            command.arg(format!("--{port}cert-file")).arg(path(name, "crt"));
            command.arg(format!("--{port}key-file")).arg(path(name, "key"));
            command.arg(format!("--{port}trusted-ca-file")).arg(path("ca", "crt"));
        }
        self.cluster.spawn_as(node, command);
    }

    fn spawn_joiner(&mut self, name: &str, flags: &[&str]) -> usize {
        let node = self.cluster.add(&["--join", &self.cluster.raft_address(1)]);
        self.spawn(node, name, flags);
        node
    }

    /// Adds a learner, so that node 1 keeps its quorum whatever happens to the new node.
    fn join(&mut self, name: &str) -> usize {
        let node = self.spawn_joiner(name, &["--learner"]);
        self.wait_for_data(node);
        node
    }

    fn wait_for_data(&mut self, node: usize) {
        self.cluster.wait_until_ready(node);
        wait_until("the data", || {
            self.cli(node, &["get", "--consistency=stale", "k"]).0 == Some(0)
        });
    }

    fn cli(&self, node: usize, words: &[&str]) -> (Option<i32>, String, String) {
        let mut command = programs::cli(&[self.cluster.client_address(node)]);
        for (flag, file) in [("--cacert", "ca.crt"), ("--cert", "root.crt"), ("--key", "root.key")]
        {
            command.arg(flag).arg(self.pki.path(file));
        }
        run(command.args(words))
    }

    fn does_doctor_warn(&self) -> bool {
        self.cli(1, &["doctor"]).1.contains(WARNING)
    }
}

#[track_caller]
fn assert_rejected(cluster: &mut Cluster, node: usize, reason: &str) {
    wait_until("the decision", || cluster.ready_as(node).is_some() || !cluster.is_running(node));
    let log = cluster.latest_log(node);
    assert!(log.contains(reason) && log.contains("member add"), "{log}");
    assert_eq!(cluster.wait_for_exit(node).code(), Some(1));
}

/// Does what `etcdctl member add --learner` does.
fn announce(client: &mut Client, id: u64, raft_address: String) {
    let role = NewMember::Learner;
    let add = MemberCommand::Add { id, raft_address, client_address: String::new(), role };
    client.change_members(add).unwrap();
    wait_until("the learner", || client.membership().unwrap().reply.learners.contains(&id));
}

#[test]
fn without_open_joins_no_port_of_any_member_admits_an_unannounced_server() {
    let mut cluster = Cluster::start_with(2, &[CLOSED]);
    let leader = cluster.leader();
    let follower = 3 - leader;
    let mut client = cluster.client();

    let node = cluster.add(&[]);
    for (contact, role) in [
        (cluster.raft_address(leader), &["--replace=2"][..]),
        (cluster.raft_address(follower), &["--learner"]),
        (cluster.client_address(follower), &[]),
        (cluster.client_address(leader), &[]),
    ] {
        cluster.set_member_flags(node, &[&["--join", &contact], role].concat());
        cluster.spawn(node);
        assert_rejected(&mut cluster, node, CLOSED);
        cluster.wait_for_log(node, &format!("exactly the address {}", cluster.raft_address(node)));
    }
    cluster.wait_for_log(leader, "rejected a new member");
    assert!(!client.membership().unwrap().reply.records.0.contains_key(&3));

    announce(&mut client, 3, cluster.raft_address(node));
    cluster.spawn(node);
    assert_eq!(cluster.wait_until_ready(node), 3);
}

#[test]
fn an_announced_server_does_not_ignore_its_flag_to_replace_a_member() {
    let mut cluster = Cluster::start_with(1, &[CLOSED]);
    let contact = cluster.raft_address(1);
    let node = cluster.add(&["--join", &contact, "--replace=1"]);
    announce(&mut cluster.client(), 2, cluster.raft_address(node));

    cluster.spawn(node);
    assert_rejected(&mut cluster, node, "start it without --replace");

    cluster.set_member_flags(node, &["--join", &contact]);
    cluster.spawn(node);
    assert_eq!(cluster.wait_until_ready(node), 2);
}

#[test]
fn without_open_joins_a_join_token_admits_a_server() {
    let mut cluster = Cluster::unstarted(2);
    cluster.restart_as(1, secure::node(&cluster, 1, &["--secure", CLOSED]));
    secure::join(&mut cluster, 2, 1);

    // The new node has open joins, but tokens protect its port.
    let mut doctor = programs::cli(&[cluster.client_address(1)]);
    doctor.arg("--credentials").arg(secure::credentials(&cluster, 1)).arg("doctor");
    assert!(!run(&mut doctor).1.contains(WARNING));
}

#[test]
fn the_certificate_of_a_limited_user_joins_only_after_member_add() {
    let mut site = Site::with_shared_ca(&[]);
    let replacement = site.spawn_joiner("ann", &["--replace=1"]);
    let node = site.spawn_joiner("ann", &[]);
    assert_rejected(&mut site.cluster, replacement, OF_ANN);
    assert_rejected(&mut site.cluster, node, OF_ANN);

    announce(&mut site.root(), 2, site.cluster.raft_address(node));
    site.spawn(node, "ann", &[]);
    site.wait_for_data(node);

    // The name is a peer's now.
    site.join("ann");
}

#[test]
fn with_a_shared_ca_the_certificates_of_nodes_and_of_root_still_join() {
    let mut site = Site::with_shared_ca(&[]);
    for name in ["node", "no-user", ROOT] {
        site.join(name);
    }
    assert!(site.does_doctor_warn());

    site.root().change_auth(AuthCommand::Disable).unwrap();
    site.join("ann");
    assert!(!site.does_doctor_warn());
}

#[test]
fn a_permitted_name_or_one_from_a_separate_ca_is_not_taken_for_a_user() {
    let with_names = Site::with_shared_ca(&["--peer-cert-allowed-cn=node,ann"]);
    for mut site in [with_names, Site::with_separate_cas()] {
        assert!(!site.does_doctor_warn());
        site.join("ann");
    }
}

#[test]
fn a_member_rejoins_with_its_own_certificate_but_not_with_that_of_another_user() {
    let mut site = Site::with_shared_ca(&[]);
    let node = site.cluster.add(&["--join", &site.cluster.raft_address(1)]);
    announce(&mut site.root(), 2, site.cluster.raft_address(node));
    site.spawn(node, "bob", &[]);
    site.wait_for_data(node);

    site.cluster.wipe(node);
    site.spawn(node, "ann", &[]);
    assert_rejected(&mut site.cluster, node, OF_ANN);

    site.cluster.wipe(node);
    site.spawn(node, "bob", &[]);
    site.wait_for_data(node);

    // After a restart, node 1 does not know the member's certificate.
    site.cluster.wipe(node);
    site.cluster.stop(1);
    site.spawn(1, "node", &[]);
    site.spawn(node, "bob", &[]);
    site.wait_for_data(node);
}

#[test]
fn a_start_warns_of_open_joins_beside_authentication() {
    let mut cluster = Cluster::start(1);
    assert!(!cluster.log(1).contains(WARNING));
    users::enable_auth(&cluster);
    cluster.wait_for_log(1, WARNING);
    assert!(cluster.log(1).contains("if you add members with 'etcdctl member add'"));

    for (flag, warns) in [("--open-join", true), (CLOSED, false)] {
        cluster.stop(1);
        cluster.restart_with(1, &[flag]);
        assert_eq!(cluster.latest_log(1).contains(WARNING), warns, "{flag}");
    }
}

#[test]
fn only_production_rejects_a_ca_with_an_unknown_critical_extension() {
    let pki = Pki::new();
    let mut extension =
        rcgen::CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 9], vec![5, 0]);
    extension.set_criticality(true);
    let ca = pki.issue_with("ca", None, |it| {
        it.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        it.custom_extensions = vec![extension];
    });
    pki.issue("node", &ca);
    pki.issue("other", &pki.authority("plain", None));
    pki.write("both.crt", pki.read("ca.crt") + &pki.read("plain.crt"));

    for port in ["", "peer-"] {
        let command = || {
            let mut command = programs::single_node(&pki.path(&format!("{port}data"))).0;
            for (flag, file) in
                [("cert", "node.crt"), ("key", "node.key"), ("trusted-ca", "ca.crt")]
            {
                command.arg(format!("--{port}{flag}-file")).arg(pki.path(file));
            }
            command
        };

        let node = Process::start_server(&mut command());
        node.wait_for_log("unknown critical extension, which is ignored");
        drop(node);

        let (code, _, err) = run(command().args(["--production", "--check-config"]));
        assert!(code == Some(2) && err.contains("unknown critical extension"), "{err}");

        let (code, _, err) = run(command().arg("--check-config"));
        assert!(code == Some(0) && err.contains("extension, which is ignored"), "{err}");
    }

    // Members whose certificates come from the rejected CA of a bundle would reject each other.
    for (name, expected) in [("node", 2), ("other", 0)] {
        let mut command = programs::single_node(&pki.path("data")).0;
        command.arg("--peer-cert-file").arg(pki.path(&format!("{name}.crt")));
        command.arg("--peer-key-file").arg(pki.path(&format!("{name}.key")));
        command.arg("--peer-trusted-ca-file").arg(pki.path("both.crt"));

        let (code, _, err) = run(command.args(["--production", "--check-config"]));
        assert!(code == Some(expected) && err.contains("that CA is not trusted"), "{err}");
    }
}
