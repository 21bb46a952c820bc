//! A secure cluster: its keys stay out of the archive, and all its entries still replay.

use std::fs;

use kv_client::{Client, Credentials};
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::keyring::{KeyringCommand, KeyringStage};
use kv_proto::log_feed::{EntryContent, LogCall, LogEntry};
use kv_proto::{ClusterCommand, LogCommand, Rpc, RpcReply, Setting};
use kv_testkit::users::enable_auth;
use kv_testkit::{Cluster, TIMEOUT, programs, rejected, run, wait_for_ok, wait_until};

use super::{Archive, put};
use crate::access::secure::{
    authority_keys, bootstrap, config, credentials, issue, root, wait_for_stage,
};

#[test]
fn logins_revocations_and_a_rotation_replay_without_the_signing_keys() {
    let archive = Archive::new();
    let cluster = bootstrap(1);
    let dir = credentials(&cluster, 1);
    let address = cluster.client_address(1);
    let mut client = root(&cluster, 1);
    client.set_password(ROOT, "secret".into()).unwrap();
    client.add_user("ann", Some("hers".into())).unwrap();

    // This revocation precedes the full backup, which must then carry it in both forms.
    let revoked = issue(&cluster, &mut client, ROOT).1;
    client.change_keyring(KeyringCommand::Revoke { serial: revoked }).unwrap();

    let url = format!("https://{address}");
    let ca = dir.join("ca.crt");
    let flags = |user| ["--cacert", ca.to_str().unwrap(), "--user", user, "--plaintext"];
    let (code, _, said) =
        run(archive.command("run", &flags("ann:hers")).args(["--endpoints", &url]));
    assert!(code == Some(6) && said.contains("the privilege backup"), "{said}");
    let mut archiver = archive.start(&url, &flags("root:secret"));
    archive.wait_for(put(&mut client, "by a certificate"));

    let put_with_token = |key: &str| {
        let mut config = config(&dir, None);
        config.credentials = Some(Credentials::password(ROOT, "secret"));
        let connect = |config| Client::with_config([&address], config).unwrap();
        let token = wait_for_ok("a token", || connect(config.clone()).token());
        config.credentials = Some(Credentials::Token(token));
        put(&mut connect(config), key)
    };
    put_with_token("by the key of the full backup");

    let mut keys = authority_keys(&cluster);
    client.change_keyring(KeyringCommand::Rotate).unwrap();
    wait_for_stage(&mut client, KeyringStage::Trusted);
    keys.extend(authority_keys(&cluster));
    let new = config(&dir, Some(&issue(&cluster, &mut client, ROOT).0));
    let mut client = Client::with_config([&address], new.clone()).unwrap();
    client.change_keyring(KeyringCommand::FinishRotation).unwrap();
    wait_for_stage(&mut client, KeyringStage::Settled);

    put(&mut client, "by the new authority");
    archive.wait_for(put_with_token("by a key from the log"));
    archiver.stop();

    archive.assert_intact();
    let restored = archive.restore(&[]).unwrap();
    assert_eq!(restored.pairs().len(), 4);
    let auth = restored.store.auth();
    assert!(
        auth.is_enabled() && auth.token_key().is_none() && auth.keyring().authorities.is_empty()
    );

    let deadline = kv_client::Deadline::after(TIMEOUT);
    let mut connection = kv_client::Connection::open_with(&address, &new, &deadline).unwrap();
    let mut call = LogCall::default();
    call.after = Some(0);
    call.last = u64::MAX;
    let reply = connection.call(Rpc::Log(Box::new(call)), &deadline).unwrap().reply;
    let RpcReply::Log(log) = reply else { panic!("{reply:?}") };

    let token_keys = LogEntry::decode_all(&log.entries).filter_map(|entry| {
        let EntryContent::Command(command) = entry.unwrap().content else { return None };
        match LogCommand::decode(command).unwrap() {
            LogCommand::Cluster(ClusterCommand::Auth(AuthCommand::ProvideTokenKey(key))) => {
                Some(key)
            }
            _ => None,
        }
    });
    let are_redacted: Vec<_> =
        token_keys.map(|key| key.expose().starts_with("redacted ")).collect();
    assert!(are_redacted.len() >= 2 && !are_redacted.contains(&false));

    let files = archive.objects("/full/").into_iter().map(|it| archive.path(&it));
    let contents = files.chain([restored.file.clone()]).map(|it| fs::read(it).unwrap());
    for bytes in contents.chain([log.entries]) {
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.contains("BEGIN CERTIFICATE") && !text.contains("PRIVATE KEY"));
        assert!(keys.len() >= 4 && keys.iter().all(|key| !text.contains(key)));
    }
}

