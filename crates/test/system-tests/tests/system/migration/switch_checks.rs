//! What the checks of `kv-cli migrate` find before a switch. A cluster stands in for etcd.

use std::ffi::OsStr;
use std::net::TcpStream;
use std::process::Command;
use std::sync::{Arc, OnceLock};

use etcd_messages::{
    HashKVRequest, HashKVResponse, PutRequest, RequestOp, RequestOpRequest, TxnRequest, TxnResponse,
};
use kv_client::tls::{ClientTls, KeyFiles, Options};
use kv_client::{Client, Compact, Config};
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::standby::{Notes, Phase};
use kv_proto::{Revision, Setting};
use kv_testkit::faults::Relay;
use kv_testkit::http::get;
use kv_testkit::users::PASSWORD;
use kv_testkit::workload::{incompressible, key};
use kv_testkit::{Cluster, Process, TIMEOUT, grpc, programs, run, wait_for_ok};
use rcgen::SanType;
use serde_json::Value;

use super::site::{Site, fails, state, succeeds};
use crate::pki::{Authority, Pki};

/// Returns the warnings of one check, from a dry run that must succeed.
#[track_caller]
fn warnings(mut dry_run: Command, check: &str) -> String {
    dry_run.args(["--dry-run", "-o", "json"]);
    let report: Value = succeeds(dry_run).parse().unwrap();

    let concerns = report["concerns"].as_array().unwrap().iter();
    let texts = concerns.filter(|it| it["check"] == check).map(|it| it["text"].as_str().unwrap());
    texts.collect::<Vec<_>>().join("\n")
}

impl Site {
    #[track_caller]
    fn warnings(&self, check: &str) -> String {
        warnings(self.migrate(&["switch"]), check)
    }

    fn check_source(&self, address: &str) -> String {
        succeeds(self.migrate(&["check", "--from-etcd", address]))
    }
}

#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "no {part:?} in: {text}");
}

#[test]
fn the_limits_of_the_source_are_measured_without_a_write() {
    let site = Site::new(1);
    assert_eq!(site.warnings("limits"), "");

    site.source.set(Setting::MaxTxnOps, 1000);
    site.source.set(Setting::MaxRequestBytes, 3_000_000);
    let revision = wait_for_ok("a large value", || site.source.kv().put("k", vec![0; 2 << 20]));
    site.source.kv().delete("k").unwrap();
    site.source.kv().put("last", "").unwrap();
    site.wait_for_key("last");

    let survey = site.check_source(&site.source.client_address(1));
    assert_has(&survey, "config set max-txn-ops 1000");
    assert_has(&survey, "config set max-request-bytes 3MiB");

    // The large value is a certain failure, but nothing has needed more operations so far.
    let status = succeeds(site.migrate(&["status"]));
    assert_has(&status, "Warning:     an application has written 2097153 bytes");
    fails(site.migrate(&["switch", "--dry-run"]), "add --skip-check limits");
    site.standby.set(Setting::MaxRequestBytes, 3 << 20);
    assert_has(&site.warnings("limits"), "config set max-txn-ops 1000");

    site.standby.set(Setting::MaxTxnOps, 1000);
    assert_eq!(site.warnings("limits"), "");
    site.standby.set(Setting::Quota, 32 << 20);
    assert_has(&site.warnings("limits"), "config set quota");

    assert_eq!(site.source.kv().put("next", "").unwrap().get(), revision.get() + 3);
}

/// Clients reach the third member through a relay, which falsifies some bytes once those are set.
fn source_with_a_liar() -> (Cluster, Relay, Arc<OnceLock<Vec<u8>>>) {
    let mut source = Cluster::unstarted(3);
    let truth = Arc::<OnceLock<Vec<u8>>>::default();
    let known = Arc::clone(&truth);
    let relay = Relay::rewriting(source.client_address(3), move |bytes| {
        let Some(truth) = known.get() else { return };
        if let Some(start) = bytes.windows(truth.len()).position(|window| window == truth) {
            bytes[start + 1] ^= 1;
        }
    });

    let mut flags = source.member_flags(3);
    flags.extend(["--bind".into(), source.raft_address(3)]);
    flags.extend(["--client-advertise".into(), relay.address()]);
    source.set_member_flags(3, &flags.iter().map(String::as_str).collect::<Vec<_>>());
    source.start_all();
    (source, relay, truth)
}

