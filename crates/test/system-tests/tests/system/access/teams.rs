//! What a team, its backup and an auditor can do without the role `root`.

use std::fs;
use std::path::Path;
use std::process::Command;

use etcd_messages::SnapshotRequest;
use kv_client::Client;
use kv_proto::auth::{AuthCommand, Permission, Privilege, Right};
use kv_proto::keyring::{KeyringCommand, KeyringStage};
use kv_proto::{LeaseCommand, MemberCommand, Setting};
use kv_testkit::etcd::{connect, watch};
use kv_testkit::http::console_call;
use kv_testkit::users::{PASSWORD, config, enable_auth, status_code, token};
use kv_testkit::{Cluster, Process, programs, run, wait_for, wait_until};
use serde_json::{Value, json};

use super::secure;

const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
const PERMISSION_DENIED: u16 = 7;

/// Adds a user with a role of its name, which may read and write `NAME/`.
fn add_team(root: &mut Client, name: &str) {
    let permission = Permission::prefix(Right::ReadWrite, format!("{name}/").as_bytes());
    root.add_user(name, Some(PASSWORD.into())).unwrap();
    for change in [
        AuthCommand::AddRole { name: name.into() },
        AuthCommand::GrantPermission { role: name.into(), permission },
        AuthCommand::GrantRole { user: name.into(), role: name.into() },
    ] {
        root.change_auth(change).unwrap();
    }
}

fn client_of(cluster: &Cluster, user: &str) -> Client {
    Client::with_config(cluster.endpoints(), config(user)).unwrap()
}

/// Returns the exit code and all output of a command, whose words are separated by spaces.
fn said(mut command: Command, cluster: &Cluster, words: &str) -> (i32, String) {
    command.env("KV_TIMEOUT", "30s").current_dir(cluster.directory());
    let (code, out, err) = run(command.args(words.split(' ')));
    (code.unwrap(), out + &err)
}

/// Runs `kv-cli` with a password.
fn as_user(cluster: &Cluster, user: &str, words: &str) -> (i32, String) {
    let mut command = programs::cli(&cluster.endpoints());
    command.args(["--user", user]).env("KV_PASSWORD", PASSWORD);
    said(command, cluster, words)
}

/// Runs `kv-cli` with the certificate in the directory `holder`.
fn as_holder(cluster: &Cluster, holder: &str, words: &str) -> (i32, String) {
    let mut command = programs::command(programs::path("kv-cli"));
    command.args(["--credentials", holder]);
    said(command, cluster, words)
}

/// Starts a secure node, and runs these commands as root.
fn secure_cluster(commands: &[&str]) -> Cluster {
    let cluster = secure::bootstrap(1);
    secure::root(&cluster, 1).keyring_status().unwrap();
    for words in commands {
        as_root(&cluster, words);
    }
    cluster
}

#[track_caller]
fn as_root(cluster: &Cluster, words: &str) -> String {
    let (code, text) = as_holder(cluster, secure::credentials(cluster, 1).to_str().unwrap(), words);
    assert_eq!(code, 0, "{words}: {text}");
    text
}

#[test]
fn a_privilege_permits_its_own_operations_in_every_protocol_until_it_is_revoked() {
    let mut cluster = Cluster::start(1);
    let mut root = enable_auth(&cluster);
    // The name of a role implies nothing.
    add_team(&mut root, "backup");

    let permitted = |cluster: &Cluster| {
        let mut etcd = connect(cluster, 1);
        let token = token(&mut etcd, "backup");
        let console = console_call(&cluster.client_address(1), Some(&token), "audit", &json!({}));
        let snapshot = status_code(&mut etcd, SNAPSHOT, Some(&token), &SnapshotRequest {});
        _ = fs::remove_file(cluster.directory().join("saved"));

        let succeeds = |words| as_user(cluster, "backup", words).0 == 0;
        assert!(!succeeds("get ann/key") && !succeeds("user list"));
        let backup = [succeeds("snapshot save saved"), snapshot != PERMISSION_DENIED];
        (backup, [succeeds("audit"), console.0 == 200])
    };
    assert_eq!(permitted(&cluster), ([false; 2], [false; 2]));

    let role = || "backup".to_owned();
    for (privilege, expected) in
        [(Privilege::Backup, ([true; 2], [false; 2])), (Privilege::Audit, ([false; 2], [true; 2]))]
    {
        let grant = AuthCommand::GrantPrivilege { role: role(), privilege };
        assert!(client_of(&cluster, "backup").change_auth(grant.clone()).is_err());
        root.change_auth(grant).unwrap();
        assert_eq!(permitted(&cluster), expected);

        cluster.kill(1);
        cluster.restart(1);
        assert_eq!(root.privileges_of("backup").unwrap(), [privilege]);
        root.change_auth(AuthCommand::RevokePrivilege { role: role(), privilege }).unwrap();
    }

    // A later role of the same name inherits nothing.
    root.change_auth(AuthCommand::GrantPrivilege { role: role(), privilege: Privilege::Audit })
        .unwrap();
    root.change_auth(AuthCommand::DeleteRole { name: role() }).unwrap();
    root.change_auth(AuthCommand::AddRole { name: role() }).unwrap();
    root.change_auth(AuthCommand::GrantRole { user: "backup".into(), role: role() }).unwrap();
    assert_eq!(permitted(&cluster), ([false; 2], [false; 2]));
}

