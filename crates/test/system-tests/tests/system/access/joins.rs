//! Which servers become members. `migration/etcd_members.rs` has the cases with etcd's flags.

use kv_client::tls::{ClientTls, KeyFiles, Options};
use kv_client::{Client, Config};
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::{MemberCommand, NewMember};
use kv_testkit::{Cluster, TIMEOUT, programs, rejected, run, users, wait_until};
use raft_net_tcp::tls::PeerTls;
use raft_net_tcp::{Security, inquire};

use super::secure;
use crate::pki::Pki;

const UNANNOUNCED: &str = "expects no member at the node's address: run 'kv-cli member add";
/// With only the rejected name in the flag, the other members would reject each other.
const ALLOW_ALL: &str = "list the certificate names of all members in --peer-cert-allowed-cn";
const NEEDS_HOST: &str = "clients and nodes share a CA, so the certificate";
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

        // The certificates of clients: without a host, and with one that no member has.
        let elsewhere = rcgen::SanType::DnsName("app.test".try_into().unwrap());
        for (name, hosts) in [("hostless", vec![]), ("elsewhere", vec![elsewhere])] {
            for (prefix, ca) in [("", &ca), ("peer-", &peer_ca)] {
                let name = format!("{prefix}{name}");
                pki.issue_with(&name, Some(ca), |it| it.subject_alt_names.clone_from(&hosts));
            }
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

    /// Returns the flags with which a node presents the certificate of `name` when it connects.
    fn connecting_as(&self, name: &str) -> [String; 2] {
        [("cert", "crt"), ("key", "key")].map(|(flag, extension)| {
            let file = self.pki.path(&format!("{}{name}.{extension}", self.peer_prefix));
            format!("--peer-client-{flag}-file={}", file.display())
        })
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
    assert!(log.contains(reason), "{log}");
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
fn with_a_shared_ca_a_new_node_needs_a_certificate_for_its_host() {
    let mut site = Site::with_shared_ca(&[]);
    let node = site.cluster.add(&["--join", &site.cluster.raft_address(1)]);
    announce(&mut site.root(), 2, site.cluster.raft_address(node));

    for name in ["hostless", "elsewhere"] {
        let [cert, key] = site.connecting_as(name);
        site.spawn(node, "node", &[&cert, &key]);
        wait_until("the decision", || {
            site.cluster.ready_as(node).is_some() || !site.cluster.is_running(node)
        });
        let log = site.cluster.latest_log(node);
        assert!(log.contains(NEEDS_HOST) && log.contains(ALLOW_ALL), "{log}");
    }
    assert!(site.root().membership().unwrap().reply.records.0[&2].is_announced());

    site.spawn(node, "node", &[]);
    site.wait_for_data(node);
}

#[test]
fn with_a_shared_ca_the_members_reject_a_rejoin_with_a_certificate_for_no_host_or_another() {
    let mut site = Site::with_shared_ca(&[]);
    let node = site.join("node");

    for name in ["hostless", "elsewhere"] {
        // With this flag, the node does not check itself, and leaves the decision to node 1.
        site.cluster.wipe(node);
        site.spawn(node, name, &["--peer-cert-allowed-cn=node"]);
        site.cluster.confirm_rejoin(node);
        assert_rejected(&mut site.cluster, node, NEEDS_HOST);
        assert!(site.cluster.latest_log(node).contains(ALLOW_ALL));
    }
    site.rejoin(node, "node");
}

#[test]
fn with_a_shared_ca_a_member_whose_certificate_lacks_its_host_stays_and_doctor_names_it() {
    let mut site = Site::with_shared_ca(&[]);
    let node = site.join("node");
    let is_named = |site: &Site| {
        site.cli(1, &["doctor"]).1.contains("node 2: warning: clients and nodes share a CA")
    };
    assert!(!is_named(&site));

    // Neither side has seen the other with a better certificate since its start.
    let [cert, key] = site.connecting_as("hostless");
    for id in [node, 1] {
        site.cluster.stop(id);
    }
    for id in [1, node] {
        site.spawn(id, "node", &[&cert, &key]);
        site.cluster.wait_until_ready(id);
    }

    site.root().put(b"later", b"v").unwrap();
    wait_until("the write", || {
        site.cli(node, &["get", "--consistency=stale", "later"]).0 == Some(0)
    });
    wait_until("the finding", || is_named(&site));

    // With the advice, the member can rejoin.
    let findings = site.cli(1, &["doctor", "--output=json"]).1;
    assert!(findings.contains(ALLOW_ALL), "{findings}");
    let all_names = "--peer-cert-allowed-cn=node,hostless";
    site.cluster.wipe(node);
    site.cluster.stop(1);
    site.spawn(1, "node", &[all_names]);
    site.spawn(node, "node", &[&cert, &key, all_names]);
    site.cluster.confirm_rejoin(node);
    site.wait_for_data(node);
    assert!(!is_named(&site));
}

#[test]
fn with_a_shared_ca_a_certificate_without_a_host_learns_no_id_of_a_data_directory() {
    let mut site = Site::with_shared_ca(&[]);
    site.join("node");

    for (name, is_told) in [("node", true), ("hostless", false)] {
        let [cert, key] = ["crt", "key"].map(|it| site.pki.path(&format!("{name}.{it}")));
        let mut options = Options::default();
        options.identity = Some(KeyFiles::new(cert, key));
        options.trusted_ca_file = Some(site.pki.path("ca.crt"));
        let security = Security::tls(PeerTls::load(options).unwrap());

        let roster = inquire(&site.cluster.raft_address(1), &security, TIMEOUT).unwrap();
        let ids = [roster.directory, roster.peers[0].directory];
        assert_eq!(ids.map(|id| id.is_some()), [is_told; 2], "{name}");
    }
}

#[test]
fn with_a_shared_ca_members_whose_certificates_all_lack_their_hosts_can_be_restored() {
    let mut site = Site::with_shared_ca(&[]);
    let file = site.pki.path("backup.snap");
    assert_eq!(site.cli(1, &["snapshot", "save", file.to_str().unwrap()]).0, Some(0));

    site.cluster = Cluster::unstarted(2);
    for id in 1..=2 {
        let mut restore = programs::server();
        restore.args(["restore", "--node-id", &id.to_string(), "--cluster"]);
        restore.arg(site.cluster.member_list()).arg("--snapshot").arg(&file);
        assert_eq!(run(restore.arg("--data-dir").arg(site.cluster.data_dir(id))).0, Some(0));

        let [cert, key] = site.connecting_as("hostless");
        site.spawn(id, "node", &[&cert, &key]);
    }

    site.wait_for_data(1);
    site.root().put(b"later", b"v").unwrap();
}

#[test]
fn with_separate_cas_or_permitted_names_a_node_connects_without_a_host() {
    let permitted = "--peer-cert-allowed-cn=node,hostless";
    for (mut site, flags) in
        [(Site::with_shared_ca(&[permitted]), &[permitted][..]), (Site::with_separate_cas(), &[])]
    {
        let node = site.cluster.add(&["--join", &site.cluster.raft_address(1)]);
        announce(&mut site.root(), 2, site.cluster.raft_address(node));

        let [cert, key] = site.connecting_as("hostless");
        site.spawn(node, "node", &[&[&*cert, &*key], flags].concat());
        site.wait_for_data(node);
    }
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