#[test]
fn members_with_different_hashes_stop_the_switch_before_the_freeze() {
    let (source, _relay, true_hash) = source_with_a_liar();
    let site = Site::of(source, Cluster::start(1));
    assert_eq!(site.warnings("hashes"), "");

    let mut client = grpc::Client::connect(&site.source.client_address(1)).unwrap();
    let method = "/etcdserverpb.Maintenance/HashKV";
    let HashKVResponse { hash, .. } = client.call(method, &HashKVRequest::default()).unwrap();
    let field = grpc::encode(&HashKVResponse { hash, ..HashKVResponse::default() });
    true_hash.set(field[5..].to_vec()).unwrap();

    let stop = site.kill_command([1, 2, 3]);
    fails(site.migrate(&["switch", "--stop-source", &stop]), "the members of etcd disagree");
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));
    assert_has(&site.check_source(&site.source.client_address(1)), "Not ready:     the members");

    succeeds(site.migrate(&["switch", "--dry-run", "--skip-check=hashes"]));
    let third = &state(&site.standby.kv()).source.members[2].name;
    succeeds(site.migrate(&["switch", "--dry-run", "--assume-down", third]));
}

#[test]
fn the_members_of_a_large_source_are_compared_key_by_key_because_a_hash_stalls_their_writes() {
    let (source, _relay, true_value) = source_with_a_liar();
    let mut client = source.client();
    // The history makes the database large, and leaves little to copy.
    for number in 0..65 {
        client.put(&key(number % 2), &incompressible(number, 1 << 20)).unwrap();
    }
    client.put(&key(0), b"").unwrap();
    client.put(&key(1), b"").unwrap();
    client.put(b"owner", b"the true value").unwrap();

    let site = Site::of(source, Cluster::start(1));
    assert_eq!(site.warnings("hashes"), "");
    let survey = site.check_source(&site.source.client_address(1));
    assert_has(&survey, "'kv-cli migrate switch --dry-run' compares them");

    true_value.set(b"the true value".into()).unwrap();
    let stop = site.kill_command([1, 2, 3]);
    fails(site.migrate(&["switch", "--stop-source", &stop]), "in 1 keys, such as \"owner\"");
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));

    for node in [1, 2, 3] {
        let metrics = get(&site.source.client_address(node), "/metrics").1;
        let mut calls = metrics.lines().filter(|line| line.contains("\"HashKV\""));
        assert!(calls.all(|line| line.ends_with(" 0")), "{metrics}");
    }
}

#[test]
fn keys_of_api_v2_stop_a_switch_and_an_import() {
    let mut site = Site::new(1);
    assert_eq!(site.warnings("api-v2"), "");

    let keys = "HTTP/1.0 200 OK\r\n\r\n{\"node\":{\"dir\":true,\"nodes\":[{\"key\":\"/a\"}]}}";
    let relay = Relay::intercepting(site.source.client_address(1), "GET /v2/keys ", keys);
    assert_has(&site.check_source(&relay.address()), "keys of its API v2");

    site.mirror_from(&relay.address());
    let stop = site.kill_command([1]);
    fails(site.migrate(&["switch", "--stop-source", &stop]), "add --skip-check api-v2");
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));
    succeeds(site.migrate(&["switch", "--dry-run", "--skip-check=api-v2"]));

    let new = Cluster::start(1);
    let import = |flags: &[&str]| {
        let mut command = programs::cli(&new.endpoints());
        command.args(["import", "--now", "--from-etcd", &relay.address()]).args(flags);
        command
    };
    fails(import(&[]), "add --skip-check api-v2");
    assert_eq!(new.kv().count("").unwrap(), 0);
    succeeds(import(&["--skip-check=api-v2,clients"]));
}

#[test]
fn a_history_that_differs_from_the_sources_is_a_warning() {
    let site = Site::new(1);
    assert_eq!(site.warnings("retention"), "");
    site.standby.set(Setting::KeepTime, 3_600_000);
    assert_eq!(site.warnings("retention"), "", "etcd may have the same retention");
    site.standby.set(Setting::KeepTime, 0);
    assert_eq!(site.warnings("retention"), "");

    for key in ["a", "b", "c"] {
        site.source.kv().put(key, "").unwrap();
    }
    site.wait_for_key("c");
    site.source.client().compact(Compact::Revision(Revision::new(3))).unwrap();
    assert_eq!(site.warnings("retention"), "");

    site.standby.set(Setting::KeepSize, u64::MAX);
    assert_has(&site.warnings("retention"), "will keep its whole history");
    site.source.kv().put("compact_rev_key", "3").unwrap();
    assert_eq!(site.warnings("retention"), "");

    for _ in 0..10 {
        site.source.kv().put("more", "").unwrap();
    }
    site.standby.set(Setting::KeepTime, 1000);
    wait_for_ok("a compaction of the standby", || {
        let text = site.warnings("retention");
        if text.contains("begins at revision 3, and the standby's at") { Ok(()) } else { Err(text) }
    });
}

