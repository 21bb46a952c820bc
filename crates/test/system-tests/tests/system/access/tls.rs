//! TLS on both ports, with every protocol.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use kv_client::tls::{ClientTls, KeyFiles, Options};
use kv_client::{Client, Config, Connection, Credentials, Deadline, Kv};
use kv_proto::auth::{AuthCall, AuthCommand, ROOT};
use kv_proto::{ExitCode, Range, Role, Rpc, RpcError, RpcReply};
use kv_testkit::http::get;
use kv_testkit::programs::{server, single_node};
use kv_testkit::{
    Cluster, Process, Signal, TIMEOUT, free_address, programs, rejected, run, wait_for, wait_until,
};
use wire::transport::Transport;

use crate::pki::{Authority, Pki};

/// The files of a cluster whose clients and nodes have different authorities.
struct Files {
    pki: Pki,
    ca: Authority,
}

impl Files {
    fn new() -> Self {
        let pki = Pki::new();
        let ca = pki.authority("ca", None);
        for name in ["server", "alice", "bob"] {
            pki.issue(name, &ca);
        }
        pki.issue("peer", &pki.authority("peer-ca", None));
        pki.revoke("crl", &ca, &[]);
        Self { pki, ca }
    }

    fn flag(&self, flag: &str, file: &str) -> String {
        format!("--{flag}={}", self.pki.path(file).display())
    }

    fn flags(&self) -> Vec<String> {
        let files = [
            ("cert-file", "server.crt"),
            ("key-file", "server.key"),
            ("trusted-ca-file", "ca.crt"),
            ("client-crl-file", "crl"),
            ("peer-cert-file", "peer.crt"),
            ("peer-key-file", "peer.key"),
            ("peer-trusted-ca-file", "peer-ca.crt"),
        ];
        let flags = files.map(|(flag, file)| self.flag(flag, file));
        flags.into_iter().chain(["--client-cert-auth=true".into()]).collect()
    }

    fn flags_without(&self, prefixes: &[&str]) -> Vec<String> {
        let is_kept = |flag: &String| !prefixes.iter().any(|prefix| flag.starts_with(prefix));
        self.flags().into_iter().filter(is_kept).collect()
    }

    /// Returns a mirror that presents bob's certificate to both sides.
    fn mirror(&self, source: &Cluster, standby: &Cluster) -> Command {
        self.migrate("mirror", source, standby)
    }

    fn migrate(&self, subcommand: &str, source: &Cluster, standby: &Cluster) -> Command {
        let mut command = programs::cli(&standby.endpoints());
        let tls = [("cacert", "ca.crt"), ("cert", "bob.crt"), ("key", "bob.key")];
        command.args(tls.map(|(flag, file)| self.flag(flag, file)));
        command.args(["migrate", subcommand, "--from-etcd", &source.client_address(1)]);
        command.args(tls.map(|(flag, file)| self.flag(&format!("etcd-{flag}"), file)));
        command
    }

    fn start(&self, size: usize, more: &[&str]) -> Cluster {
        let flags = self.flags();
        let flags: Vec<_> = flags.iter().map(String::as_str).chain(more.iter().copied()).collect();
        let mut cluster = Cluster::unstarted(size).with_flags(&flags);
        cluster.start_all();

        // `Cluster::wait_for_features` would ask in plaintext.
        let config = self.config("alice");
        for address in cluster.endpoints() {
            wait_for("the feature level", || {
                let deadline = Deadline::after(TIMEOUT);
                let mut connection = Connection::open_with(&address, &config, &deadline).unwrap();
                let reply = connection.call(Rpc::Time, &deadline).ok()?.reply;
                matches!(reply, RpcReply::Time(Some(_))).then_some(())
            });
        }
        cluster
    }

    fn options(&self, name: &str) -> Options {
        let [cert, key] = ["crt", "key"].map(|end| self.pki.path(&format!("{name}.{end}")));
        let mut options = Options::default();
        options.identity = Some(KeyFiles::new(cert, key));
        options.trusted_ca_file = Some(self.pki.path("ca.crt"));
        options
    }

    fn config(&self, name: &str) -> Config {
        let mut config = Config::default().with_timeout(TIMEOUT);
        config.tls = Some(ClientTls::load(self.options(name)).unwrap());
        config
    }
}

/// Adds the user root, without a password, and enables authentication.
fn enable_authentication(root: &mut Client) {
    root.add_user(ROOT, None).unwrap();
    grant_root(root, ROOT);
    root.change_auth(AuthCommand::Enable).unwrap();
}

fn grant_root(root: &mut Client, user: &str) {
    root.change_auth(AuthCommand::GrantRole { user: user.into(), role: ROOT.into() }).unwrap();
}

fn open(address: &str, config: &Config) -> Arc<dyn Transport> {
    let socket = Arc::new(TcpStream::connect(address).unwrap());
    config.tls.as_ref().unwrap().connect(socket, address, TIMEOUT).unwrap()
}

