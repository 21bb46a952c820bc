//! The login of an archiver that runs for long.

use std::fs;
use std::process::Stdio;

use kv_client::{Client, Config, Credentials};
use kv_proto::Setting;
use kv_proto::auth::{AuthCommand, ROOT};

use super::{Archive, put, set};
use crate::cli::{command, kv_cli};
use crate::node::{Cluster, TIMEOUT, wait_for};

/// Enables authentication, and returns a client of root.
fn with_users(cluster: &Cluster) -> Client {
    let mut client = cluster.client();
    for user in [ROOT, "backup"] {
        client.add_user(user, Some("first".into())).unwrap();
        client
            .change_auth(AuthCommand::GrantRole { user: user.into(), role: ROOT.into() })
            .unwrap();
    }
    client.change_auth(AuthCommand::Enable).unwrap();
    let mut config = Config::default().with_timeout(TIMEOUT);
    config.credentials = Some(Credentials::password(ROOT, "first"));
    Client::with_config([cluster.client_address(1)], config).unwrap()
}

#[test]
fn a_new_password_is_read_from_its_file_without_a_restart() {
    let Some(archive) = Archive::new() else { return };
    let cluster = Cluster::start(1);
    let (mut root, file) = (with_users(&cluster), cluster.folder().join("password"));
    fs::write(&file, "first").unwrap();
    let flags = ["--user", "backup", "--password-file", file.to_str().unwrap()];
    let archiver = archive.start(&cluster.client_address(1), &flags);
    archive.wait_for(put(&mut root, "before"));
    root.set_password("backup", "second".into()).unwrap();
    archiver.wait_until_it_says("trying again");
    fs::write(&file, "second").unwrap();
    archive.wait_for(put(&mut root, "after"));
}

#[test]
fn a_saved_login_stays_valid_while_the_archiver_runs() {
    let (Some(archive), Some(cli)) = (Archive::new(), kv_cli()) else { return };
    let mut cluster = Cluster::start(1);
    let mut root = with_users(&cluster);
    set(&mut root, Setting::AuthTokenTtl, 20_000);
    let mut login = command(&cli, &[cluster.client_address(1)]);
    login
        .env("XDG_STATE_HOME", archive.dir.path().join(".local/state"))
        .env("KV_PASSWORD", "first");
    assert!(login.args(["login", "backup"]).stdout(Stdio::null()).status().unwrap().success());
    let saved = || fs::read(archive.dir.path().join(".local/state/kv-cli/logins.json")).unwrap();
    let _archiver = archive.start(&cluster.client_address(1), &[]);
    let (mut token, start) = (saved(), std::time::Instant::now());
    // Until the first token has expired, and the last one is fresh.
    while start.elapsed().as_secs() < 21 {
        token = wait_for("a renewal", || Some(saved()).filter(|it| *it != token));
    }
    cluster.kill(1);
    cluster.restart(1);
    archive.wait_for(put(&mut root, "after"));
}