#[test]
fn a_restore_that_replays_no_entry_is_still_secure() {
    let archive = Archive::new();
    let cluster = bootstrap(1);
    let revision = put(&mut root(&cluster, 1), "before the full backup");
    let dir = credentials(&cluster, 1);
    let url = format!("https://{}", cluster.client_address(1));
    let mut archiver =
        archive.start(&url, &["--credentials", dir.to_str().unwrap(), "--plaintext"]);
    archive.wait_for(revision);
    archiver.stop();

    let restored = archive.restore_revision(revision).unwrap();

    // `kv-server restore` recognises the backup of a secure cluster by the IDs of its CAs.
    let summary = kv_store::snapshot::verify(&mut fs::File::open(&restored.file).unwrap()).unwrap();
    assert!(!summary.authorities.is_empty(), "{summary:?}");
}

#[test]
fn a_new_archive_of_a_cluster_with_tls_or_users_needs_a_recipient() {
    let secure = bootstrap(1);
    let dir = credentials(&secure, 1);
    let with_users = Cluster::start(1);
    with_users.client().add_user("ann", Some("hers".into())).unwrap();

    let url = format!("https://{}", secure.client_address(1));
    for (mut client, endpoints, flags) in [
        (root(&secure, 1), url, &["--credentials", dir.to_str().unwrap()][..]),
        (with_users.client(), with_users.client_address(1), &[]),
    ] {
        let mut archive = Archive::new();
        let (code, said) =
            rejected(archive.command("run", flags).args(["--endpoints", &endpoints]));
        assert!(code == Some(2) && said.contains("--recipient"), "{said}");
        assert_eq!(fs::read_dir(&archive.url).unwrap().count(), 0);
        assert_eq!(client.settings().unwrap().reply[0].get(Setting::BackupMaxAge), None);

        archive.encrypt();
        let _archiver = archive.start(&endpoints, flags);
        archive.wait_for(put(&mut client, "encrypted"));
    }
}

#[test]
fn an_archiver_with_a_login_needs_a_recipient_before_the_cluster_has_users() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);

    let flags = ["--user=backup:pw", "--endpoints", &cluster.client_address(1)];
    let (code, said) = rejected(&mut archive.command("run", &flags));
    assert!(code == Some(2) && said.contains("--recipient"), "{said}");
}

#[test]
fn plaintext_contradicts_a_recipient_only_if_it_is_true() {
    let archive = Archive::new();
    for (value, reason) in [("true", "--plaintext"), ("false", "age1")] {
        let mut command = archive.command("run", &["--recipient=mistyped"]);
        let (code, said) = rejected(command.env("KV_BACKUP_PLAINTEXT", value));
        assert!(code == Some(2) && said.contains(reason), "{said}");
    }
}

#[test]
fn a_plaintext_archive_continues_and_fails_doctor_until_the_operator_has_chosen() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    archive.follow(&cluster, &[]).stop();

    let mut client = enable_auth(&cluster);
    client.add_user("backup", Some("pw".into())).unwrap();
    client
        .change_auth(AuthCommand::GrantRole { user: "backup".into(), role: ROOT.into() })
        .unwrap();
    let is_reported = || {
        let mut doctor = programs::cli(&cluster.endpoints());
        let said = run(doctor.args(["--user=backup:pw", "-o", "json", "doctor"])).1;
        let report: serde_json::Value = serde_json::from_str(&said).unwrap_or_default();
        report["findings"].is_array().then(|| report["findings"].to_string().contains("encrypted"))
    };

    let mut archiver = archive.start(&cluster.client_address(1), &["--user=backup:pw"]);
    archive.wait_for(put(&mut client, "continued"));
    wait_until("the finding", || is_reported() == Some(true));
    archiver.stop();

    let _archiver = archive.start(&cluster.client_address(1), &["--user=backup:pw", "--plaintext"]);
    wait_until("no finding", || is_reported() == Some(false));
    assert_eq!(archive.series().len(), 1);
}