#[test]
fn more_connections_than_a_node_allows_are_a_warning() {
    let mut standby = Cluster::unstarted(1);
    let mut limited = Command::new("sh");
    limited.args(["-c", "ulimit -n 300; exec \"$0\" \"$@\""]);
    standby.restart_as(1, programs::wrap(limited, &standby.command(1)));

    let site = Site::of(Cluster::start(1), standby);
    assert_eq!(site.warnings("connections"), "");

    let address = site.source.client_address(1);
    let _clients: Vec<_> = (0..300).map(|_| TcpStream::connect(&address).unwrap()).collect();
    assert_has(&site.warnings("connections"), "connections on a node of the standby, which allows");
}

#[test]
fn a_minority_of_the_standby_that_is_down_is_a_warning() {
    let mut site = Site::of(Cluster::start(1), Cluster::start(3));
    site.standby.wait_until_equal();
    assert_eq!(site.warnings("health"), "");

    let follower = if site.standby.leader() == 3 { 2 } else { 3 };
    site.standby.kill(follower);
    let text = format!("the standby's node {follower}: unreachable");
    assert_has(&site.warnings("health"), &text);
    assert_has(&succeeds(site.migrate(&["status"])), &format!("Warning:     {text}"));
}

/// A source whose users log in by certificate, and a standby with certificates of the same CA.
struct SecureSite {
    pki: Pki,
    ca: Authority,
    source: Cluster,
    standby: Cluster,
}

impl SecureSite {
    fn new(standby_size: usize) -> Self {
        let pki = Pki::new();
        let ca = pki.authority("ca", None);
        pki.issue(ROOT, &ca);
        pki.issue("standby", &ca);
        pki.issue_with("source", Some(&ca), |params| {
            params.subject_alt_names.push(SanType::DnsName("etcd.example".try_into().unwrap()));
        });

        let [source, standby] = [("source", 1), ("standby", standby_size)].map(|(name, size)| {
            let files = [("cert-file", "crt"), ("key-file", "key")];
            let flags = files.map(|(flag, end)| file_flag(&pki, flag, &format!("{name}.{end}")));
            let trust = file_flag(&pki, "trusted-ca-file", "ca.crt");
            Cluster::unstarted(size).with_flags(&[&flags[0], &flags[1], &trust])
        });
        let mut site = Self { pki, ca, source, standby };
        site.source.restart_with(1, &["--client-cert-auth"]);
        site.standby.start_all();

        let mut root = Client::with_config(site.source.endpoints(), site.config()).unwrap();
        wait_for_ok("the user", || root.add_user(ROOT, Some(PASSWORD.into())));
        root.change_auth(AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() }).unwrap();
        root.change_auth(AuthCommand::Enable).unwrap();
        site
    }

    fn config(&self) -> Config {
        let mut options = Options::default();
        options.identity =
            Some(KeyFiles::new(self.pki.path("root.crt"), self.pki.path("root.key")));
        options.trusted_ca_file = Some(self.pki.path("ca.crt"));

        let mut config = Config::default().with_timeout(TIMEOUT);
        config.tls = Some(ClientTls::load(options).unwrap());
        config
    }

    /// Returns a command that has root's password and certificate for both sides.
    fn migrate(&self, action: &str) -> Command {
        let mut command = programs::cli(&self.standby.endpoints());
        command.envs([
            ("KV_USER", ROOT),
            ("KV_PASSWORD", PASSWORD),
            ("ETCDCTL_PASSWORD", PASSWORD),
        ]);
        let files = [("cacert", "ca.crt"), ("cert", "root.crt"), ("key", "root.key")];
        command.args(files.map(|(flag, file)| file_flag(&self.pki, flag, file)));

        command.args(["migrate", action]);
        if action != "status" {
            command.args(["--from-etcd", &self.source.client_address(1), "--etcd-user=root"]);
            command.args(files.map(|(flag, it)| file_flag(&self.pki, &format!("etcd-{flag}"), it)));
        }
        command
    }

    fn mirror(&self) -> Process {
        let mirror = Process::spawn(&mut self.migrate("mirror"));
        mirror.wait_for_log("both stores are equal");
        mirror
    }
}

fn file_flag(pki: &Pki, flag: &str, file: &str) -> String {
    format!("--{flag}={}", pki.path(file).display())
}

#[test]
fn a_standby_that_ignores_the_users_of_certificates_is_not_ready() {
    let mut site = SecureSite::new(1);
    let _mirror = site.mirror();

    let (code, _, err) = run(site.migrate("switch").arg("--dry-run"));
    assert_eq!(code, Some(2), "{err}");
    assert_has(&err, "etcd takes the certificate of \"root\" for a login, but the standby's node");
    assert_has(&err, "add --skip-check logins");

    site.standby.stop(1);
    site.standby.restart_with(1, &["--client-cert-auth"]);
    assert_eq!(warnings(site.migrate("switch"), "logins"), "");

    site.source.stop(1);
    site.source.restart(1);
    let mut dry_run = site.migrate("switch");
    dry_run.arg("--dry-run");
    fails(dry_run, "remove --client-cert-auth");
}