#[test]
fn the_user_of_an_archiver_can_do_nothing_else_and_gets_no_key() {
    let cluster = secure_cluster(&[
        "role add backup",
        "role grant-privilege backup backup",
        "user add backup --role backup --no-password",
        "cert client backup",
    ]);
    let archive = cluster.directory().join("archive");
    let mut archiver = programs::command(programs::path("kv-backup"));
    archiver.args(["--credentials", "backup", "run", "--plaintext"]).arg(&archive);
    let archiver = Process::spawn(archiver.current_dir(cluster.directory()));
    archiver.wait_for_log("set backup-max-age");

    // A rotation puts new keys into the log.
    let old_keys = secure::authority_keys(&cluster);
    as_root(&cluster, "cert rotate");
    as_root(&cluster, "put app/colour archived-value");
    wait_until("the archived write", || {
        let mut restore = programs::command(programs::path("kv-backup"));
        restore.arg("verify").arg(&archive);
        run(&mut restore).0 == Some(0) && contains(&archive, "archived-value")
    });

    assert_eq!(as_holder(&cluster, "backup", "snapshot save saved").0, 0);
    for key in old_keys.iter().chain(&secure::authority_keys(&cluster)) {
        assert!(!contains(&archive, key) && !contains(&cluster.directory().join("saved"), key));
    }

    for words in [
        "put app/colour red",
        "cert client root --out stolen",
        "join-token",
        "audit",
        "config set backup-max-age 1d",
        "config set backup-max-age 10m",
        "config set max-leases 1",
    ] {
        let (code, text) = as_holder(&cluster, "backup", words);
        assert!(code != 0 && text.contains("permission"), "{words}: {text}");
    }
}

#[test]
fn an_archiver_restarts_after_its_only_member_was_replaced() {
    let mut cluster = secure::bootstrap(2);
    secure::root(&cluster, 1).keyring_status().unwrap();
    as_root(&cluster, "cert client root --out backup");

    let directory = cluster.directory().to_owned();
    let archiver = || {
        let mut archiver = programs::command(programs::path("kv-backup"));
        archiver.args(["--credentials", "backup", "run", "--plaintext", "archive"]);
        Process::spawn(archiver.current_dir(&directory))
    };
    let first = archiver();
    first.wait_for_log("set backup-max-age");

    secure::join(&mut cluster, 2, 1);
    first.wait_for_log("updated the members");
    secure::root(&cluster, 2).change_members(MemberCommand::Remove { id: 1 }).unwrap();
    cluster.kill(1);
    drop(first);

    let _second = archiver();
    secure::root(&cluster, 2).put(b"key", b"after-the-restart").unwrap();
    wait_until("the archived write", || contains(&directory.join("archive"), "after-the-restart"));
}

/// Returns true if any file at or below `path` has this text.
fn contains(path: &Path, text: &str) -> bool {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().any(|entry| contains(&entry.path(), text)),
        Err(_) => fs::read(path).is_ok_and(|it| String::from_utf8_lossy(&it).contains(text)),
    }
}

/// Grants leases until one is rejected. Returns their number, and the error.
fn leak_leases(client: &mut Client) -> (usize, String) {
    let grant = LeaseCommand::Grant { id: None, ttl_millis: 3_600_000 };
    let rejected = |count| Some((count, client.change_leases(&grant).err()?.to_string()));
    (0..100).find_map(rejected).expect("the leases have a limit")
}

