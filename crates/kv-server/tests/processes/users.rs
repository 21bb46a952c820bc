//! Users and roles on real nodes, through the native protocol, gRPC and `kv-cli`.

use std::io::Write;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::{Client, Config, Connection, Credentials, Deadline, Kv};
use kv_gateway::etcd::messages::{
    AuthenticateRequest, AuthenticateResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LockRequest, PutRequest, StatusRequest, WatchCreateRequest, WatchRequest,
    WatchRequestRequestUnion, WatchResponse,
};
use kv_proto::auth::{AuthCall, AuthCommand, AuthError, Permission, ROOT, Right};
use kv_proto::{
    AdminCall, BackupRequest, ClusterCommand, Command, Compact, Consistency, Forward, LeaseCommand,
    LeaseId, MemberCommand, Principal, Put, Range, Rpc, RpcError, Setting, SettingsChange, Watch,
    WriteId,
};
use prost::Message;

use crate::cli::{command, kv_cli};
use crate::etcd::client::{Client as EtcdClient, Failure};
use crate::node::{Cluster, TIMEOUT, run, server, wait_for};

pub(crate) const PASSWORD: &str = "correct horse";

pub(crate) fn config(user: &str) -> Config {
    let mut config = Config::default();
    (config.timeout, config.credentials) = (TIMEOUT, Some(Credentials::password(user, PASSWORD)));
    config
}

pub(crate) fn endpoints(cluster: &Cluster, size: usize) -> Vec<String> {
    (1..=size).map(|id| cluster.client_address(id)).collect()
}

fn grant(root: &mut Client, right: Right, prefix: &str) {
    let permission = Permission::prefix(right, prefix.as_bytes());
    let command = AuthCommand::GrantPermission { role: "ann".into(), permission };
    despite_elections(|| root.change_auth(command.clone()));
}

/// Makes a change that the client does not retry by itself if the leader changes meanwhile.
fn despite_elections<T>(mut change: impl FnMut() -> Result<T, kv_client::Error>) {
    let mut may_be_applied = false;
    wait_for("a change of users", || match change() {
        Ok(_) => Some(()),
        Err(error) if error.outcome() == kv_proto::Outcome::Unknown => {
            may_be_applied = true;
            None
        }
        Err(error) if may_be_applied && error.to_string().contains("exists") => Some(()),
        Err(error) => panic!("{error}"),
    });
}

/// Starts a cluster with root, and with ann, who may use `ann/`. Authentication is not enabled yet.
fn with_users(size: usize) -> (Cluster, Client) {
    add_users(Cluster::start_with(size, &["--verbose"]), size)
}

pub(crate) fn add_users(cluster: Cluster, size: usize) -> (Cluster, Client) {
    cluster.wait_for_features();
    let mut root = Client::with_config(endpoints(&cluster, size), config(ROOT)).unwrap();
    for name in [ROOT, "ann"] {
        despite_elections(|| root.add_user(name, Some(PASSWORD.into())));
        despite_elections(|| root.change_auth(AuthCommand::AddRole { name: name.into() }));
        let command = || AuthCommand::GrantRole { user: name.into(), role: name.into() };
        despite_elections(|| root.change_auth(command()));
    }
    grant(&mut root, Right::ReadWrite, "ann/");
    (cluster, root)
}

pub(crate) fn secured(size: usize) -> (Cluster, Client) {
    let (cluster, mut root) = with_users(size);
    despite_elections(|| root.change_auth(AuthCommand::Enable));
    (cluster, root)
}

pub(crate) fn token(etcd: &mut EtcdClient, user: &str) -> String {
    let login = AuthenticateRequest { name: user.into(), password: PASSWORD.into() };
    wait_for("a login", || match etcd.call("/etcdserverpb.Auth/Authenticate", &login) {
        Ok(AuthenticateResponse { token, .. }) => Some(token),
        // Unavailable: on a busy machine, the checks of other passwords can take too long.
        Err(Failure { code: 14, .. }) => None,
        Err(failure) => panic!("{failure}"),
    })
}

