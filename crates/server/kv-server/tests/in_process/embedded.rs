//! The embedded store. If it exited the process, it would take all other tests with it.

use std::fs;
use std::time::Duration;

use kv_client::{Config, Credentials, Kv, Watch};
use kv_proto::auth::AuthCommand;
use kv_server::Embedded;
use kv_testkit::{TIMEOUT, wait_for};
use tempfile::TempDir;

fn client(store: &Embedded) -> Kv {
    store.kv().and_options(kv_client::Options { timeout: TIMEOUT })
}

#[test]
fn temporary_stores_have_all_features_at_once_are_separate_and_leave_nothing() {
    let one = Embedded::temporary().unwrap();
    let other = Embedded::temporary().unwrap();
    let kv = client(&one);
    let mut watcher = kv.watch(Watch::prefix(b"job/")).unwrap();
    let held = kv.lock("job", Duration::from_hours(1)).unwrap();
    assert_eq!(&*watcher.next().unwrap().unwrap().kv.key, held.key());
    // Larger than a segment of its log.
    kv.put("large", vec![7; 1 << 20]).unwrap();
    assert_eq!(client(&other).count(""), Ok(0));
    held.release().unwrap();
    let dir = one.data_dir().to_owned();
    one.stop().unwrap();
    assert!(!dir.exists());
}

#[test]
fn a_directory_keeps_its_keys_and_users_and_has_one_store_at_a_time() {
    let folder = TempDir::new().unwrap();
    let dir = folder.path().join("new/data");
    let first = Embedded::open(&dir).unwrap();
    client(&first).put("colour", "green").unwrap();
    let error = Embedded::open(&dir).unwrap_err().to_string();
    assert!(error.contains("in use"), "{error}");
    client(&first).with(|client| {
        client.add_user("root", Some("secret".into())).unwrap();
        client.change_auth(AuthCommand::AddRole { name: "root".into() }).unwrap();
        let grant = AuthCommand::GrantRole { user: "root".into(), role: "root".into() };
        client.change_auth(grant).and_then(|_| client.change_auth(AuthCommand::Enable)).unwrap();
    });
    drop(first);

    let second = Embedded::open(&dir).unwrap();
    assert!(client(&second).get("colour").unwrap_err().rpc_error().unwrap().is_denial());
    let mut config = Config::default().with_timeout(TIMEOUT);
    config.credentials = Some(Credentials::password("root", "secret"));
    let root = Kv::with_config([second.address().to_string()], config).unwrap();
    assert_eq!(&*root.get("colour").unwrap().unwrap().value, b"green");
}

#[test]
fn a_store_that_fails_reports_why_and_the_process_continues() {
    let store = Embedded::temporary().unwrap();
    fs::remove_file(store.data_dir().join("state.manifest")).unwrap();
    let failure = wait_for("the failure", || store.failure());
    assert!(failure.to_string().contains("state.manifest"), "{failure}");
    let kv = store.kv().and_options(kv_client::Options { timeout: Duration::from_millis(100) });
    assert!(kv.put("late", "").unwrap_err().is_temporary());
    assert_eq!(store.stop(), Err(failure));
}
