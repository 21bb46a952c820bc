//! `--secure`: bootstrap, join tokens, users' certificates, rotation, and the move from plaintext.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use kv_client::tls::{ClientTls, KeyFiles, Options};
use kv_client::{
    BackupOptions, Client, Config, Connection, ConnectionError, Credentials, Deadline,
};
use kv_proto::auth::{AuthCommand, AuthError, ROOT};
use kv_proto::keyring::{KeyringCommand, KeyringStage};
use kv_proto::{Range, Rpc, RpcError};
use kv_testkit::programs::{CALM_TIMING, server};
use kv_testkit::{Cluster, TIMEOUT, programs, rejected, run, wait_for, wait_for_ok, wait_until};

/// Returns the command for node `id`, without `--cluster`.
pub(crate) fn node(cluster: &Cluster, id: usize, flags: &[&str]) -> Command {
    let mut command = server();
    command.args([
        "--bind",
        &cluster.raft_address(id),
        "--client-bind",
        &cluster.client_address(id),
    ]);
    command.arg("--data-dir").arg(cluster.data_dir(id)).args(flags);

    // No secret may appear in the log, even at this level.
    command.env("RUST_LOG", "debug");
    command
}

/// Like [`node`], with slow heartbeats. An empty node then listens longer for its former peers.
fn slow_node(cluster: &Cluster, id: usize, flags: &[&str]) -> Command {
    let mut command = node(cluster, id, flags);
    command.arg("--debug-mode");

    // These would override the preset.
    for (name, _) in CALM_TIMING {
        command.env_remove(name);
    }
    command
}

pub(crate) fn credentials(cluster: &Cluster, id: usize) -> PathBuf {
    cluster.data_dir(id).join("credentials")
}

/// Trusts the authorities in `dir`, and presents the certificate in `identity`.
pub(crate) fn config(dir: &Path, identity: Option<&Path>) -> Config {
    let mut options = Options::default();
    options.trusted_ca_file = Some(dir.join("ca.crt"));
    options.identity = identity.map(|file| KeyFiles::new(file, file));
    let mut config = Config::default().with_timeout(TIMEOUT);
    config.tls = Some(ClientTls::load(options).unwrap());
    config
}

/// Returns a client of node `id`, with the credentials that this node has written.
pub(crate) fn root(cluster: &Cluster, id: usize) -> Client {
    let dir = credentials(cluster, id);
    let address = cluster.client_address(id);
    wait_until("the credentials", || dir.join("client.pem").exists());
    Client::with_config([address], config(&dir, Some(&dir.join("client.pem")))).unwrap()
}

/// Starts node 1 of a cluster that has addresses for `size` nodes.
pub(crate) fn bootstrap(size: usize) -> Cluster {
    let mut cluster = Cluster::unstarted(size);
    cluster.restart_as(1, node(&cluster, 1, &["--secure"]));
    cluster
}

/// Returns the command with which node `id` joins through node `contact`.
pub(crate) fn joiner(cluster: &Cluster, id: usize, contact: usize, token: &str) -> Command {
    let mut command = node(cluster, id, &["--join", &cluster.raft_address(contact)]);
    command.env("KV_JOIN_TOKEN", token);
    command
}

pub(crate) fn join(cluster: &mut Cluster, id: usize, contact: usize) -> String {
    let token = root(cluster, contact).join_token().unwrap().expose().to_owned();
    cluster.restart_as(id, joiner(cluster, id, contact, &token));

    let mut client = root(cluster, id);
    wait_until("the vote", || client.membership().unwrap().reply.voters.contains(&(id as u64)));
    token
}

/// Issues a certificate for a user, and returns its file and its serial number.
pub(crate) fn issue(cluster: &Cluster, root: &mut Client, user: &str) -> (PathBuf, u64) {
    let issued = root.issue_certificate(user).unwrap();
    let file = cluster.directory().join(issued.serial.to_string());
    fs::write(&file, issued.identity.expose()).unwrap();
    (file, issued.serial)
}