/// Returns the status code of a call.
pub(crate) fn code(
    etcd: &mut EtcdClient,
    method: &str,
    token: Option<&str>,
    request: &impl Message,
) -> u16 {
    let headers = Vec::from_iter(token.map(|token| ("token", token)));
    let mut stream = etcd.open(method, &headers).unwrap();
    stream.send(request);
    stream.finish();
    stream.receive::<()>().err().map_or(0, |Failure { code, .. }| code)
}

fn encoded(command: &ClusterCommand) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    bytes
}

#[test]
fn no_native_request_gets_past_a_missing_right_or_costs_a_log_entry() {
    let (cluster, root) = secured(1);
    let (address, deadline) = (cluster.client_address(1), Deadline::after(2 * TIMEOUT));
    let [mut put, mut compact, mut as_node] = [Vec::new(), Vec::new(), Vec::new()];
    Command::Put(Put::new(b"other", b"")).encode(&mut put).unwrap();
    Command::Compact(Compact::Keep(0)).encode(&mut compact).unwrap();
    let disable = encoded(&ClusterCommand::Auth(AuthCommand::Disable));
    Principal::Node.enclose(&mut as_node);
    as_node.extend(&disable);
    let remove = encoded(&ClusterCommand::Members(MemberCommand::Remove { id: 1 }));
    let settings = encoded(&ClusterCommand::Settings(SettingsChange::default()));
    let inner = Rpc::Write(&put).to_body().unwrap();
    let mut stale = Range::key("other");
    stale.options.consistency = Consistency::Stale;
    let auth = |call| Rpc::Auth(Box::new(call));
    let calls = [&put, &compact, &disable, &as_node, &remove, &settings].map(|it| Rpc::Write(it));
    let calls = calls.into_iter().chain([
        Rpc::WriteOnce(WriteId::new(1, 1, 1, 1000), &put),
        Rpc::Trace(&put),
        Rpc::Forward(Forward::new(&inner)),
        Rpc::Range(Range::key("other")),
        Rpc::Range(stale),
        Rpc::Query(Box::new(Range::prefix(b"ann").into())),
        Rpc::Watch(Watch::prefix(b"")),
        Rpc::Backup(BackupRequest { piece: 0, consistency: Consistency::Stale }),
        Rpc::Digests,
        Rpc::Log(Box::default()),
        Rpc::Admin(AdminCall::TransferLeadership { to: None }),
        Rpc::Admin(AdminCall::SyncTime { index: 1 }),
        auth(AuthCall::Users),
        auth(AuthCall::User(ROOT.into())),
        auth(AuthCall::Role(ROOT.into())),
        auth(AuthCall::Hash("burn".into())),
    ]);
    // A login fails until the leader has committed the key for tokens, and a connection does not
    // retry.
    let log_in = || Connection::open_with(&address, &config("ann"), &deadline).ok();
    let mut ann = wait_for("the login", log_in);
    let mut anonymous = Connection::open(&address, &deadline).unwrap();
    let before = root.status(&address).unwrap().reply.node.last_index;
    for call in calls {
        let denied = |error: RpcError| Some(error.into());
        assert_eq!(
            ann.call(call.clone(), &deadline).err(),
            denied(RpcError::NotPermitted),
            "{call:?}"
        );
        let result = anonymous.call(call.clone(), &deadline);
        assert_eq!(result.err(), denied(AuthError::NoCredentials.into()), "{call:?}");
    }
    assert_eq!(root.status(&address).unwrap().reply.node.last_index, before);
    let node = Principal::Node.to_bytes();
    assert!(ann.call(Rpc::Forward(Forward::on_behalf_of(&node, &inner)), &deadline).is_err());
    assert!(anonymous.call(Rpc::Status, &deadline).is_err());
    let status = Client::with_config([&address], config("ann")).unwrap().status(&address).unwrap();
    assert_eq!(status.reply.node.state_digest, 0, "it could reveal values");
    assert!(!cluster.said(1).contains(PASSWORD));
}

