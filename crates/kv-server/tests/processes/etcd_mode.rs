//! Nodes that are started as etcd.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use kv_client::{Kv, Options};
use kv_gateway::etcd::messages::{
    AlarmAction, AlarmRequest, AlarmResponse, AlarmType, Member, MemberAddRequest,
    MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, StatusRequest, StatusResponse,
};
use kv_proto::admin::Alarm;
use kv_proto::{Compact, RpcError, Setting};
use tempfile::TempDir;

use crate::etcd::client::Client;
use crate::http::get;
use crate::node::{Cluster, free_ports, run, server, terminate, wait_for};

/// The places of three members: `a`, `b` and `c`.
pub(crate) struct Site {
    folder: TempDir,
    ports: Vec<u16>,
}

/// It is killed when it is dropped.
pub(crate) struct Running(pub(crate) Child, PathBuf);

impl Drop for Running {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.1).unwrap_or_default());
        }
    }
}

impl Running {
    /// Waits for a text in the log, and returns all of that.
    pub(crate) fn until(&self, text: &str) -> String {
        wait_for(text, || fs::read_to_string(&self.1).ok().filter(|said| said.contains(text)))
    }

    pub(crate) fn ready(self) -> Self {
        self.until("ready to serve client requests");
        self
    }
}

impl Site {
    pub(crate) fn new() -> Self {
        let folder = TempDir::new().unwrap();
        symlink(server().get_program(), folder.path().join("etcd")).unwrap();
        Self { folder, ports: free_ports(9) }
    }

    /// Creates a site for existing data, which names the peer ports of its members.
    pub(crate) fn with_peer_ports(ports: [u16; 3]) -> Self {
        let mut site = Self::new();
        for (member, port) in ports.into_iter().enumerate() {
            site.ports[member * 3] = port;
        }
        site
    }

    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// `kind` is 0 for peers, 1 for clients and 2 for probes.
    pub(crate) fn address(&self, name: char, kind: usize) -> String {
        format!("localhost:{}", self.ports[(name as usize - 'a' as usize) * 3 + kind])
    }

    pub(crate) fn data(&self, name: char) -> PathBuf {
        self.folder.path().join(format!("{name}.etcd"))
    }

    pub(crate) fn url(&self, name: char, kind: usize) -> String {
        format!("http://{}", self.address(name, kind))
    }

    pub(crate) fn start(&self, name: char, cluster: &str, more: &[&str]) -> Running {
        let mut command = Command::new(self.folder.path().join("etcd"));
        let cluster = cluster.chars().map(|it| format!("{it}={}", self.url(it, 0)));
        let cluster = cluster.collect::<Vec<_>>().join(",");
        command.current_dir(&self.folder).env("ETCD_NAME", name.to_string());
        command.args(["-listen-peer-urls", &self.url(name, 0), "--initial-cluster", &cluster]);
        command.arg(format!("--listen-client-urls={}", self.url(name, 1)));
        command
            .arg(format!("--advertise-client-urls={},http://{name}.example:1", self.url(name, 1)));
        command.args(["--listen-metrics-urls", &self.url(name, 2), "--snapshot-count=10000"]);
        command.args(["--heartbeat-interval=50", "--election-timeout=250"]).args(more);
        let log = self.folder.path().join(format!("{name}.log"));
        command.stdout(Stdio::null()).stderr(File::create(&log).unwrap());
        Running(command.spawn().unwrap(), log)
    }

    pub(crate) fn members(&self, at: char) -> Vec<Member> {
        let mut client = Client::connect(&self.address(at, 1)).unwrap();
        let list = MemberListRequest { linearizable: true };
        let list = wait_for("the members", || {
            client.call::<MemberListResponse>("/etcdserverpb.Cluster/MemberList", &list).ok()
        });
        list.members
    }

    pub(crate) fn kv(&self, at: char) -> Kv {
        Kv::with_config(
            [self.address(at, 1)],
            kv_client::Config::default().with_timeout(crate::node::TIMEOUT),
        )
        .unwrap()
    }
}