/// Makes one attempt to read from node 1.
fn read(cluster: &Cluster, config: &Config) -> Result<Connection, String> {
    let reason = |why: ConnectionError| {
        assert_ne!(why, ConnectionError::TimedOut, "a timeout is not a rejection");
        why.to_string()
    };

    let deadline = Deadline::after(TIMEOUT);
    let opened = Connection::open_with(&cluster.client_address(1), config, &deadline);
    let mut connection = opened.map_err(reason)?;
    connection.call(Rpc::Range(Range::key("k")), &deadline).map_err(reason)?;
    Ok(connection)
}

pub(crate) fn wait_for_stage(client: &mut Client, stage: KeyringStage) {
    wait_for("the next stage", || (client.keyring_status().ok()?.stage == stage).then_some(()));
}

/// Returns a line from each private key of the authorities.
pub(crate) fn authority_keys(cluster: &Cluster) -> Vec<String> {
    let file = fs::read(cluster.data_dir(1).join("tls/keyring")).unwrap();
    let text = String::from_utf8_lossy(&file);
    let keys = text.split("BEGIN PRIVATE KEY-----\n").skip(1);
    keys.map(|key| key.lines().nth(1).unwrap().to_owned()).collect()
}

#[test]
fn a_founder_admits_certificates_and_passwords_and_nothing_else() {
    let mut cluster = bootstrap(1);
    let dir = credentials(&cluster, 1);
    let mut root = root(&cluster, 1);
    let with = |file: &Path| config(&dir, Some(file));

    assert!(read(&cluster, &Config::default()).unwrap_err().contains("requires TLS"));
    assert!(
        read(&cluster, &config(&dir, None)).unwrap_err().contains("authentication is required")
    );
    assert!(read(&cluster, &with(&cluster.data_dir(1).join("tls/node.pem"))).is_err());

    for path in ["credentials", "credentials/client.pem", "tls", "tls/keyring"] {
        let mode = fs::metadata(cluster.data_dir(1).join(path)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{path}");
    }

    root.set_password(ROOT, "secret".into()).unwrap();
    let mut by_password = config(&dir, None);
    by_password.credentials = Some(Credentials::password(ROOT, "secret"));
    read(&cluster, &by_password).unwrap();

    let add_alice = |root: &mut Client| {
        root.add_user("alice", None).unwrap();
        root.change_auth(AuthCommand::GrantRole { user: "alice".into(), role: ROOT.into() })
            .unwrap();
    };
    add_alice(&mut root);
    let [(first, serial), (second, _)] = [(); 2].map(|()| issue(&cluster, &mut root, "alice"));

    let mut open = read(&cluster, &with(&first)).unwrap();
    root.change_keyring(KeyringCommand::Revoke { serial }).unwrap();
    wait_for("the revocation", || open.call(Rpc::Status, &Deadline::after(TIMEOUT)).err());

    // Without the flag, the node stays secure, and the certificate revoked.
    cluster.kill(1);
    cluster.restart_as(1, node(&cluster, 1, &[]));
    wait_for_ok("the other certificate", || read(&cluster, &with(&second)));
    // Every attempt is denied. The TLS alert names the cause once the node has replayed its log.
    let is_told = || read(&cluster, &with(&first)).unwrap_err().contains("revoked");
    wait_until("the cause of the denial", is_told);

    let demote = AuthCommand::RevokeRole { user: "alice".into(), role: ROOT.into() };
    root.change_auth(demote).unwrap();
    let mut alice = Client::with_config([cluster.client_address(1)], with(&second)).unwrap();
    let forged = KeyringCommand::Advance { epoch: 0 };
    let denied = [
        alice.issue_certificate(ROOT).err(),
        alice.join_token().err(),
        alice.change_keyring(KeyringCommand::Rotate).err(),
        root.change_keyring(forged).err(),
    ];
    assert_eq!(denied.map(|it| it?.rpc_error()), [const { Some(RpcError::NotPermitted) }; 4]);

    root.change_auth(AuthCommand::DeleteUser { name: "alice".into() }).unwrap();
    add_alice(&mut root);
    assert!(read(&cluster, &with(&second)).is_err(), "it belongs to the earlier alice");
}

#[test]
fn a_token_admits_one_node_and_a_member_that_lost_its_data_needs_one_too() {
    let mut cluster = bootstrap(4);
    let used = join(&mut cluster, 2, 1);
    // Node 3 joins through a follower.
    join(&mut cluster, 3, 2);

    let (known, secret) = used.rsplit_once('.').unwrap();
    for (token, why) in [
        (&*used, "was used"),
        (&format!("{known}.{}", "A".repeat(43)), "unknown"),
        (&format!("kv1.{}.{secret}", "A".repeat(43)), "not for the authority"),
        (&used[1..], "not a join token"),
    ] {
        let (code, said) = rejected(&mut joiner(&cluster, 4, 1, token));
        assert!(code == Some(1) && said.contains(why) && !said.contains(secret), "{said}");
    }

    let without = ["--secure", "--join", &cluster.raft_address(1)];
    assert!(rejected(&mut node(&cluster, 4, &without)).1.contains("--join-token"));
    assert!(!run(joiner(&cluster, 4, 1, &used).arg("--print-config")).1.contains(secret));

    // The same command line serves for a restart.
    cluster.kill(2);
    cluster.restart_as(2, joiner(&cluster, 2, 1, &used));
    root(&cluster, 2).put(b"key", b"value").unwrap();

    cluster.kill(1);
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.spawn_as(1, slow_node(&cluster, 1, &["--secure"]));
    cluster.wait_for_log(1, "--join and a --join-token");
    let (_, said) = rejected(server().arg("resolve").arg(cluster.data_dir(1)).arg("--rejoin"));
    assert!(said.contains("--join-token"), "{said}");
    cluster.kill(1);

    // Without `--secure`, the node does not bootstrap a plaintext cluster either.
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.spawn_as(1, slow_node(&cluster, 1, &[]));
    cluster.wait_for_log(1, "put its volume back, or");
    assert!(!cluster.data_dir(1).join("meta").exists());
    cluster.kill(1);

    root(&cluster, 2).put(b"key", b"value").unwrap();
    join(&mut cluster, 1, 2);
    assert!(root(&cluster, 1).get(b"key").unwrap().reply.is_some());
    assert!((1..=3).all(|id| !cluster.log(id).contains(secret)));
}

#[test]
fn a_founder_that_has_bootstrapped_again_reports_its_original_cluster() {
    let mut cluster = bootstrap(2);
    join(&mut cluster, 2, 1);

    cluster.kill_all();
    fs::remove_dir_all(cluster.data_dir(1)).unwrap();
    cluster.restart_as(1, node(&cluster, 1, &["--secure"]));
    root(&cluster, 1).put(b"stray", b"value").unwrap();

    let doctor = |cluster: &Cluster| {
        let mut command = programs::cli(&[cluster.client_address(1)]);
        run(command.arg("--credentials").arg(credentials(cluster, 1)).arg("doctor")).1
    };
    let warning = "may be its original cluster";

    // A client that dials the Raft port does not cause the warning.
    let address = cluster.raft_address(1);
    let deadline = Deadline::after(TIMEOUT);
    let of_other = config(&credentials(&cluster, 2), None);
    assert!(Connection::open_with(&address, &of_other, &deadline).is_err());
    cluster.wait_for_log(1, "closed a connection");
    assert!(!doctor(&cluster).contains(warning));

    cluster.spawn_as(2, node(&cluster, 2, &["--node-id", "2"]));
    wait_until("the warning", || doctor(&cluster).contains(warning));
}

#[test]
fn a_rotation_waits_for_every_member_and_ends_old_certificates_and_tokens() {
    let mut cluster = bootstrap(3);
    join(&mut cluster, 2, 1);
    join(&mut cluster, 3, 1);
    let dir = credentials(&cluster, 1);
    let mut client = root(&cluster, 1);
    let old = issue(&cluster, &mut client, ROOT).0;
    let old_node = cluster.directory().join("node.pem");
    fs::copy(cluster.data_dir(3).join("tls/node.pem"), &old_node).unwrap();

    client.set_password(ROOT, "secret".into()).unwrap();
    let logging_in = |credentials| {
        let mut config = config(&dir, None);
        config.credentials = Some(credentials);
        Client::with_config([cluster.client_address(1)], config).unwrap().token()
    };
    let token = logging_in(Credentials::password(ROOT, "secret")).unwrap();

    cluster.stop(3);
    client.change_keyring(KeyringCommand::Rotate).unwrap();
    wait_until("two confirmations", || client.keyring_status().unwrap().confirmed.len() == 2);
    let early = client.change_keyring(KeyringCommand::FinishRotation).unwrap_err();
    assert_eq!(early.rpc_error(), Some(AuthError::Unconfirmed.into()));

    cluster.restart_as(3, node(&cluster, 3, &[]));
    wait_for_stage(&mut client, KeyringStage::Trusted);
    let new = issue(&cluster, &mut client, ROOT).0;
    for file in [&old, &new] {
        read(&cluster, &config(&dir, Some(file))).unwrap();
    }

    let mut client =
        Client::with_config(client.endpoints().all(), config(&dir, Some(&new))).unwrap();
    client.change_keyring(KeyringCommand::FinishRotation).unwrap();
    wait_for_stage(&mut client, KeyringStage::Settled);
    wait_for("the end of the old certificates", || {
        let trusted = cluster.data_dir(1).join("tls/node-ca.crt");
        kv_client::tls::inspect(&old_node, None, Some(&trusted), None).unwrap().client_problem?;
        read(&cluster, &config(&dir, Some(&old))).err().filter(|why| why.contains("TLS"))
    });

    client.put(b"key", b"value").unwrap();
    let mut with_token = config(&dir, None);
    with_token.credentials = Some(Credentials::Token(token));
    let denied = Client::with_config(client.endpoints().all(), with_token).unwrap().get(b"key");
    assert_eq!(denied.unwrap_err().rpc_error(), Some(AuthError::InvalidToken.into()));
}

#[test]
fn a_backup_has_no_authority_and_a_recovered_node_keeps_its_own() {
    let mut cluster = bootstrap(2);
    let mut client = root(&cluster, 1);
    let keys = authority_keys(&cluster);
    client.put(b"key", b"value").unwrap();

    // An operator has saved the keyring before the revocation.
    let keyring = cluster.directory().join("keyring");
    fs::copy(cluster.data_dir(1).join("tls/keyring"), &keyring).unwrap();
    let (revoked, serial) = issue(&cluster, &mut client, ROOT);
    client.change_keyring(KeyringCommand::Revoke { serial }).unwrap();

    let file = cluster.directory().join("backup");
    let pieces = client.backup(BackupOptions::default());
    let backup: Vec<u8> = pieces.unwrap().flat_map(|it| it.unwrap().bytes.to_vec()).collect();
    fs::write(&file, &backup).unwrap();

    cluster.stop(1);
    let (_, inspected, _) = run(server().args(["log", "inspect"]).arg(cluster.data_dir(1)));
    let outputs = [&*String::from_utf8_lossy(&backup), &inspected, &cluster.log(1)].concat();
    assert!(keys.len() == 2 && keys.iter().all(|key| !outputs.contains(key)));

    let mut restore = server();
    restore.args(["restore", "--bind", &cluster.raft_address(2), "--snapshot"]).arg(&file);
    assert_eq!(run(restore.arg("--data-dir").arg(cluster.data_dir(2))).0, Some(0));

    // The restored node is secure even without `--secure`, and has a new CA.
    cluster.restart_as(2, node(&cluster, 2, &[]));
    assert!(root(&cluster, 2).get(b"key").unwrap().reply.is_some());
    let dirs = [1, 2].map(|id| credentials(&cluster, id));
    let authority = |id: usize| fs::read(dirs[id - 1].join("ca.crt")).unwrap();
    assert_ne!(authority(1), authority(2));

    // With a copy of the keyring, the old credentials work in a restored cluster.
    let mut copy = Cluster::unstarted(2);
    let restore = |id: usize, dir: &Path, flags: &[&str]| {
        let mut command = server();
        command.args(["restore", "--cluster", &copy.member_list(), "--node-id", &id.to_string()]);
        run(command.args(flags).arg("--snapshot").arg(&file).arg("--data-dir").arg(dir))
    };

    let (code, _, err) = restore(1, &copy.data_dir(1), &[]);
    assert!(code == Some(1) && err.contains("--keyring") && !copy.data_dir(1).exists(), "{err}");
    let (_, _, err) = restore(1, &copy.data_dir(1), &["--keyring", file.to_str().unwrap()]);
    assert!(err.contains("is not the file tls/keyring"), "{err}");
    let foreign = cluster.data_dir(2).join("tls/keyring");
    let (_, _, err) = restore(1, &copy.data_dir(1), &["--keyring", foreign.to_str().unwrap()]);
    assert!(err.contains("the backup's newest is"), "{err}");

    let open = copy.directory().join("open");
    let (code, out, _) = restore(1, &open, &["--plaintext"]);
    assert!(code == Some(0) && out.contains("no TLS") && !open.join("tls").exists(), "{out}");

    for id in 1..=2 {
        let (code, out, _) =
            restore(id, &copy.data_dir(id), &["--keyring", keyring.to_str().unwrap()]);
        assert!(code == Some(0) && out.trim_end().ends_with("--secure"), "{out}");
    }

    copy.start_all();
    let old = config(&dirs[0], Some(&dirs[0].join("client.pem")));
    wait_for_ok("the restored cluster", || read(&copy, &old));
    assert!(read(&copy, &config(&dirs[0], Some(&revoked))).unwrap_err().contains("revoked"));

    let before = authority(1);
    let recovered = run(server().args(["recover", "--yes", "--data-dir"]).arg(cluster.data_dir(1)));
    assert_eq!(recovered.0, Some(0), "{recovered:?}");
    assert!(recovered.1.contains("--join-token"), "{recovered:?}");
    cluster.restart_as(1, node(&cluster, 1, &[]));
    assert!(root(&cluster, 1).get(b"key").unwrap().reply.is_some());
    assert_eq!(authority(1), before);

    // The state has the keyring too, and must not be served in plaintext.
    cluster.stop(1);
    fs::remove_dir_all(cluster.data_dir(1).join("tls")).unwrap();
    assert!(rejected(&mut node(&cluster, 1, &[])).1.contains("belongs to a secure cluster"));
    cluster.restart_as(1, node(&cluster, 1, &["--secure"]));
    assert!(root(&cluster, 1).get(b"key").unwrap().reply.is_some());
    assert_eq!(authority(1), before);
}

#[test]
fn a_plaintext_cluster_takes_no_step_early_and_sends_no_key_in_plaintext() {
    let mut cluster = Cluster::start(2);
    let mut plain = cluster.client();
    assert_eq!(plain.join_token().unwrap_err().rpc_error(), Some(AuthError::NoAuthority.into()));

    let steps =
        [("accept", "dial", KeyringStage::Collected), ("dial", "require", KeyringStage::Settled)];
    for (step, next, stage) in steps {
        for id in 1..=2 {
            cluster.stop(id);
            let (_, said) = rejected(cluster.command(id).args(["--secure", "--tls", next]));
            assert!(said.contains(&format!("--secure --tls {step}")), "{said}");
            cluster.restart_with(id, &["--secure", "--tls", step]);
            if id == 1 {
                let has_confirmed = |it: &mut Client| {
                    Some(it.keyring_status().ok()?).filter(|it| it.confirmed.contains(&1))
                };
                let status = wait_for("the confirmation", || has_confirmed(&mut plain));
                assert!(status.authorities.is_empty(), "node 2 still connects in plaintext");
            }
        }
        wait_for_stage(&mut plain, stage);
    }
    plain.put(b"key", b"value").unwrap();

    // Authentication is still disabled, but only root may use the CA or change root's account.
    plain.add_user("eve", None).unwrap();
    let denied = [
        plain.issue_certificate("eve").err(),
        plain.join_token().err(),
        plain.change_keyring(KeyringCommand::Rotate).err(),
        plain.set_password(ROOT, "mine".into()).err(),
        plain.change_auth(AuthCommand::GrantRole { user: "eve".into(), role: ROOT.into() }).err(),
    ];
    assert_eq!(denied.map(|it| it?.rpc_error()), [const { Some(RpcError::NotPermitted) }; 5]);

    root(&cluster, 1).issue_certificate("eve").unwrap();
    let deleted = root(&cluster, 1).change_auth(AuthCommand::DeleteUser { name: ROOT.into() });
    assert_eq!(deleted.unwrap_err().rpc_error(), Some(AuthError::RootRequired.into()));

    for id in 1..=2 {
        cluster.stop(id);
        cluster.restart_with(id, &["--secure"]);
    }
    assert!(root(&cluster, 2).get(b"key").unwrap().reply.is_some());
    assert!(read(&cluster, &Config::default()).is_err());
    wait_until("the warning", || cluster.log(1).contains("authentication is disabled"));
}

#[test]
fn kv_cli_needs_only_a_directory_and_does_not_lock_its_user_out() {
    let cluster = bootstrap(1);
    let cli = |dir: &Path, words: &str| {
        let mut command = programs::command(programs::path("kv-cli"));
        command.current_dir(cluster.directory()).env("XDG_STATE_HOME", cluster.directory());
        command.env("KV_CREDENTIALS", dir).args(["--timeout", "20s"]);
        let (code, out, err) = run(command.args(words.split(' ')));
        (code.unwrap(), out + &err)
    };
    let says = |dir: &Path, words: &str, code: i32, text: &str| {
        let found = cli(dir, words);
        assert!(found.0 == code && found.1.contains(text), "{words}: {found:?}");
    };

    let root = &credentials(&cluster, 1);
    let bob = Path::new("bob");
    says(root, "cert client bob", 1, "no user");
    says(root, "user add bob --no-password --role root", 0, "");
    says(root, "cert client bob", 0, "--credentials bob");
    says(bob, "auth status", 0, "you are bob");
    says(bob, "join-token", 0, "kv1.");
    says(bob, "member add", 0, &format!("--join {} --join-token kv1.", cluster.raft_address(1)));

    says(bob, "cert rotate", 0, "rotating");
    says(bob, "cert rotate --finish", 2, "lock you out");
    says(bob, "cert client bob", 0, "");
    says(root, "cert rotate --finish", 0, "ready");

    says(bob, "cert revoke 12", 2, "16 hexadecimal digits");
    let (_, revoked) = cli(bob, "cert client bob --out spare");
    let serial = revoked.split([' ', ';']).nth(3).unwrap();
    says(bob, "cert revoke spare", 0, serial);
    says(bob, "cert status", 0, "revoked: ");
    says(bob, "cert list", 0, &format!("{serial}\tbob\t"));
    let has_both = |log: String| log.contains("cert-revoke") && log.matches(serial).count() == 2;
    wait_until("the audit records", || has_both(cli(bob, "audit").1));
}

#[test]
fn a_secure_demo_has_three_members_and_a_prompt_for_root() {
    let directory = tempfile::tempdir().unwrap();
    let script = directory.path().join("script");
    fs::write(&script, "auth status\nget greeting\n").unwrap();

    let mut demo = server();
    demo.args(["demo", "--secure", "--port", "0"])
        .env("TMPDIR", directory.path())
        .env("KV_TIMEOUT", "20s");
    let (code, out, said) = run(demo.stdin(fs::File::open(script).unwrap()));
    assert!(code == Some(0) && out.contains("you are root\nhello"), "{out}{said}");
}

#[test]
fn a_directory_of_another_cluster_does_not_get_the_authorities() {
    let mut cluster = bootstrap(2);
    cluster.restart_as(2, node(&cluster, 2, &[]));
    cluster.stop(2);

    let token = root(&cluster, 1).join_token().unwrap();
    let (_, said) = rejected(&mut joiner(&cluster, 2, 1, token.expose()));
    assert!(said.contains("use an empty data directory"), "{said}");
    assert!(!cluster.data_dir(2).join("tls/keyring").exists());
}