#[test]
fn every_method_of_etcd_that_needs_root_denies_others() {
    let (cluster, _) = secured(1);
    let mut etcd = EtcdClient::connect(&cluster.client_address(1)).unwrap();
    let ann = token(&mut etcd, "ann");
    let open = ["Authenticate", "AuthStatus"];
    let for_users = ["Status", "MemberList", "Alarm"];
    // These reject an empty request for its form, or have tests of their own.
    let skipped = ["UserAdd", "RoleAdd", "RoleGrantPermission"];
    let mut count = 0;
    for line in include_str!("../../../kv-gateway/src/etcd/api.tsv").lines() {
        let ["rpc", package, service, method, ..] = line.split('\t').collect::<Vec<_>>()[..] else {
            continue;
        };
        let is_of_root =
            ["Auth", "Cluster", "Maintenance"].contains(&service) || method == "Compact";
        if !is_of_root || open.contains(&method) || skipped.contains(&method) {
            continue;
        }
        let path = format!("/{package}.{service}/{method}");
        let codes = [None, Some("forged"), Some(&*ann)]
            .map(|it| code(&mut etcd, &path, it, &StatusRequest {}));
        assert_eq!(codes, [3, 16, if for_users.contains(&method) { 0 } else { 7 }], "{path}");
        count += 1;
    }
    assert_eq!(count, 26);
}

#[test]
fn a_token_works_on_every_node_and_a_fresh_grant_is_never_denied() {
    let (cluster, mut root) = secured(3);
    let mut nodes = [1, 2, 3].map(|id| EtcdClient::connect(&cluster.client_address(id)).unwrap());
    let ann = token(&mut nodes[0], "ann");
    for round in 0..30 {
        let (key, node) = (format!("{round}/"), &mut nodes[round % 3]);
        let put = PutRequest { key: key.clone().into(), ..PutRequest::default() };
        assert_eq!(code(node, "/etcdserverpb.KV/Put", Some(&ann), &put), 7);
        grant(&mut root, Right::Write, &key);
        assert_eq!(code(node, "/etcdserverpb.KV/Put", Some(&ann), &put), 0);
    }
}

#[test]
fn watches_end_with_their_right_before_any_further_event() {
    let (cluster, mut root) = secured(3);
    let follower = cluster.client_address(wait_for("a follower", || {
        (1..=3).find(|id| {
            root.status(&cluster.client_address(*id))
                .is_ok_and(|it| it.reply.node.leader.is_some_and(|leader| leader != *id as u64))
        })
    }));
    let mut native =
        Kv::with_config([&follower], config("ann")).unwrap().watch(Watch::key("ann/k")).unwrap();
    let mut etcd = EtcdClient::connect(&follower).unwrap();
    let ann = token(&mut etcd, "ann");
    let mut stream = etcd.open("/etcdserverpb.Watch/Watch", &[("token", &ann)]).unwrap();
    let create = WatchCreateRequest { key: "ann/k".into(), ..WatchCreateRequest::default() };
    let create =
        WatchRequest { request_union: Some(WatchRequestRequestUnion::CreateRequest(create)) };
    stream.send(&create);
    let mut next = || stream.receive::<WatchResponse>().unwrap().unwrap();
    assert!(next().created);
    root.put(b"ann/k", b"allowed").unwrap();
    assert_eq!(
        (&*native.next().unwrap().unwrap().kv.value, next().events.len()),
        (&b"allowed"[..], 1)
    );
    grant(&mut root, Right::Write, "ann/");
    root.put(b"ann/k", b"secret").unwrap();
    assert_eq!(native.next().unwrap().unwrap_err().rpc_error(), Some(RpcError::NotPermitted));
    let ended = next();
    assert!(ended.canceled && ended.cancel_reason.ends_with("permission denied"), "{ended:?}");
    // With a new password, the whole stream ends, so that its client logs in again.
    grant(&mut root, Right::Read, "ann/");
    stream.send(&create);
    assert!(!stream.receive::<WatchResponse>().unwrap().unwrap().canceled);
    root.set_password("ann", "another".into()).unwrap();
    assert_eq!(stream.receive::<WatchResponse>().unwrap_err().code, 14);

    // So it does with the key that has signed its token.
    let of_root = token(&mut etcd, ROOT);
    let mut stream = etcd.open("/etcdserverpb.Watch/Watch", &[("token", &of_root)]).unwrap();
    stream.send(&create);
    assert!(stream.receive::<WatchResponse>().unwrap().unwrap().created);
    for change in [AuthCommand::Disable, AuthCommand::Enable] {
        despite_elections(|| root.change_auth(change.clone()));
    }
    root.put(b"ann/k", b"secret").unwrap();
    assert_eq!(stream.receive::<WatchResponse>().unwrap_err().code, 14);
}

