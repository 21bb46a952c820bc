//! Users and roles on real nodes, through the native protocol, gRPC and `kv-cli`.

use std::io::Write;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use etcd_messages::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, StatusRequest};
use kv_client::{Client, Connection, Credentials, Deadline, Kv};
use kv_proto::auth::{AuthCall, AuthCommand, AuthError, ROOT};
use kv_proto::{
    AdminCall, BackupRequest, ClusterCommand, Command, Compact, Consistency, Forward, LeaseCommand,
    LeaseId, MemberCommand, Principal, Put, Range, Rpc, RpcError, Setting, SettingsChange, Watch,
    WriteId,
};
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::programs::{self, server};
use kv_testkit::users::{PASSWORD, add_users, config, enable_auth, status_code, token};
use kv_testkit::workload::StopOnDrop;
use kv_testkit::{Cluster, TIMEOUT, run, wait_for};

fn encoded(command: &ClusterCommand) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    bytes
}

#[test]
fn no_native_request_gets_past_a_missing_right_or_costs_a_log_entry() {
    let cluster = Cluster::start(1);
    let root = enable_auth(&cluster);
    let address = cluster.client_address(1);
    let deadline = Deadline::after(2 * TIMEOUT);

    let mut put = Vec::new();
    Command::Put(Put::new(b"other", b"")).encode(&mut put).unwrap();
    let mut compact = Vec::new();
    Command::Compact(Compact::Keep(0)).encode(&mut compact).unwrap();
    let disable = encoded(&ClusterCommand::Auth(AuthCommand::Disable));
    let mut as_node = Vec::new();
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

    let mut ann = Connection::open_with(&address, &config("ann"), &deadline).unwrap();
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
    let denial = anonymous.call(Rpc::Status, &deadline).err();
    assert_eq!(denial, Some(RpcError::from(AuthError::NoCredentials).into()));

    let status = Client::with_config([&address], config("ann")).unwrap().status(&address).unwrap();
    assert_eq!(status.reply.node.state_digest, 0, "it could reveal values");
    assert!(!cluster.log(1).contains(PASSWORD));
}

#[test]
fn renewals_on_a_stream_keep_its_token_valid() {
    const TTL: Duration = Duration::from_secs(8);
    let cluster = Cluster::start(1);
    let mut root = enable_auth(&cluster);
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
    let codes = [used, idle].map(|it| status_code(&mut etcd, status, Some(&it), &StatusRequest {}));
    assert_eq!(codes, [0, 16]);
}

#[test]
fn a_client_with_credentials_outlasts_enabling_new_passwords_and_a_restart() {
    let mut cluster = Cluster::start(3);
    let mut root = add_users(&cluster);
    let ann = Kv::with_config(cluster.endpoints(), config("ann")).unwrap();
    let mut watch = ann.watch(Watch::prefix(b"ann/n")).unwrap();

    let is_done = AtomicBool::new(false);
    let puts = thread::scope(|scope| {
        let stop = StopOnDrop(&is_done);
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

        drop(stop);
        writer.join().unwrap()
    });

    assert_eq!(ann.get("ann/n").unwrap().unwrap().version, puts);
    assert!((1..=puts).all(|version| watch.next().unwrap().unwrap().kv.version == version));
}

#[test]
fn an_operator_can_log_in_without_a_leader_and_reset_a_lost_password() {
    let mut cluster = Cluster::start(3);
    let mut root = enable_auth(&cluster);
    root.set_password(ROOT, "forgotten".into()).unwrap();

    let (code, password, said) = run(server().arg("reset-root-password").arg(cluster.data_dir(2)));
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
    let cluster = Cluster::start(1);
    let cli = |words: &str, input: &str| {
        let mut command = programs::cli(&cluster.endpoints());
        command.args(words.split(' ')).env("XDG_STATE_HOME", cluster.directory());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();

        // A command that needs no input may have exited already.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        let output = child.wait_with_output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        (output.status.code().unwrap(), said)
    };

    let backup = cluster.directory().join("backup");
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
        ("-o json status", "", 0, "\"feature_level\":10"),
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