#[test]
fn a_copy_with_another_initial_cluster_never_calls_the_original() {
    let (original, copy, names) = (Site::new(), Site::new(), ['a', 'b', 'c']);
    let nodes = names.map(|name| original.start(name, "abc", &[])).map(Running::ready);
    original.kv('a').put("key", "").unwrap();
    drop(nodes);
    let ports = names.map(|name| {
        fs::rename(original.data(name), copy.data(name)).unwrap();
        std::net::TcpListener::bind(original.address(name, 0).replace("localhost", "127.0.0.1"))
    });
    for _ in 0..2 {
        let _nodes = names.map(|name| copy.start(name, "abc", &[])).map(Running::ready);
        assert!(names.iter().all(|name| copy.kv(*name).get("key").unwrap().is_some()));
    }
    for port in ports.map(Result::unwrap) {
        port.set_nonblocking(true).unwrap();
        assert_eq!(port.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }
}

#[test]
fn compaction_by_revision_leaves_a_burst_of_writes_readable() {
    let site = Site::new();
    let flags = ["--auto-compaction-mode=revision", "--auto-compaction-retention=2"];
    let _node = site.start('a', "a", &flags).ready();
    let mut client = kv_client::Client::new([site.address('a', 1)], Options::default()).unwrap();
    let mut first = kv_proto::Range::key("key");
    first.options.revision = Some(client.put(b"key", b"").unwrap().header.revision);
    // With --keep-revisions alone, the history is checked several times meanwhile.
    for _ in 0..30 {
        client.put(b"key", b"").unwrap();
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    assert_eq!(client.range(&first).unwrap().reply.kvs[0].version, 1);
}

#[test]
fn a_cluster_grows_as_kubeadm_grows_it_and_lists_its_members_as_given() {
    let site = Site::new();
    let first = site.start('b', "b", &["--max-txn-ops=200"]).ready();
    site.kv('b').put("k", "v").unwrap();
    assert_eq!(get(&site.address('b', 2), "/readyz").0, 200);
    let mut client = Client::connect(&site.address('b', 1)).unwrap();
    let peer_urls = vec![site.url('a', 0), "http://spare.example:1".into()];
    let add = MemberAddRequest { peer_urls: peer_urls.clone(), is_learner: true };
    let added: MemberAddResponse = client.call("/etcdserverpb.Cluster/MemberAdd", &add).unwrap();
    let added = added.member.unwrap();
    assert_eq!((&*added.name, &added.peer_urls), ("", &peer_urls));
    let existing = ["--initial-cluster-state=existing"];
    let second = site.start('a', "ab", &existing).ready();
    assert!(site.members('a')[1].is_learner);
    wait_for("the promotion", || {
        let promote = MemberPromoteRequest { id: added.id };
        client.call::<MemberPromoteResponse>("/etcdserverpb.Cluster/MemberPromote", &promote).ok()
    });
    drop((first, second));

    // The flags of the first start are outdated by now.
    let nodes = [site.start('b', "b", &[]), site.start('a', "ab", &existing)];
    let _nodes = nodes.map(Running::ready);
    let members = site.members('a');
    assert_eq!(members.len(), 2);
    for (member, name) in members.into_iter().zip(['b', 'a']) {
        assert_eq!((member.name, member.is_learner), (name.to_string(), false));
        let founded = vec![site.url('b', 0)];
        assert_eq!(&member.peer_urls, if name == 'a' { &peer_urls } else { &founded });
        assert_eq!(member.client_urls, [site.url(name, 1), format!("http://{name}.example:1")]);
    }
    assert_eq!(&*site.kv('a').get("k").unwrap().unwrap().value, b"v");
    let [set, _] = site.kv('a').with(kv_client::Client::settings).unwrap().reply;
    assert_eq!(set.get(Setting::MaxTxnOps), Some(200));
}

#[test]
fn members_may_list_each_other_in_any_order_and_one_can_force_a_new_cluster() {
    let site = Site::new();
    let nodes =
        [('a', "abc"), ('b', "cba"), ('c', "bca")].map(|(name, all)| site.start(name, all, &[]));
    let [a, b, c] = nodes.map(Running::ready);
    site.kv('a').put("k", "v").unwrap();
    drop(b);
    fs::remove_dir_all(site.data('b')).unwrap();
    let b = site.start('b', "abc", &[]).ready();
    let names = |at| site.members(at).into_iter().map(|it| it.name).collect::<Vec<_>>();
    assert_eq!(names('b'), ["a", "b", "c"]);
    drop((a, b, c));
    let recoveries = || {
        let files = fs::read_dir(site.data('b')).unwrap().map(Result::unwrap);
        files.filter(|it| it.file_name().to_string_lossy().starts_with("before-recovery")).count()
    };
    let force = "--force-new-cluster";
    assert!(!site.start('b', "abc", &[force, "--tls-min-version=9"]).0.wait().unwrap().success());
    assert_eq!(recoveries(), 0);
    for flags in [&[force][..], &[force], &[]] {
        let _b = site.start('b', "abc", flags).ready();
        assert_eq!((names('b'), recoveries()), (vec!["b".to_owned()], 1));
        assert_eq!(&*site.kv('b').get("k").unwrap().unwrap().value, b"v");
    }
}

#[test]
fn a_forced_cluster_has_no_member_that_was_added_and_never_started() {
    let site = Site::new();
    let mut node = site.start('a', "a", &[]).ready();
    let add = MemberAddRequest { peer_urls: vec![site.url('b', 0)], is_learner: false };
    let mut client = Client::connect(&site.address('a', 1)).unwrap();
    client.call::<MemberAddResponse>("/etcdserverpb.Cluster/MemberAdd", &add).unwrap();
    assert_eq!(site.members('a').len(), 2);
    assert!(terminate(&mut node.0, "-TERM").success());
    let _node = site.start('a', "a", &["--force-new-cluster"]).ready();
    assert_eq!(site.members('a').len(), 1);
}

/// The list of an installer has the members in another order than their ids, or only this one.
#[test]
fn an_emptied_member_that_was_added_later_rejoins_although_its_flags_call_it_a_founder() {
    let site = Site::new();
    let start_others = || ['b', 'c'].map(|name| site.start(name, "bc", &[])).map(Running::ready);
    let others = start_others();
    site.kv('b').put("k", "v").unwrap();
    let mut added = site.start('a', "abc", &["--initial-cluster-state=existing"]).ready();
    wait_for("its vote", || site.members('b').iter().all(|it| !it.is_learner).then_some(()));
    let empty = |node: Running| {
        drop(node);
        fs::remove_dir_all(site.folder.path().join("a.etcd")).unwrap();
    };
    let assert_back = || {
        let members: Vec<_> = site.members('a').into_iter().map(|it| (it.id, it.name)).collect();
        assert_eq!(members, [(1, "b".into()), (2, "c".into()), (3, "a".into())]);
        assert_eq!(&*site.kv('a').get("k").unwrap().unwrap().value, b"v");
    };
    empty(added);
    added = site.start('a', "abc", &[]).ready();
    assert_back();
    empty(added);
    // A slower heartbeat makes it listen longer for the others, on a machine that is busy.
    added = site.start('a', "a", &["--heartbeat-interval=250", "--election-timeout=1250"]).ready();
    assert_back();

    // Now nobody can tell it at its start.
    drop(others);
    empty(added);
    let added = site.start('a', "abc", &[]);
    wait_for("its start", || Client::connect(&site.address('a', 1)).ok());
    let _nodes = (start_others(), added.ready());
    assert_back();
}

#[test]
fn the_version_and_the_native_options_are_printed_without_a_start() {
    let etcd = |flags: &[&str]| run(server().arg("etcd").args(flags));
    assert!(etcd(&["--version"]).1.starts_with("etcd Version: 3.7."));
    let (code, printed, _) = etcd(&["--print-config", "-auto-compaction-retention", "8"]);
    assert!(code == Some(0) && printed.contains("keep-time = \"8h\""), "{printed}");
    let (code, _, said) = etcd(&["--wal-dir=/elsewhere"]);
    assert!(code == Some(2) && said.contains("--wal-dir"), "{said}");
}

/// Overwrites a key until the quota rejects that.
fn fill(kv: &Kv) {
    let error = (0..1000).find_map(|_| kv.put("k", [0; 4096]).err()).expect("a rejection");
    assert_eq!(error.rpc_error(), Some(RpcError::Alarm(Alarm::NoSpace)));
}

#[test]
fn the_alarm_of_the_quota_stays_until_it_is_disarmed() {
    let site = Site::new();
    let start = || ['a', 'b'].map(|it| site.start(it, "ab", &["--quota-backend-bytes=100000"]));
    let nodes = start().map(Running::ready);
    fill(&site.kv('a'));
    drop(nodes);
    let _nodes = start().map(Running::ready);
    let mut client = Client::connect(&site.address('b', 1)).unwrap();
    let mut status = || -> StatusResponse {
        site.members('b');
        client.call("/etcdserverpb.Maintenance/Status", &StatusRequest::default()).unwrap()
    };
    let full = status();
    assert!(full.db_size_in_use > full.db_size_quota && full.db_size_quota == 100_000, "{full:?}");
    site.kv('a').compact(Compact::Keep(0)).unwrap();
    let compacted = status();
    assert!(compacted.db_size_in_use < 5000 && compacted.errors[0].contains("NOSPACE"));
    let metrics = get(&site.address('b', 2), "/metrics").1;
    assert!(metrics.contains(&format!("_in_use_in_bytes {}\n", compacted.db_size_in_use)));
    assert!(metrics.contains("etcd_server_quota_backend_bytes 100000\n"), "{metrics}");
    assert!(get(&site.address('b', 2), "/health").1.contains("ALARM NOSPACE"));
    site.kv('b').delete("k").unwrap();
    status();
    let metrics = get(&site.address('b', 2), "/metrics").1;
    assert!(metrics.contains("etcd_mvcc_delete_total 1\n"), "{metrics}");
    assert_eq!(get(&site.address('b', 2), "/readyz").0, 200, "a restart would not help");
    assert!(site.kv('a').put("k", "v").is_err());
    let mut call = |request: AlarmRequest| -> AlarmResponse {
        client.call("/etcdserverpb.Maintenance/Alarm", &request).unwrap()
    };
    for raised in call(AlarmRequest::default()).alarms {
        let (action, alarm) = (AlarmAction::Deactivate as i32, AlarmType::Nospace as i32);
        call(AlarmRequest { action, member_id: raised.member_id, alarm });
    }
    site.kv('a').put("k", "v").unwrap();
}

#[test]
fn with_native_flags_the_alarm_of_the_quota_clears_itself() {
    let cluster = Cluster::start_with(1, &["--quota", "100KiB"]);
    let kv = cluster.kv();
    fill(&kv);
    kv.compact(Compact::Keep(0)).unwrap();
    wait_for("the end of the alarm", || kv.put("k", "v").ok());
}

#[test]
fn clients_reach_a_node_by_unix_socket_and_without_tls_where_a_url_allows_it() {
    let site = Site::new();
    let (open, secure) = (site.url('a', 1), site.address('b', 1));
    let urls = format!("{open},https://{secure},unix://open.sock,unixs:secure.sock");
    let flags = ["--auto-tls", "--listen-client-urls", &urls, "--advertise-client-urls", &urls];
    let socket = |name| site.folder.path().join(name);
    let ask = |name| {
        let (mut stream, mut response) =
            (UnixStream::connect(socket(name)).unwrap(), String::new());
        stream.write_all(b"GET /health HTTP/1.0\r\n\r\n").unwrap();
        stream.read_to_string(&mut response).unwrap();
        response
    };
    // A killed node leaves its sockets behind.
    drop(site.start('a', "a", &flags).ready());
    let mut node = site.start('a', "a", &flags).ready();
    assert!(ask("open.sock").contains(r#""health":"true""#));
    assert!(ask("secure.sock").contains("requires TLS"));
    assert!(get(&secure, "/health").1.contains("requires TLS"));
    assert_eq!(site.members('a')[0].client_urls.join(","), urls);
    // Installers take these for the sign that the member has started before.
    assert!(["member/snap/db", "member/wal"].iter().all(|it| site.data('a').join(it).exists()));
    assert!(terminate(&mut node.0, "-TERM").success());
    assert!(!socket("open.sock").exists());
}