#[test]
fn renewals_on_a_stream_keep_its_token_valid() {
    const TTL: Duration = Duration::from_secs(8);
    let (cluster, mut root) = secured(1);
    let grant = LeaseCommand::Grant { id: Some(LeaseId::new(1)), ttl_millis: 600_000 };
    root.change_leases(&grant).unwrap();
    let millis = TTL.as_millis().try_into().ok();
    root.change_settings([(Setting::AuthTokenTtl, millis)].into_iter().collect()).unwrap();
    let mut etcd = EtcdClient::connect(&cluster.client_address(1)).unwrap();
    let [idle, used] = ["ann", ROOT].map(|user| token(&mut etcd, user));
    let mut stream = etcd.open("/etcdserverpb.Lease/LeaseKeepAlive", &[("token", &used)]).unwrap();
    let mut renew = || {
        stream.send(&LeaseKeepAliveRequest { id: 1 });
        stream.receive::<LeaseKeepAliveResponse>().unwrap().unwrap();
    };
    renew();
    let opened = Instant::now();
    while opened.elapsed() < TTL + TTL / 16 {
        thread::sleep(TTL / 32);
        renew();
    }
    let status = "/etcdserverpb.Maintenance/Status";
    let codes = [used, idle].map(|it| code(&mut etcd, status, Some(&it), &StatusRequest {}));
    assert_eq!(codes, [0, 16]);
}

#[test]
fn no_stream_or_connection_prolongs_a_token_beyond_its_maximum_age() {
    let flags = ["--verbose", "--auth-token-max-age", "6s"];
    let (cluster, mut root) = add_users(Cluster::start_with(1, &flags), 1);
    root.change_auth(AuthCommand::Enable).unwrap();
    let grant = LeaseCommand::Grant { id: Some(LeaseId::new(1)), ttl_millis: 600_000 };
    root.change_leases(&grant).unwrap();
    let mut etcd = EtcdClient::connect(&cluster.client_address(1)).unwrap();
    let token = token(&mut etcd, ROOT);
    let mut stream = etcd.open("/etcdserverpb.Lease/LeaseKeepAlive", &[("token", &token)]).unwrap();
    let mut config = config(ROOT);
    config.credentials = Some(Credentials::Token(token.into()));
    let mut native = Client::with_config(endpoints(&cluster, 1), config).unwrap();
    let ended = wait_for("the end of the renewals", || {
        _ = native.put(b"key", b"");
        stream.send(&LeaseKeepAliveRequest { id: 1 });
        stream.receive::<LeaseKeepAliveResponse>().err()
    });
    assert!(ended.to_string().contains("invalid auth token"), "{ended}");
    let denied = native.put(b"key", b"").unwrap_err();
    assert_eq!(denied.rpc_error(), Some(AuthError::InvalidToken.into()));
    // With a password, a client logs in again.
    root.put(b"key", b"").unwrap();
}

#[test]
fn a_forbidden_renewal_does_not_fail_the_others_of_its_batch() {
    let (cluster, mut root) = secured(1);
    let address = cluster.client_address(1);
    let mut ann = Client::with_config([&address], config("ann")).unwrap();
    for (client, id) in [(&mut ann, 1), (&mut root, 2)] {
        let id = Some(LeaseId::new(id));
        client.change_leases(&LeaseCommand::Grant { id, ttl_millis: 600_000 }).unwrap();
    }
    let mut etcd = EtcdClient::connect(&address).unwrap();
    let ann = token(&mut etcd, "ann");
    let mut stream = etcd.open("/etcdserverpb.Lease/LeaseKeepAlive", &[("token", &ann)]).unwrap();
    for id in [1, 1, 1, 2, 1] {
        stream.send(&LeaseKeepAliveRequest { id });
    }
    for _ in 0..3 {
        assert_eq!(stream.receive::<LeaseKeepAliveResponse>().unwrap().unwrap().ttl, 600);
    }
    assert_eq!(stream.receive::<LeaseKeepAliveResponse>().unwrap_err().code, 7);
}

