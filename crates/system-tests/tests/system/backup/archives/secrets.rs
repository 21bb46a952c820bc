//! A secure cluster: its keys stay out of the archive, and all its entries still replay.

use std::fs;

use kv_client::{Client, Credentials};
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::keyring::{KeyringCommand, Stage};
use kv_proto::log_feed::{EntryContent, LogCall, LogEntry};
use kv_proto::{ClusterCommand, LogCommand, Rpc, RpcReply};
use kv_testkit::{TIMEOUT, run, wait_for_ok};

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
    let flags = |user| ["--cacert", ca.to_str().unwrap(), "--user", user];
    let (code, _, said) =
        run(archive.command("run", &flags("ann:hers")).args(["--endpoints", &url]));
    assert!(code == Some(6) && said.contains("needs the role root"), "{said}");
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
    wait_for_stage(&mut client, Stage::Trusted);
    keys.extend(authority_keys(&cluster));
    let new = config(&dir, Some(&issue(&cluster, &mut client, ROOT).0));
    let mut client = Client::with_config([&address], new.clone()).unwrap();
    client.change_keyring(KeyringCommand::FinishRotation).unwrap();
    wait_for_stage(&mut client, Stage::Settled);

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
    let mut archiver = archive.start(&url, &["--credentials", dir.to_str().unwrap()]);
    archive.wait_for(revision);
    archiver.stop();

    let restored = archive.restore_revision(revision).unwrap();

    // `kv-server restore` recognises the backup of a secure cluster by the IDs of its CAs.
    let summary = kv_store::snapshot::verify(&mut fs::File::open(&restored.file).unwrap()).unwrap();
    assert!(!summary.authorities.is_empty(), "{summary:?}");
}
