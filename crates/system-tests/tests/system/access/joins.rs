//! Which servers become members. `migration/etcd_members.rs` has the cases with etcd's flags.

use kv_client::tls::{ClientTls, KeyFiles, Options};
use kv_client::{Client, Config};
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::{MemberCommand, NewMember};
use kv_testkit::{Cluster, TIMEOUT, programs, rejected, run, users, wait_until};

use super::secure;
use crate::pki::Pki;

const UNANNOUNCED: &str = "the cluster expects no member at the node's address";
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
        let node = self.cluster.add(&["--join", &self.cluster.raft_address(1)]);
        announce(&mut self.root(), node as u64, self.cluster.raft_address(node));
        self.spawn(node, name, &[]);
        self.wait_for_data(node);
        node
    }

    /// Empties a member, and lets it try to rejoin with the certificates of `name`.
    fn spawn_emptied(&mut self, node: usize, name: &str) {
        self.cluster.wipe(node);
        self.spawn(node, name, &[]);
        self.cluster.confirm_rejoin(node);
    }

    fn rejoin(&mut self, node: usize, name: &str) {
        self.spawn_emptied(node, name);
        self.wait_for_data(node);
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
fn in_production_no_port_of_any_member_admits_an_unannounced_server() {
    let mut cluster = Cluster::unstarted(2).with_flags(&["--production"]);
    programs::resolve(&cluster.data_dir(1), "--bootstrap");
    cluster.start_all();
    cluster.wait_for_features();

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
        assert_rejected(&mut cluster, node, UNANNOUNCED);
        cluster.wait_for_log(node, &format!("exactly the address {}", cluster.raft_address(node)));
    }
    cluster.wait_for_log(leader, "rejected a new member");
    assert!(!client.membership().unwrap().reply.records.0.contains_key(&3));

    announce(&mut client, 3, cluster.raft_address(node));
    cluster.spawn(node);
    assert_eq!(cluster.wait_until_ready(node), 3);
}

/// Checks that node 1 admits a server only after `member add`.
#[track_caller]
fn assert_needs_announcement(cluster: &mut Cluster, root: &mut Client) {
    let node = cluster.join(&[1], &[]);
    assert_rejected(cluster, node, UNANNOUNCED);
    assert!(!root.membership().unwrap().reply.records.0.contains_key(&2));

    announce(root, 2, cluster.raft_address(node));
    cluster.spawn(node);
    assert_eq!(cluster.wait_until_ready(node), 2);
}

#[test]
fn on_loopback_users_alone_keep_an_unannounced_server_out() {
    let mut cluster = Cluster::start(1);
    let mut root = users::enable_auth(&cluster);

    assert_needs_announcement(&mut cluster, &mut root);
}

#[test]
fn on_loopback_tls_for_clients_alone_keeps_an_unannounced_server_out() {
    let mut cluster = Cluster::unstarted(1);
    cluster.restart_with(1, &["--auto-tls"]);

    let mut options = Options::default();
    options.trusted_ca_file = Some(cluster.data_dir(1).join("fixtures/client/cert.pem"));
    let mut config = Config::default().with_timeout(TIMEOUT);
    config.tls = Some(ClientTls::load(options).unwrap());
    let mut client = Client::with_config(cluster.endpoints(), config).unwrap();
    client.put(b"k", b"v").unwrap();

    assert_needs_announcement(&mut cluster, &mut client);
}

#[test]
fn an_announced_server_does_not_ignore_its_flag_to_replace_a_member() {
    let mut cluster = Cluster::start(1);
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
fn in_production_a_join_token_admits_a_server() {
    let mut cluster = Cluster::unstarted(2);
    programs::resolve(&cluster.data_dir(1), "--bootstrap");
    cluster.restart_as(1, secure::node(&cluster, 1, &["--secure", "--production"]));

    secure::join(&mut cluster, 2, 1);
}

#[test]
fn no_certificate_joins_without_member_add_and_that_of_a_limited_user_joins_after_it() {
    let mut site = Site::with_shared_ca(&[]);
    for (name, flags) in [("ann", &["--replace=1"][..]), ("ann", &[]), ("node", &[]), (ROOT, &[])] {
        let node = site.spawn_joiner(name, flags);
        assert_rejected(&mut site.cluster, node, UNANNOUNCED);
    }

    let other = site.join("node");
    site.join("ann");

    // The name is a peer's now.
    site.rejoin(other, "ann");
}

#[test]
fn with_a_shared_ca_the_certificates_of_nodes_and_of_root_rejoin() {
    let mut site = Site::with_shared_ca(&[]);
    let node = site.join("bob");
    for name in ["node", "no-user", ROOT] {
        site.rejoin(node, name);
    }

    site.root().change_auth(AuthCommand::Disable).unwrap();
    site.rejoin(node, "ann");
}

#[test]
fn a_permitted_name_or_one_from_a_separate_ca_is_not_taken_for_a_user() {
    let with_names = Site::with_shared_ca(&["--peer-cert-allowed-cn=node,ann"]);
    for mut site in [with_names, Site::with_separate_cas()] {
        let node = site.join("node");
        site.rejoin(node, "ann");
    }
}

#[test]
fn a_member_rejoins_with_its_own_certificate_but_not_with_that_of_another_user() {
    let mut site = Site::with_shared_ca(&[]);
    let node = site.join("bob");

    site.spawn_emptied(node, "ann");
    assert_rejected(&mut site.cluster, node, OF_ANN);

    site.rejoin(node, "bob");

    // After a restart, node 1 does not know the member's certificate.
    site.cluster.kill(node);
    site.cluster.stop(1);
    site.spawn(1, "node", &[]);
    site.rejoin(node, "bob");
}

#[test]
fn a_ca_with_an_unknown_critical_extension_is_rejected() {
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

        for flags in [&[][..], &["--check-config"]] {
            let (code, err) = rejected(command().args(flags));
            assert!(code == Some(2) && err.contains("unknown critical extension"), "{err}");
        }
    }

    // Members whose certificates come from the rejected CA of a bundle would reject each other.
    for (name, expected) in [("node", 2), ("other", 0)] {
        let mut command = programs::single_node(&pki.path("data")).0;
        command.arg("--peer-cert-file").arg(pki.path(&format!("{name}.crt")));
        command.arg("--peer-key-file").arg(pki.path(&format!("{name}.key")));
        command.arg("--peer-trusted-ca-file").arg(pki.path("both.crt"));

        let (code, _, err) = run(command.arg("--check-config"));
        assert!(code == Some(expected) && err.contains("that CA is not trusted"), "{err}");
    }
}