#[test]
fn a_leak_of_leases_leaves_some_to_others_and_root_finds_and_revokes_it() {
    let cluster = Cluster::start(3);
    cluster.set(Setting::MaxLeases, 40);
    let mut root = enable_auth(&cluster);

    // The only application of a cluster has the whole limit.
    assert_eq!(leak_leases(&mut client_of(&cluster, "ann")).0, 40);
    assert!(as_user(&cluster, "root", "lease revoke --all-of ann").1.contains("revoked: 40"));

    add_team(&mut root, "shop");
    let (leaked, why) = leak_leases(&mut client_of(&cluster, "ann"));
    assert!(leaked == 30 && why.contains("must leave the rest to other users"), "{leaked}: {why}");
    assert_eq!(as_user(&cluster, "shop", "lock shop/nightly -- true").0, 0);
    assert_eq!(as_user(&cluster, "shop", "lease grant 1h").0, 0);

    let owners = |user| {
        let listed: Value = as_user(&cluster, user, "-o json lease list").1.parse().unwrap();
        listed["owners"].as_object().unwrap().values().filter(|it| *it == "ann").count()
    };
    assert_eq!([owners("root"), owners("shop")], [30, 0]);
    // On a busy machine, the login can outlast the short timeout of the doctor's calls.
    wait_until("the doctor's finding", || {
        as_user(&cluster, "root", "doctor").1.contains("the user \"ann\" has 30 leases")
    });
    assert!(!as_user(&cluster, "shop", "doctor").1.contains("\"ann\""));

    let token = token(&mut connect(&cluster, 1), "root");
    let console = |call| console_call(&cluster.client_address(1), Some(&token), call, &json!({})).1;
    wait_until("the console's owners", || {
        console("leases").to_string().matches("\"owner\":\"ann\"").count() == 30
            && console("doctor").to_string().contains("has 30 leases")
    });

    for (user, words) in [("shop", "--all-of ann"), ("root", "--all-of anne")] {
        assert_ne!(as_user(&cluster, user, &format!("lease revoke {words}")).0, 0);
    }
    assert_eq!(as_user(&cluster, "root", "lease revoke --all-of ann --dry-run").0, 0);
    assert_eq!(owners("root"), 30);
    assert_eq!(as_user(&cluster, "root", "lease revoke --all-of ann").0, 0);
    assert_eq!(root.lease_owners().unwrap().into_values().collect::<Vec<_>>(), ["shop"]);
}

/// Returns how many watches of keys of this size ann gets, and then another user.
fn leak_watches(cluster: &Cluster, key_bytes: usize) -> [usize; 2] {
    add_team(&mut enable_auth(cluster), "shop");

    // Each connects only at its turn, because the node closes a connection that stays silent.
    let mut clients = Vec::new();
    ["ann", "shop"].map(|user| {
        let client = clients.push_mut(connect(cluster, 1));
        let token = token(client, user);
        let mut stream = client.open("/etcdserverpb.Watch/Watch", &[("token", &token)]).unwrap();

        let request = watch::keys(format!("{user}/{}", "k".repeat(key_bytes)).leak(), "");
        let count = (0..100_000).position(|_| watch::create(&mut stream, request.clone()).canceled);
        stream.leave_open();
        count.unwrap()
    })
}

#[test]
fn a_leak_of_watches_leaves_some_to_others() {
    let cluster = Cluster::start(1);
    cluster.set(Setting::MaxWatches, 40);
    assert_eq!(leak_watches(&cluster, 1), [30, 8]);

    let cluster = Cluster::start(1);
    cluster.set(Setting::MaxAnswerMemory, 4 << 20);
    let [leaked, others] = leak_watches(&cluster, 4000);
    assert!(others > leaked / 20, "{leaked} and {others}");
}