#[test]
fn a_client_with_credentials_outlasts_enabling_new_passwords_and_a_restart() {
    let (mut cluster, mut root) = with_users(3);
    let ann = Kv::with_config(endpoints(&cluster, 3), config("ann")).unwrap();
    let mut watch = ann.watch(Watch::prefix(b"ann/n")).unwrap();
    let is_done = AtomicBool::new(false);
    let puts = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let going = (1..).take_while(|_| !is_done.load(Ordering::Relaxed));
            going.inspect(|_| _ = ann.put("ann/n", "").unwrap()).last().unwrap()
        });
        root.change_auth(AuthCommand::Enable).unwrap();
        for id in 1..=3 {
            root.set_password("ann", PASSWORD.into()).unwrap();
            cluster.kill(id);
            cluster.restart(id);
            drop(ann.lock("ann/lock", TIMEOUT).unwrap());
        }
        is_done.store(true, Ordering::Relaxed);
        writer.join().unwrap()
    });
    assert_eq!(ann.get("ann/n").unwrap().unwrap().version, puts);
    assert!((1..=puts).all(|version| watch.next().unwrap().unwrap().kv.version == version));
}

#[test]
fn a_token_in_use_is_renewed_for_the_other_nodes() {
    let (cluster, mut root) = secured(3);
    root.change_settings([(Setting::AuthTokenTtl, Some(12_000))].into_iter().collect()).unwrap();
    let mut config = config("ann");
    let first =
        Client::with_config(endpoints(&cluster, 3), config.clone()).unwrap().token().unwrap();
    config.credentials = Some(Credentials::Token(first.clone()));
    let mut ann = Client::with_config(endpoints(&cluster, 3), config.clone()).unwrap();
    let renewed =
        wait_for("a successor", || ann.put(b"ann/k", b"").map(|_| config.renewed_token()).unwrap());
    assert_ne!(renewed, first);
    for address in endpoints(&cluster, 3) {
        let mut etcd = EtcdClient::connect(&address).unwrap();
        let status = code(
            &mut etcd,
            "/etcdserverpb.Maintenance/Status",
            Some(renewed.expose()),
            &StatusRequest {},
        );
        assert_eq!(status, 0);
    }
}

#[test]
fn a_follower_denies_an_action_as_soon_as_root_is_revoked() {
    let (cluster, mut root) = secured(3);
    let mut nodes = [1, 2, 3].map(|id| EtcdClient::connect(&cluster.client_address(id)).unwrap());
    let ann = token(&mut nodes[0], "ann");
    for round in 0..30 {
        let (user, role, node) = (|| "ann".to_owned(), || ROOT.to_owned(), &mut nodes[round % 3]);
        let mut defragment =
            || code(node, "/etcdserverpb.Maintenance/Defragment", Some(&ann), &StatusRequest {});
        root.change_auth(AuthCommand::GrantRole { user: user(), role: role() }).unwrap();
        assert_eq!(defragment(), 0);
        root.change_auth(AuthCommand::RevokeRole { user: user(), role: role() }).unwrap();
        assert_eq!(defragment(), 7);
    }
}

