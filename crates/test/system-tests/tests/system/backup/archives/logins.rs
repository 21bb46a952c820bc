//! The login of an archiver that runs for long.

use std::fs;

use kv_client::Client;
use kv_proto::Setting;
use kv_proto::auth::{AuthCommand, ROOT};
use kv_testkit::users::enable_auth;
use kv_testkit::{Cluster, programs, run, wait_for};

use super::{Archive, put};

/// Enables authentication, adds the archiver's user, and returns a client of root.
fn with_users(cluster: &Cluster) -> Client {
    let mut root = enable_auth(cluster);
    root.add_user("backup", Some("first".into())).unwrap();
    root.change_auth(AuthCommand::GrantRole { user: "backup".into(), role: ROOT.into() }).unwrap();
    root
}

#[test]
fn a_new_password_is_read_from_its_file_without_a_restart() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut root = with_users(&cluster);
    let file = cluster.directory().join("password");
    fs::write(&file, "first").unwrap();
    let flags = ["--user", "backup", "--password-file", file.to_str().unwrap(), "--plaintext"];
    let archiver = archive.start(&cluster.client_address(1), &flags);
    archive.wait_for(put(&mut root, "before"));

    root.set_password("backup", "second".into()).unwrap();
    archiver.wait_for_log("trying again");

    fs::write(&file, "second").unwrap();
    archive.wait_for(put(&mut root, "after"));
}

#[test]
fn a_saved_login_stays_valid_while_the_archiver_runs() {
    let archive = Archive::new();
    let mut cluster = Cluster::start(1);
    cluster.set(Setting::AuthTokenTtl, 20_000);
    let mut root = with_users(&cluster);

    let mut login = programs::cli(&cluster.endpoints());
    login
        .env("XDG_STATE_HOME", archive.dir.path().join(".local/state"))
        .env("KV_PASSWORD", "first");
    let (code, _, error) = run(login.args(["login", "backup"]));
    assert_eq!(code, Some(0), "{error}");

    let saved = || fs::read(archive.dir.path().join(".local/state/kv-cli/logins.json")).unwrap();
    let _archiver = archive.start(&cluster.client_address(1), &["--plaintext"]);
    let mut token = saved();
    let start = std::time::Instant::now();
    // Waits until the first token has expired, and the saved token has just been renewed.
    while start.elapsed().as_secs() < 21 {
        token = wait_for("a renewal", || Some(saved()).filter(|it| *it != token));
    }

    cluster.kill(1);
    cluster.restart(1);
    archive.wait_for(put(&mut root, "after"));
}