#[test]
fn a_node_with_a_wrong_certificate_does_not_pass_for_a_minority_that_is_down() {
    let mut site = SecureSite::new(3);
    let _mirror = site.mirror();
    let dry_run = |site: &SecureSite| {
        let mut command = site.migrate("switch");
        command.args(["--dry-run", "--skip-check=logins"]);
        command
    };
    site.standby.stop(3);
    succeeds(dry_run(&site));

    site.pki.issue("stranger", &site.pki.authority("other-ca", None));
    let cert = file_flag(&site.pki, "cert-file", "stranger.crt");
    let key = file_flag(&site.pki, "key-file", "stranger.key");
    let mut command = without(&site.standby.command(3), &["--cert-file", "--key-file"]);
    command.args([cert, key]);
    site.standby.restart_as(3, command);

    let address = site.standby.client_address(3);
    fails(dry_run(&site), &format!("could not use the standby's node at {address}"));
}

/// Returns the command of a server without these flags.
fn without(server: &Command, flags: &[&str]) -> Command {
    let is_kept = |word: &&OsStr| !flags.iter().any(|it| word.to_string_lossy().starts_with(it));
    let mut command = programs::command(server.get_program());
    command.args(server.get_args().filter(is_kept));
    command
}

#[test]
fn a_standby_that_demands_a_certificate_which_the_source_does_not_is_not_ready() {
    let mut site = SecureSite::new(1);
    site.source.stop(1);
    site.source.restart_as(1, without(&site.source.command(1), &["--trusted-ca-file"]));
    let _mirror = site.mirror();

    let mut dry_run = site.migrate("switch");
    dry_run.arg("--dry-run");
    fails(dry_run, "etcd admits a client without a certificate");
}

#[test]
fn a_key_that_no_standby_can_hold_stops_the_switch_even_after_its_deletion() {
    let site = Site::new(1);
    let mut notes = Notes::default();
    notes.oversized_key_bytes = 5000;
    site.standby.client().standby_node(&site.standby.client_address(1), notes).unwrap();

    assert_has(
        &succeeds(site.migrate(&["status"])),
        "Not ready:   an application has written a key",
    );
    fails(site.migrate(&["switch"]), "allows more than 4096");
    succeeds(site.migrate(&["switch", "--dry-run", "--skip-check=limits"]));
}

#[test]
fn nested_transactions_that_both_sides_accept_do_not_stop_the_switch() {
    let site = Site::new(1);
    let nested = |group: u8| {
        let put = |n: u8| PutRequest { key: vec![group, n].into(), ..PutRequest::default() };
        let success = (0..50).map(|n| operation(RequestOpRequest::RequestPut(put(n)))).collect();
        operation(RequestOpRequest::RequestTxn(TxnRequest { success, ..TxnRequest::default() }))
    };
    let request = TxnRequest { success: (1..=3).map(nested).collect(), ..TxnRequest::default() };

    let mut client = grpc::Client::connect(&site.source.client_address(1)).unwrap();
    client.call::<TxnResponse>("/etcdserverpb.KV/Txn", &request).unwrap();
    site.wait_for_key("\x01\x01");
    assert_eq!(site.warnings("limits"), "");
}

fn operation(request: RequestOpRequest) -> RequestOp {
    RequestOp { request: Some(request) }
}

#[test]
fn an_advertised_name_that_the_standby_lacks_is_a_failure_and_any_other_a_warning() {
    let mut site = SecureSite::new(1);
    site.standby.stop(1);
    site.standby.restart_with(1, &["--client-cert-auth"]);
    let _mirror = site.mirror();

    assert_has(&succeeds(site.migrate("check")), "TLS names:     127.0.0.1, etcd.example");
    assert_has(&warnings(site.migrate("switch"), "certificates"), "cover etcd.example, but");

    site.pki.issue_with("standby", Some(&site.ca), |params| {
        params.subject_alt_names.push(SanType::DnsName("*.example".try_into().unwrap()));
    });
    site.standby.stop(1);
    site.standby.restart_with(1, &["--client-cert-auth"]);
    assert_eq!(warnings(site.migrate("switch"), "certificates"), "");

    let port = site.source.client_address(1).rsplit_once(':').unwrap().1.to_owned();
    let advertised = format!("--client-advertise=localhost:{port}");
    site.source.stop(1);
    site.source.restart_with(1, &["--client-cert-auth", &advertised]);
    wait_for_ok("the new name", || {
        let status = succeeds(site.migrate("status"));
        if status.contains("with TLS at localhost, but") { Ok(()) } else { Err(status) }
    });

    let mut dry_run = site.migrate("switch");
    dry_run.arg("--dry-run");
    fails(dry_run, "a client that dials https://localhost");
}