#[test]
fn a_waiter_that_loses_its_login_leaves_the_queue_of_the_lock() {
    let (cluster, mut root) = secured(1);
    let kv = Kv::with_config(endpoints(&cluster, 1), config(ROOT)).unwrap();
    let _held = kv.lock("ann/lock", TIMEOUT).unwrap();
    let mut etcd = EtcdClient::connect(&cluster.client_address(1)).unwrap();
    let ann = token(&mut etcd, "ann");
    let queued =
        |count| wait_for("the queue", || (kv.count("ann/lock/").unwrap() == count).then_some(()));
    thread::scope(|scope| {
        let lock = LockRequest { name: "ann/lock".into(), lease: 0 };
        let waiter = scope.spawn(move || code(&mut etcd, "/v3lockpb.Lock/Lock", Some(&ann), &lock));
        queued(2);
        root.set_password("ann", "another".into()).unwrap();
        assert_eq!(waiter.join().unwrap(), 16);
    });
    queued(1);
}

#[test]
fn an_operator_can_log_in_without_a_leader_and_reset_a_lost_password() {
    let (mut cluster, mut root) = secured(3);
    root.set_password(ROOT, "forgotten".into()).unwrap();
    let (code, password, said) = run(server().arg("reset-root-password").arg(cluster.data(2)));
    assert_eq!(code, Some(0), "{said}");
    let mut config = config(ROOT);
    config.credentials = Some(Credentials::password(ROOT, password.trim()));
    let address = cluster.client_address(1);
    let mut root = Client::with_config([&address], config).unwrap();
    assert_eq!(root.users().unwrap(), ["ann", ROOT]);
    cluster.kill(2);
    cluster.kill(3);
    wait_for("no leader", || {
        root.status(&address).ok().filter(|it| it.reply.node.leader.is_none())
    });
}

#[test]
fn the_command_line_sets_users_up_and_remembers_a_login() {
    let Some(program) = kv_cli() else { return };
    let cluster = Cluster::start(1);
    cluster.wait_for_features();
    let cli = |words: &str, input: &str| {
        let mut command = command(&program, &endpoints(&cluster, 1));
        command.args(words.split(' ')).env("XDG_STATE_HOME", cluster.folder());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // A command that needs no input may have exited already.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), said)
    };
    let backup = cluster.folder().join("backup");
    for (words, input, code, said) in [
        ("auth enable", "", 2, "the user root does not exist"),
        ("user add root", "r\n", 0, "user root was added"),
        ("role add app", "", 0, "role app was added"),
        (
            "role grant app readwrite app/ --prefix",
            "",
            0,
            "read and write keys with the prefix app/",
        ),
        ("user add ann --role typo", "a\n", 2, "the role typo does not exist"),
        ("user add ann --role app", "a\r\n", 0, "user ann was added"),
        ("auth enable", "", 0, "authentication is enabled"),
        ("get app/k", "", 6, "kv-cli login"),
        ("status", "", 6, "kv-cli login"),
        ("login ann", "wrong\n", 6, "wrong user name or password"),
        ("login ann", "a\n", 0, "logged in as ann"),
        ("put app/k v", "", 0, "ok"),
        ("history app/k", "", 0, "\tv\tann\t2"),
        ("-o json history app/k", "", 0, "\"user\":\"ann\",\"time\":\"2"),
        ("audit app/k", "", 6, "permission denied"),
        ("--user root:r audit app/ --prefix --by ann --since 1h", "", 0, "\tput\t2\tapp/k\t\n"),
        ("lock app/lock -- true", "", 0, ""),
        ("status", "", 0, "leader"),
        ("-o json status", "", 0, "\"feature_level\":6"),
        ("--user root:r bench --total 20 --connections 2", "", 0, ""),
        ("role get app", "", 0, "readwrite\tkeys with the prefix app/"),
        ("put other v", "", 6, "permission denied"),
        ("user list", "", 6, "permission denied"),
        (&format!("snapshot save {}", backup.display()), "", 6, "permission denied"),
        ("--user root:r user list", "", 0, "ann\tapp\nroot\troot\n"),
        ("--user root:r user passwd ann", "b\n", 0, "new password"),
        ("get app/k", "", 6, "log in again"),
        ("--user root:r --print-config", "", 0, "# user = <secret>"),
        ("logout", "", 0, "logged out"),
        ("auth status", "", 0, "you are not logged in"),
    ] {
        let result = cli(words, input);
        assert!(result.0 == code && result.1.contains(said), "{words}: {result:?}");
    }
}