/// Returns the whole response to a JSON request, or to a GET if the body is empty.
fn https(address: &str, config: &Config, path: &str, body: &str) -> String {
    let stream = open(address, config);
    let mut response = String::new();
    let method = if body.is_empty() { "GET" } else { "POST" };
    let head = format!("{method} {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n", body.len());
    (&*stream).write_all((head + body).as_bytes()).unwrap();
    (&*stream).read_to_string(&mut response).unwrap();
    response
}

#[test]
fn a_cluster_replicates_forwards_joins_and_rejoins_over_tls() {
    let files = Files::new();
    let small_log = ["--log-keep-entries=5", "--log-keep-size=64KiB", "--log-segment-size=64KiB"];
    let mut cluster = files.start(3, &small_log);
    let config = files.config("alice");
    let kv = Kv::with_config([format!("https://{}", cluster.client_address(1))], config.clone())
        .unwrap();

    // The value is far larger than a TLS record, and than a socket buffer.
    let value: Vec<u8> =
        (0..250_000_u32).flat_map(|it| it.wrapping_mul(0x9e37_79b9).to_le_bytes()).collect();
    for key in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        kv.put(key, &value).unwrap();
    }
    assert!(*kv.get("h").unwrap().unwrap().value == *value);

    // At least two of the nodes are followers, which forward the write.
    for address in (1..=3).map(|id| cluster.client_address(id)) {
        let response = https(&address, &config, "/v3/kv/put", r#"{"key":"eA=="}"#);
        assert!(response.contains("200 OK"), "{response}");
        let pair = https(&address, &config, "/v3/kv/range", r#"{"key":"YQ=="}"#);
        assert!(pair.len() > value.len() && pair.trim_end().ends_with('}'));
    }

    let members = https(&cluster.client_address(1), &config, "/v3/cluster/member/list", "{}");
    assert!(members.contains("https://") && !members.contains("http://"), "{members}");

    let has_all = |address: &str| {
        let count = r#"{"key":"AA==","range_end":"AA==","count_only":true,"serializable":true}"#;
        https(address, &config, "/v3/kv/range", count).contains(r#""count":"9""#).then_some(())
    };
    cluster.kill(3);
    fs::remove_dir_all(cluster.data_dir(3)).unwrap();
    cluster.spawn(3);
    cluster.confirm_rejoin(3);
    cluster.wait_until_ready(3);
    wait_for("the data on the emptied node", || has_all(&cluster.client_address(3)));

    let newcomer = cluster.add(&["--join", &cluster.raft_address(1), "--learner"]);
    let mut add = programs::cli(&[cluster.client_address(1)]);
    let tls = [("cacert", "ca.crt"), ("cert", "alice.crt"), ("key", "alice.key")];
    add.args(tls.map(|(flag, file)| files.flag(flag, file)));
    let (code, _, said) =
        run(add.args(["member", "add", "--learner", &cluster.raft_address(newcomer)]));
    assert_eq!(code, Some(0), "{said}");

    cluster.restart(newcomer);
    wait_for("the data on the new node", || has_all(&cluster.client_address(newcomer)));
}

#[test]
fn a_waiting_node_tells_its_reason_only_to_clients_that_it_would_admit() {
    let files = Files::new();
    let mut cluster = files.start(3, &[]);
    let config = files.config("alice");
    crate::lifecycle::waiting::make_node_2_wait(&mut cluster, &[]);
    let address = cluster.client_address(2);

    let ask = |config| Client::with_config([&address], config).unwrap().status(&address);
    wait_for("the wait", || ask(config.clone()).err()?.waiting_reason().map(drop));
    assert!(https(&address, &config, "/readyz", "").contains("503 Service Unavailable"));

    let plain = ask(Config::default()).unwrap_err();
    assert!(plain.to_string().contains("requires TLS"), "{plain}");
    assert_eq!(get(&address, "/readyz").0, 400);

    let stranger = ask(files.config("peer")).unwrap_err();
    assert_eq!(stranger.waiting_reason(), None, "{stranger}");
}

#[test]
fn the_common_name_is_the_user_unless_a_login_replaces_it() {
    let files = Files::new();
    files.pki.issue(ROOT, &files.ca);
    let mut cluster = files.start(1, &[]);
    let address = cluster.client_address(1);
    let deadline = Deadline::after(TIMEOUT);
    let open = |name| Connection::open_with(&address, &files.config(name), &deadline).unwrap();
    let may_read = |it: &mut Connection| it.call(Rpc::Range(Range::key("k")), &deadline).is_ok();
    let is_served = |name| {
        https(&address, &files.config(name), "/v3/kv/put", r#"{"key":"eA=="}"#).contains("200 OK")
    };

    // This connection is opened before its user exists.
    let mut of_root = open(ROOT);
    let mut root = Client::with_config([&address], files.config(ROOT)).unwrap();
    enable_authentication(&mut root);
    root.add_user("alice", None).unwrap();

    assert!(may_read(&mut of_root) && is_served(ROOT));
    for name in ["alice", "bob"] {
        assert!(!may_read(&mut open(name)) && !is_served(name), "{name}");
    }

    let login = Rpc::Auth(Box::new(AuthCall::Login(Credentials::password("alice", "wrong"))));
    assert!(of_root.call(login, &deadline).is_err() && !may_read(&mut of_root));

    cluster.kill(1);
    let mut command = server();
    let unnamed = cluster.command(1);
    command.args(unnamed.get_args().filter(|it| *it != "--client-cert-auth=true"));
    cluster.restart_as(1, command);
    assert!(!is_served(ROOT), "without the flag, a certificate names no user");
}

#[test]
fn a_follower_that_lacks_the_user_of_a_certificate_catches_up_before_it_denies() {
    let files = Files::new();
    files.pki.issue(ROOT, &files.ca);
    let cluster = files.start(3, &[]);
    let addresses = [1, 2, 3].map(|id| cluster.client_address(id));
    let mut root = Client::with_config(&addresses, files.config(ROOT)).unwrap();
    enable_authentication(&mut root);

    let leader = root.range(&Range::key("k")).unwrap().header.node_id;
    let follower = if leader == 1 { 2 } else { 1 };
    let deadline = Deadline::after(TIMEOUT);
    let calls = || [Rpc::Status, Rpc::Range(Range::key("k"))];
    let mut of_bob =
        Connection::open_with(&addresses[follower - 1], &files.config("bob"), &deadline).unwrap();

    let mut needs_login = |meanwhile: &mut dyn FnMut()| {
        for call in calls() {
            of_bob.queue(call, &deadline).unwrap();
        }
        of_bob.flush(&deadline).unwrap();
        meanwhile();
        let mut error = || of_bob.next_response(&deadline).unwrap().into_result().err();
        [error(), error()].map(|it| it.as_ref().is_some_and(RpcError::needs_login))
    };

    wait_for("the denial", || (needs_login(&mut || {}) == [true; 2]).then_some(()));

    cluster.signal(follower, Signal::STOP);
    root.add_user("bob", None).unwrap();
    grant_root(&mut root, "bob");
    // The follower wakes up with the requests waiting, and before it has applied the new user.
    assert_eq!(needs_login(&mut || cluster.signal(follower, Signal::CONT)), [false; 2]);
}

#[test]
fn rejected_clients_learn_why_and_a_revoked_one_is_disconnected() {
    let files = Files::new();
    let probes = free_address();
    let cluster = files.start(1, &["--metrics-bind", &probes]);
    let address = cluster.client_address(1);
    let deadline = Deadline::after(TIMEOUT);
    let failure = |address, config: &Config| {
        Connection::open_with(address, config, &deadline).unwrap_err().to_string()
    };

    assert!(failure(&address, &Config::default()).contains("requires TLS"));
    assert!(matches!(get(&address, "/health"), (400, why) if why.contains("requires TLS")));
    assert!(failure(&address, &files.config("peer")).contains("does not trust the issuer"));
    cluster.wait_for_log(1, r#"the certificate "CN=peer" is issued by "CN=peer-ca""#);
    assert!(failure(&probes, &files.config("alice")).contains("does not use TLS"));

    let mut of_bob = Connection::open_with(&address, &files.config("bob"), &deadline).unwrap();
    of_bob.call(Rpc::Status, &deadline).unwrap();
    files.pki.revoke("crl", &files.ca, &["bob"]);
    wait_for("the revocation", || of_bob.call(Rpc::Status, &deadline).err());
    assert!(failure(&address, &files.config("bob")).contains("as revoked"));

    // The client gets its alert before the node counts the rejection.
    let has_all = |metrics: &String| metrics.contains("kv_client_handshakes_rejected_total 4\n");
    let metrics = wait_for("four rejections", || Some(get(&probes, "/metrics").1).filter(has_all));
    assert!(metrics.contains("kv_tls_expiry_timestamp_seconds{port=\"raft\"}"), "{metrics}");
    assert_eq!([get(&probes, "/livez").0, get(&probes, "/v3/kv/range").0], [200, 404]);
}

#[test]
fn only_a_rejected_certificate_counts_as_a_denial() {
    let files = Files::new();
    let cluster = files.start(1, &[]);
    let address = cluster.client_address(1);
    let exit_code = |options| {
        let mut config = Config::default().with_timeout(TIMEOUT);
        config.tls = Some(ClientTls::load(options).unwrap());
        Client::with_config([&address], config).unwrap().status(&address).unwrap_err().exit_code()
    };

    assert_eq!(exit_code(files.options("peer")), ExitCode::NotPermitted);

    let mut anonymous = files.options("alice");
    anonymous.identity = None;
    assert_eq!(exit_code(anonymous), ExitCode::NotPermitted);

    // Here it is the client that rejects the server.
    let mut distrustful = files.options("alice");
    distrustful.trusted_ca_file = Some(files.pki.path("peer-ca.crt"));
    assert_eq!(exit_code(distrustful), ExitCode::Unavailable);
}

#[test]
fn a_metrics_port_with_tls_checks_certificates_and_has_no_api() {
    let files = Files::new();
    let address = free_address();
    let _cluster = files.start(1, &["--metrics-tls-bind", &address]);

    // A port that took part in ALPN would reject this offer, and agree to HTTP/2 for Prometheus.
    let mut options = files.options("alice");
    options.alpn_protocols = vec![b"unknown".to_vec()];
    let mut trusted = Config::default();
    trusted.tls = Some(ClientTls::load(options).unwrap());
    assert!(https(&address, &trusted, "/metrics", "").contains("kv_raft_has_leader 1"));
    assert!(https(&address, &trusted, "/v3/kv/range", "{}").contains("404 Not Found"));

    let plaintext: Arc<dyn Transport> = Arc::new(TcpStream::connect(&address).unwrap());
    let untrusted = open(&address, &files.config("peer"));
    for stream in [plaintext, untrusted] {
        // The node may close the connection at any point of this exchange.
        let mut response = Vec::new();
        let _ = (&*stream).write_all(b"GET /metrics HTTP/1.0\r\n\r\n");
        let _ = (&*stream).read_to_end(&mut response);
        assert!(!response.starts_with(b"HTTP"));
    }
}

#[test]
fn stalled_handshakes_displace_each_other_and_no_client() {
    let files = Files::new();
    let mut cluster = Cluster::unstarted(1);
    // This leaves 64 connections for clients, of which each thread may have 8 in their handshake.
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 256 && exec \"$@\"", "sh"]);
    let mut command = programs::wrap(limited, &cluster.command(1));
    command.args(files.flags());
    cluster.restart_as(1, command);

    let address = cluster.client_address(1);
    let config = files.config("alice");
    let deadline = Deadline::after(TIMEOUT);
    let mut connected = Connection::open_with(&address, &config, &deadline).unwrap();

    let stall = |_| {
        let mut socket = TcpStream::connect(&address).unwrap();
        let _ = socket.write_all(&[22, 3, 1, 2, 0]);
        socket
    };
    let _stalled: Vec<_> = (0..200).map(stall).collect();
    cluster.wait_for_log(1, "it has the oldest of 8 unfinished handshakes");

    connected.call(Rpc::Status, &deadline).unwrap();
    Kv::with_config([&address], config).unwrap().put("key", "value").unwrap();
}

#[test]
fn nodes_without_a_valid_certificate_are_kept_out_and_told_why() {
    let files = Files::new();
    // With short election timeouts, node 1 campaigns before the test checks that it has not won.
    let mut cluster = Cluster::start(3).with_preset_timing();
    cluster.kill_all();
    cluster.wipe(2);
    cluster.wipe(3);

    let peer = |name: &str| {
        let [cert, key] = ["crt", "key"].map(|end| format!("{name}.{end}"));
        [
            ("peer-cert-file", &*cert),
            ("peer-key-file", &*key),
            ("peer-trusted-ca-file", "peer-ca.crt"),
        ]
        .map(|(flag, file)| files.flag(flag, file))
    };

    cluster.restart_with(1, &peer("peer").each_ref().map(String::as_str));
    let mut stranger = cluster.command(2);
    stranger.args(peer("alice"));
    cluster.spawn_as(2, stranger);
    cluster.wait_for_log(1, r#"the certificate "CN=alice" is issued by "CN=ca""#);
    cluster.wait_for_log(2, r#"the other side rejected the certificate "CN=alice""#);

    cluster.spawn(3);
    // Nodes 2 and 3 wait, because they cannot rule out that node 1 has a cluster.
    for id in [2, 3] {
        cluster.wait_for_log(id, "do not match, so this node cannot ask it");
    }
    let status = cluster.client().status(&cluster.client_address(1)).unwrap();
    assert_ne!(status.reply.node.role, Role::Leader);
}

#[test]
fn a_running_cluster_moves_to_tls_without_a_failed_write() {
    let files = Files::new();
    let mut cluster = Cluster::start(3);
    let flags = files.flags();
    let plain = cluster.kv();
    let addresses: Vec<_> = (1..=3).map(|id| cluster.client_address(id)).collect();
    let encrypted = Kv::with_config(&addresses, files.config("alice")).unwrap();

    for (step, kv) in [("accept", &plain), ("dial", &plain), ("require", &encrypted)] {
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            let restarts = scope.spawn(|| {
                let flags: Vec<_> =
                    flags.iter().map(String::as_str).chain(["--tls", step]).collect();
                for id in 1..=3 {
                    cluster.stop(id);
                    cluster.restart_with(id, &flags);
                }
                is_done.store(true, Ordering::Relaxed);
            });
            while !is_done.load(Ordering::Relaxed) && !restarts.is_finished() {
                kv.put("key", step).unwrap();
            }
        });

        kv.put("key", step).unwrap();
        let members = https(&addresses[0], &files.config("alice"), "/v3/cluster/member/list", "{}");
        assert!(members.contains(r#""clientURLs":["https://"#), "{step}: {members}");
    }

    assert!(Connection::open(&addresses[0], &Deadline::after(TIMEOUT)).is_err());
}

#[test]
fn self_signed_certificates_need_no_files_and_the_one_for_clients_is_kept() {
    let mut cluster = Cluster::unstarted(2).with_flags(&["--auto-tls", "--peer-auto-tls"]);
    cluster.start_all();

    let mut options = Options::default();
    let both =
        (1..=2).map(|id| fs::read_to_string(cluster.data_dir(id).join("fixtures/client/cert.pem")));
    let trusted = cluster.directory().join("both.pem");
    fs::write(&trusted, both.collect::<Result<String, _>>().unwrap()).unwrap();
    options.trusted_ca_file = Some(trusted);
    let mut config = Config::default().with_timeout(TIMEOUT);
    config.tls = Some(ClientTls::load(options).unwrap());

    cluster.kill(1);
    cluster.restart(1);
    Kv::with_config([cluster.client_address(1)], config).unwrap().put("key", "value").unwrap();
}

#[test]
fn flags_that_would_protect_less_than_they_suggest_are_rejected() {
    let files = Files::new();
    let [cert, key, ca, _, peer_cert, peer_key, ..] = &files.flags()[..] else { panic!() };
    for (flags, remedy) in [
        (&[cert, key, "--client-cert-auth"][..], "needs --trusted-ca-file"),
        (&[ca], "add --cert-file"),
        (&[peer_cert, peer_key], "needs --peer-trusted-ca-file"),
        (&["--peer-auto-tls", "--peer-client-cert-auth"], "needs certificates"),
        (&["--tls=require"], "needs certificates"),
        (&[cert, &files.flag("key-file", "bob.key")], "is not the key of"),
    ] {
        let (code, said) = rejected(single_node(&files.pki.path("data")).0.args(flags));
        assert!(code == Some(2) && said.contains(remedy), "{flags:?}: {said}");
    }
}

#[test]
fn kv_cli_uses_tls_for_every_connection_and_passes_it_to_its_children() {
    let files = Files::new();
    let cluster = files.start(1, &[]);
    let tls = [("cacert", "ca.crt"), ("cert", "alice.crt"), ("key", "alice.key")];
    let cli = |arguments: &[&str]| {
        let mut command = programs::cli(&[format!("https://{}", cluster.client_address(1))]);
        // `watch` sets this variable for its command, so it must not name a key file.
        run(command
            .env("KV_KEY", "/a/key")
            .args(tls.map(|(flag, file)| files.flag(flag, file)))
            .args(arguments))
    };

    let program = programs::path("kv-cli");
    let child = program.to_str().unwrap();
    assert_eq!(cli(&["lock", "name", "--", child, "put", "key", "value"]).0, Some(0));
    assert_eq!(cli(&["get", "key"]).1, "value\n");
    assert_eq!(cli(&["bench", "--total", "200", "--connections", "2"]).0, Some(0));

    files.pki.write("crl", "damaged");
    wait_until("the finding", || cli(&["doctor"]).1.contains("TLS file of the client port"));

    let check = |file| cli(&["cert", "check", files.pki.path(file).to_str().unwrap()]);
    assert_eq!([check("alice.crt").0, check("bob.crt").0, check("crl").0], [0, 3, 2].map(Some));

    let check = |file, key, own: &str| {
        let mut command = programs::command(&program);
        command.env("KV_CERT", files.pki.path(own)).env("KV_CERT_KEY", files.pki.path("alice.key"));
        run(command.args(["cert", "check"]).arg(files.pki.path(file)).args(key)).0
    };
    assert_eq!(check("bob.crt", None, "alice.crt"), Some(0), "the key is that of another file");
    assert_eq!(check("bob.crt", None, "bob.crt"), Some(3));
    assert_eq!(check("bob.crt", Some(files.flag("key", "alice.key")), "alice.crt"), Some(3));

    let join = format!("kv-server --join {} ", cluster.raft_address(1));
    assert!(cli(&["member", "add"]).1.starts_with(&join));
}

#[test]
fn a_node_that_joins_through_a_client_port_is_told_to_use_the_raft_address() {
    let files = Files::new();
    let cluster = files.start(1, &[]);
    for flags in [files.flags(), Vec::new()] {
        let directory = tempfile::tempdir().unwrap();
        let (mut command, _) = single_node(directory.path());
        command.args(flags).args(["--join", &cluster.client_address(1)]);
        Process::spawn(&mut command).wait_for_log("Raft address");
    }
}

#[test]
fn a_saved_login_needs_its_certificate_and_its_protection_and_children_inherit_the_user() {
    let files = Files::new();
    files.pki.issue(ROOT, &files.ca);
    let cluster = files.start(1, &["--tls=accept"]);
    let address = [cluster.client_address(1)];

    let mut root = Client::with_config(&address, files.config(ROOT)).unwrap();
    enable_authentication(&mut root);
    root.add_user("ann", Some("secret".to_owned().into())).unwrap();
    grant_root(&mut root, "ann");
    files.pki.write("password", "secret");

    let cli = |certificate: Option<&str>, words: &str| {
        let mut command = programs::cli(&address);
        command.env("XDG_STATE_HOME", cluster.directory()).current_dir(files.pki.path(""));
        if let Some(name) = certificate {
            command.args(format!("--cacert ca.crt --cert {name}.crt --key {name}.key").split(' '));
        }
        let (_, out, error) = run(command.args(words.split(' ')));
        out + &error
    };

    let in_child = format!(
        "--user ann --password-file password lock name -- env -C / {} auth status",
        programs::path("kv-cli").display()
    );
    for (certificate, words, said) in [
        (Some("bob"), &*in_child, "you are ann"),
        (Some("bob"), "login ann --password-file password", "logged in as ann"),
        (Some("./bob"), "auth status", "you are ann"),
        (Some(ROOT), "auth status", "you are root"),
        (Some("bob"), "--insecure-skip-tls-verify auth status", "you are not logged in"),
        (None, "auth status", "you are not logged in"),
    ] {
        let output = cli(certificate, words);
        assert!(output.contains(said), "{certificate:?} {words}: {output}");
    }
}

#[test]
fn status_and_doctor_tell_a_node_that_is_cut_off_from_one_that_rejects_the_client() {
    let files = Files::new();
    let mut cluster = Cluster::unstarted(3);
    let spawn = |cluster: &mut Cluster, id, peer| {
        files.pki.issue(&format!("server{id}"), &files.ca);
        let own = |flag: &String| {
            flag.replace("/peer.", peer).replace("/server.", &format!("/server{id}."))
        };

        let mut command = cluster.command(id);
        command.args(files.flags().iter().map(own));
        cluster.spawn_as(id, command);
    };

    (1..=3).for_each(|id| spawn(&mut cluster, id, "/peer."));
    for id in 1..=3 {
        cluster.wait_until_ready(id);
    }

    // Node 3 gets a certificate of the wrong authority, so the leader is one of the others.
    cluster.kill(3);
    spawn(&mut cluster, 3, "/alice.");

    let addresses = [1, 2, 3].map(|id| cluster.client_address(id));
    let cli = |name| {
        let tls = [("cacert", "ca.crt"), ("cert", "alice.crt"), ("key", "alice.key")];
        let tls = tls.map(|(flag, file)| files.flag(flag, file));
        run(programs::cli(&addresses).args(tls).arg(name))
    };

    wait_for("the findings", || {
        let (code, out, _) = cli("doctor");
        let found = ["node 3: it has no leader", "node 1: it cannot connect to node 3\n"];
        (code == Some(3) && found.iter().all(|it| out.contains(it))).then_some(())
    });

    // The leader's client port gets a certificate of the wrong authority.
    let client = Client::with_config(&addresses, files.config("alice")).unwrap();
    let leader = wait_for("a leader", || client.status(&addresses[0]).ok()?.reply.node.leader);
    let leader = usize::try_from(leader).unwrap();
    for end in ["crt", "key"] {
        files.pki.write(&format!("server{leader}.{end}"), files.pki.read(&format!("peer.{end}")));
    }
    wait_for("a status without the leader", || {
        let (code, out, _) = cli("status");
        (code == Some(0) && out.contains("2 of 3 nodes up; node ")).then_some(())
    });
}

#[test]
fn a_standby_is_not_more_open_than_its_source_without_a_flag() {
    let files = Files::new();
    let source = files.start(1, &[]);
    let server = [files.flag("cert-file", "server.crt"), files.flag("key-file", "server.key")];
    let trust = [files.flag("cacert", "ca.crt")];

    for (lack, server, client) in [("TLS", &[][..], &[][..]), ("a client cert", &server, &trust)] {
        let flags: Vec<_> = server.iter().map(String::as_str).collect();
        let mut standby = Cluster::unstarted(1).with_flags(&flags);
        standby.start_all();

        let mut command = programs::cli(&standby.endpoints());
        command.args(client).args(["migrate", "mirror", "--from-etcd", &source.client_address(1)]);
        let tls = [("etcd-cacert", "ca.crt"), ("etcd-cert", "bob.crt"), ("etcd-key", "bob.key")];
        command.args(tls.map(|(flag, file)| files.flag(flag, file)));

        let mut mirror = Process::spawn(&mut command);
        mirror.wait_for_log(&format!("etcd requires {lack}"));
        assert_eq!(mirror.wait_for_exit().code(), Some(2));
        Process::spawn(command.arg("--allow-more-open")).wait_for_log("both stores are equal");
    }
}

fn start_node(flags: &[String]) -> Cluster {
    let flags: Vec<_> = flags.iter().map(String::as_str).collect();
    let mut cluster = Cluster::unstarted(1).with_flags(&flags);
    cluster.start_all();
    cluster
}

#[test]
fn no_listener_of_a_new_standby_is_more_open_than_its_source() {
    let files = Files::new();
    let source = files.start(1, &[]);
    let without_peer_tls = files.flags_without(&["--peer-"]);
    let with = |flags: &[String], flag: &str| [flags, &[flag.into()]].concat();
    let extra = free_address();

    for (flags, finding) in [
        (without_peer_tls.clone(), "TLS, but the Raft port".into()),
        (with(&without_peer_tls, "--peer-auto-tls"), "certificate, but the Raft port".into()),
        (
            with(&files.flags(), &format!("--client-bind=http://{extra}")),
            format!("TLS, but the listener {extra}"),
        ),
    ] {
        let standby = start_node(&flags);
        let mut mirror = Process::spawn(&mut files.mirror(&source, &standby));
        assert_eq!(mirror.wait_for_exit().code(), Some(2));
        assert!(mirror.log().contains(&finding), "{}", mirror.log());

        let mut bob = Client::with_config(standby.endpoints(), files.config("bob")).unwrap();
        assert_eq!(bob.standby().unwrap().reply.standby, None);
    }
}

#[test]
fn a_mirror_through_plaintext_on_loopback_excuses_such_a_listener_but_no_raft_port() {
    let files = Files::new();
    let local = free_address();
    let _source = files.start(1, &[&format!("--client-bind=http://{local}")]);
    let mirror = |standby: &Cluster| {
        let mut command = programs::cli(&standby.endpoints());
        let tls = [("cacert", "ca.crt"), ("cert", "bob.crt"), ("key", "bob.key")];
        command.args(tls.map(|(flag, file)| files.flag(flag, file)));
        Process::spawn(command.args(["migrate", "mirror", "--from-etcd", &local]))
    };

    let standby = start_node(&files.flags_without(&["--peer-"]));
    mirror(&standby).wait_for_log("TLS, but the Raft port");

    let standby = files.start(1, &[&format!("--client-bind=http://{}", free_address())]);
    mirror(&standby).wait_for_log("both stores are equal");
}

#[test]
fn a_raft_port_may_be_as_open_as_the_peer_port_of_the_source() {
    let files = Files::new();
    let [source, standby] = [(); 2].map(|()| start_node(&files.flags_without(&["--peer-"])));
    Process::spawn(&mut files.mirror(&source, &standby)).wait_for_log("both stores are equal");
}

#[test]
fn an_open_listener_of_a_running_standby_is_reported_and_stops_the_mirror() {
    let files = Files::new();
    let source = files.start(1, &[]);
    let mut standby = files.start(1, &[]);
    let mut command = files.mirror(&source, &standby);
    let mut mirror = Process::spawn(command.arg("--compare-every=100ms"));
    mirror.wait_for_log("both stores are equal");

    let mut bob = Client::with_config(standby.endpoints(), files.config("bob")).unwrap();
    let access = etcd_migrate::Access {
        ca_file: Some(files.pki.path("ca.crt")),
        cert_file: Some(files.pki.path("bob.crt")),
        key_file: Some(files.pki.path("bob.key")),
        login: None,
    };
    let mut etcd = etcd_migrate::Etcd::new(&source.endpoints(), &access).unwrap();
    let mut exposures = || etcd_migrate::exposure::find(&mut etcd, &mut bob).unwrap();
    assert_eq!(exposures(), Vec::<String>::new());

    let extra = free_address();
    standby.stop(1);
    standby.restart_with(1, &[&format!("--client-bind=http://{extra}")]);
    assert_eq!(mirror.wait_for_exit().code(), Some(2));
    assert!(mirror.log().contains(&format!("TLS, but the listener {extra}")), "{}", mirror.log());
    assert!(matches!(&exposures()[..], [sentence] if sentence.contains(&extra)));
    assert!(get(&extra, "/metrics").1.contains("kv_standby_more_open 1"));

    let mut doctor = programs::cli(&standby.endpoints());
    let tls = [("cacert", "ca.crt"), ("cert", "bob.crt"), ("key", "bob.key")];
    let (_, out, _) =
        run(doctor.args(tls.map(|(flag, file)| files.flag(flag, file))).arg("doctor"));
    assert!(out.contains("admits callers that the standby's source rejects"), "{out}");

    let [at_source, at_standby] =
        [&source, &standby].map(|it| Kv::with_config(it.endpoints(), files.config("bob")).unwrap());
    at_source.put("later", "1").unwrap();
    assert_eq!(run(&mut command).0, Some(2));
    assert_eq!(at_standby.get("later").unwrap(), None);

    let mut mirror = Process::spawn(command.arg("--allow-more-open"));
    mirror.wait_for_log("both stores are equal");
    wait_until("the waiver", || get(&extra, "/metrics").1.contains("kv_standby_more_open 0"));
    let dry_run = |standby: &_| run(files.migrate("switch", &source, standby).arg("--dry-run"));
    assert_eq!(dry_run(&standby).0, Some(0));

    // A restart forgets the waiver.
    mirror.kill();
    standby.stop(1);
    standby.restart_with(1, &[&format!("--client-bind=http://{extra}")]);
    let (code, _, said) = dry_run(&standby);
    assert!(code == Some(2) && said.contains("add --skip-check exposure"), "{said}");
}

#[test]
fn a_mirror_does_not_lock_itself_out_of_a_standby_without_certificate_logins() {
    let files = Files::new();
    let source = files.start(1, &[]);
    let mut bob = Client::with_config(source.endpoints(), files.config("bob")).unwrap();
    bob.add_user("bob", None).unwrap();
    grant_root(&mut bob, "bob");
    enable_authentication(&mut bob);

    let standby = start_node(&files.flags_without(&["--client-cert-auth"]));
    let (code, _, said) = run(&mut files.mirror(&source, &standby));
    assert!(code == Some(2) && said.contains("with --client-cert-auth"), "{said}");
    let mut bob = Client::with_config(standby.endpoints(), files.config("bob")).unwrap();
    assert!(!bob.auth_status().unwrap().is_enabled);

    let standby = files.start(1, &[]);
    Process::spawn(&mut files.mirror(&source, &standby)).wait_for_log("both stores are equal");
}

#[test]
fn a_mirror_stops_when_its_source_requires_a_login_in_addition_to_a_certificate() {
    let files = Files::new();
    let source = files.start(1, &[]);
    let mut standby = Cluster::start(1);
    kv_testkit::users::enable_auth(&standby);
    standby.stop(1);
    let flags = files.flags_without(&["--trusted-ca", "--client-c"]);
    let mut standby = standby.with_flags(&flags.iter().map(String::as_str).collect::<Vec<_>>());
    standby.restart(1);

    let mut command = programs::cli(&standby.endpoints());
    command.args([&files.flag("cacert", "ca.crt"), "--user=root"]);
    command.env("KV_PASSWORD", kv_testkit::users::PASSWORD);
    command.args(["migrate", "mirror", "--from-etcd", &source.client_address(1)]);
    let tls = [("etcd-cacert", "ca.crt"), ("etcd-cert", "bob.crt"), ("etcd-key", "bob.key")];
    let mut mirror = Process::spawn(command.args(tls.map(|(flag, file)| files.flag(flag, file))));
    mirror.wait_for_log("both stores are equal");

    let mut bob = Client::with_config(source.endpoints(), files.config("bob")).unwrap();
    bob.add_user("bob", None).unwrap();
    grant_root(&mut bob, "bob");
    enable_authentication(&mut bob);

    mirror.wait_for_log("etcd requires a client certificate");
    assert_eq!(mirror.wait_for_exit().code(), Some(2));
}

#[test]
fn an_import_reads_an_etcd_that_demands_a_certificate() {
    let files = Files::new();
    let old = files.start(1, &[]);
    let new = Cluster::start(1);
    Kv::with_config([old.client_address(1)], files.config("alice")).unwrap().put("k", "v").unwrap();

    let import = |flags: &[(&str, &str)]| {
        let mut command = programs::cli(&[new.client_address(1)]);
        command.args(["import", "--now", "--from-etcd", &old.client_address(1)]);
        run(command.args(flags.iter().map(|(flag, file)| files.flag(flag, file))))
    };

    let flags = [("etcd-cacert", "ca.crt"), ("etcd-cert", "bob.crt"), ("etcd-key", "bob.key")];
    for (count, cause) in [(0, "add --etcd-cacert"), (1, "certificate")] {
        let (code, _, said) = import(&flags[..count]);
        assert!(code == Some(4) && said.contains(cause), "{said}");
    }

    let (code, _, said) = import(&flags);
    assert_eq!(code, Some(0), "{said}");
    assert_eq!(&*new.kv().get("k").unwrap().unwrap().value, b"v");
}

#[test]
fn a_switch_checks_that_the_standby_covers_the_names_that_clients_dial() {
    let files = Files::new();
    let named = Files::new();
    named.pki.issue_with("server", Some(&files.ca), |params| {
        params.subject_alt_names.push(rcgen::SanType::DnsName("localhost".try_into().unwrap()));
    });
    for file in ["ca.crt", "crl", "alice.crt", "alice.key"] {
        named.pki.write(file, files.pki.read(file));
    }
    let source = named.start(1, &[]);
    let standby = files.start(1, &[]);

    let migrate = |words: &[&str]| {
        let mut command = programs::cli(&standby.endpoints());
        let tls = [("cacert", "ca.crt"), ("cert", "bob.crt"), ("key", "bob.key")];
        command.args(tls.map(|(flag, file)| files.flag(flag, file))).arg("migrate").args(words);
        command.args(tls.map(|(flag, file)| files.flag(&format!("etcd-{flag}"), file)));
        command
    };
    let url = source.client_address(1).replace("127.0.0.1", "https://localhost");
    let _mirror = Process::spawn(&mut migrate(&["mirror", "--from-etcd", &url]));

    wait_until("the finding", || {
        let (code, _, said) = run(&mut migrate(&["switch", "--dry-run"]));
        assert_ne!(code, Some(0));
        said.contains(&format!("a client that dials {url} could not use"))
    });

    let kill = format!("--stop-source=kill -9 {}", source.pid(1));
    let (code, _, said) = run(&mut migrate(&["switch", "--skip-check=certificates", &kill]));
    assert_eq!(code, Some(0), "{said}");
}