#[test]
fn a_user_changes_its_password_only_with_the_current_one() {
    let cluster = Cluster::start(3);
    let mut root = enable_auth(&cluster);
    let mut ann = client_of(&cluster, "ann");

    assert!(ann.set_password("ann", "stolen".into()).is_err());
    assert!(ann.change_password("a guess".into(), "stolen".into()).is_err());
    let hash = root.hash_password("stolen".into()).unwrap();
    let forged = kv_proto::auth::PasswordChange {
        name: "ann".into(),
        generation: 0,
        hash,
        signature: vec![0; 32],
    };
    assert!(ann.change_auth(AuthCommand::ChangePassword(forged)).is_err());

    fs::write(cluster.directory().join("new"), "battery staple\n").unwrap();
    let (code, text) = as_user(&cluster, "ann", "user passwd --new-password-file new");
    assert_eq!(code, 0, "{text}");

    assert_ne!(as_user(&cluster, "ann", "put ann/k v").0, 0);
    let login = programs::cli(&cluster.endpoints());
    assert_eq!(said(login, &cluster, "--user ann --password-file new put ann/k v").0, 0);
    assert!(as_user(&cluster, "root", "audit --by ann").1.contains("\tpasswd\t"));
}

#[test]
fn a_renewal_keeps_the_lifetime_and_is_revoked_with_its_certificate() {
    let cluster = secure_cluster(&[
        "role add shop",
        "role grant shop readwrite shop/ --prefix",
        "user add shop --role shop --no-password",
        "cert client shop --valid-for 7d",
        "cert client shop --out other",
        "cert client root --out administrator",
    ]);
    let identity = |holder: &str| cluster.directory().join(holder).join("client.pem");
    let lifetime = |holder| {
        let validity = kv_client::tls::summary(&fs::read_to_string(identity(holder)).unwrap());
        validity.unwrap().validity.count() / 86_400
    };
    let original = fs::read(identity("shop")).unwrap();

    for holder in ["shop", "other"] {
        let (code, text) = as_holder(&cluster, holder, "cert renew");
        assert_eq!(code, 0, "{text}");
        assert_eq!(as_holder(&cluster, holder, "put shop/k v").0, 0);
    }
    assert_ne!(fs::read(identity("shop")).unwrap(), original);
    assert_eq!(["shop", "other", "administrator"].map(lifetime), [7, 7, 365]);
    let root_dir = secure::credentials(&cluster, 1);
    let findings = wait_for("the doctor's findings", || {
        let (_, findings) = as_holder(&cluster, root_dir.to_str().unwrap(), "doctor");
        findings.contains("only one node").then_some(findings)
    });
    assert!(!findings.contains("expire"), "{findings}");

    // The record of a year would hide that the successor expires in a week.
    as_root(&cluster, "cert client root --out short --valid-for 7d");
    let (code, text) = as_holder(&cluster, "administrator", "cert renew");
    assert!(code != 0 && text.contains("would expire earlier"), "{text}");

    let renewals = as_root(&cluster, "audit --by shop");
    let serial = renewals.split("\tcert-renew\t").nth(1).unwrap().trim_start();
    let serial = u64::from_str_radix(&serial[..16], 16).unwrap();
    let config = secure::config(&cluster.directory().join("shop"), Some(&identity("shop")));
    let mut holder = Client::with_config([cluster.client_address(1)], config).unwrap();
    assert!(holder.change_keyring(KeyringCommand::Extend { serial, expires_at: 0 }).is_ok());
    assert!(holder.change_keyring(KeyringCommand::Extend { serial, expires_at: 1 << 40 }).is_err());

    fs::write(cluster.directory().join("original.pem"), original).unwrap();
    as_root(&cluster, "cert revoke original.pem");
    for words in ["put shop/k v", "cert renew"] {
        assert_ne!(as_holder(&cluster, "shop", &format!("--timeout 2s {words}")).0, 0);
    }

    // Whoever has stolen the old CA must not get a certificate from the new one.
    let mut root = secure::root(&cluster, 1);
    root.change_keyring(KeyringCommand::Rotate).unwrap();
    secure::wait_for_stage(&mut root, KeyringStage::Trusted);
    let (code, text) = as_holder(&cluster, "other", "cert renew");
    assert!(code != 0 && text.contains("its CA is being rotated"), "{text}");
}

#[test]
fn a_login_renews_no_certificate() {
    let cluster = secure_cluster(&[]);
    add_team(&mut secure::root(&cluster, 1), "shop");

    let mut config = secure::config(&secure::credentials(&cluster, 1), None);
    config.credentials = Some(kv_client::Credentials::password("shop", PASSWORD));
    let mut shop = Client::with_config([cluster.client_address(1)], config).unwrap();

    assert!(shop.renew_certificate().unwrap_err().rpc_error().unwrap().is_denial());
    assert!(shop.change_keyring(KeyringCommand::Extend { serial: 1, expires_at: 1 }).is_err());
}
