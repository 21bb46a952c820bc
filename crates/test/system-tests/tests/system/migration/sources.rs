//! Sources that are hard to mirror: they compact, limit their responses, or have odd data.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use crossbeam_channel::bounded;
use kv_client::Client;
use kv_proto::standby::{Exposure, Notes, Step};
use kv_proto::{Compact, Put, Revision, Transaction};
use kv_testkit::{Cluster, Process, TIMEOUT, programs, run, users, wait_for, wait_until};

use super::mirror::{EQUAL, Stores};
use super::scripted_mirror::ScriptedMirror;
use super::source_proxy::{OVERSIZED_KEY, Read, SourceProxy};

const KEYS: usize = 300;

/// Leaves no history, from which the mirror could replay the keys instead of reading them.
fn fill(stores: &Stores, prefix: &str, count: usize, value_bytes: usize) {
    let mut client = stores.source.client();
    let keys: Vec<_> = (0..count).map(|number| format!("{prefix}/{number:03}")).collect();
    let value = vec![b'v'; value_bytes];

    for keys in keys.chunks((1_000_000 / value_bytes).min(100)) {
        let puts: Vec<_> = keys.iter().map(|key| Put::new(key.as_bytes(), &value).into()).collect();
        let revision = client.transaction(&Transaction::new([], puts)).unwrap().header.revision;
        client.compact(Compact::Revision(revision)).unwrap();
    }
}

fn mirror_through(stores: &Stores, proxy: &SourceProxy) -> Process {
    let flags = ["--from-etcd", &proxy.address, "--compare-every=100ms"];
    Process::spawn(stores.command().args(flags))
}

/// Returns a hook that changes keys on both sides of every page, and compacts so that no revision
/// lasts for two pages.
fn churn(source: &Cluster) -> impl Fn(Read) + use<> {
    let state = Mutex::new((source.client(), 0, None));
    move |_| {
        let (client, round, previous) = &mut *state.lock().unwrap();
        *round += 1;
        let [early, late] = [*round % KEYS, KEYS - 1 - *round % KEYS];

        // The test may have ended, and stopped the source.
        let _ = client.put(format!("key/{early:03}").as_bytes(), b"changed");
        let _ = client.delete(format!("key/{late:03}").as_bytes());
        let Ok(put) = client.put(format!("key/{late:03}/new").as_bytes(), b"new") else { return };
        if let Some(revision) = previous.replace(put.header.revision) {
            let _ = client.compact(Compact::Revision(revision));
        }
    }
}

#[test]
fn a_source_that_compacts_between_any_two_pages_is_copied_and_compared() {
    let stores = Stores::start();
    fill(&stores, "key", KEYS, 30_000);
    let proxy = SourceProxy::start(stores.source.client_address(1), churn(&stores.source));

    let mut mirror = mirror_through(&stores, &proxy);
    wait_until("two comparisons", || mirror.log().matches(EQUAL).count() >= 2);
    assert!(!mirror.log().contains("differ"), "{}", mirror.log());
    mirror.kill();

    // The test's own comparison does not depend on the mirror's.
    let _mirror = stores.mirror();
    stores.assert_equal_at(stores.put("last", "1"));
}

#[test]
fn a_comparison_under_writes_and_compactions_finds_exactly_the_real_differences() {
    let stores = Stores::start();
    fill(&stores, "key", KEYS, 30_000);
    stores.mirror().kill();

    let follow = Step::Follow { part: 0 };
    stores.inject(&follow, stores.put("a", "right"), "a", "wrong");
    stores.inject(&follow, stores.put("key/150/missing", "1"), "z/extra", "1");
    stores.inject(&follow, stores.put("b", "1"), "b", "1");

    let proxy = SourceProxy::start(stores.source.client_address(1), churn(&stores.source));
    proxy.limit_pages(3 << 20);
    let mirror = mirror_through(&stores, &proxy);
    mirror.wait_for_log("z/extra: present only in the new store");
    for finding in ["3 keys differ", "a: its value", "key/150/missing: missing from"] {
        assert!(mirror.log().contains(finding), "{}", mirror.log());
    }
}

#[test]
fn a_copy_outlasts_the_connection_of_its_watch() {
    let stores = Stores::start();
    fill(&stores, "key", KEYS, 10);

    let (reached, is_reached) = bounded(1);
    let (proceed, may_proceed) = bounded::<()>(0);
    let churn = churn(&stores.source);
    let pages = AtomicUsize::new(0);
    let proxy = SourceProxy::start(stores.source.client_address(1), move |read| {
        if !matches!(read, Read::Page { is_current: true }) {
            // This ends the attempt to read a past revision, which needs no watch.
            churn(read);
        } else if pages.fetch_add(1, Ordering::SeqCst) == 3 {
            let _ = reached.try_send(());
            let _ = may_proceed.recv();
        }
    });

    let mirror = mirror_through(&stores, &proxy);
    is_reached.recv_timeout(TIMEOUT).unwrap();
    stores.put("key/040", "before");
    // A watch that fails within its first second is not resumed.
    thread::sleep(Duration::from_secs(1));
    proxy.disconnect();
    let deleted = stores.source.client().delete(b"key/050").unwrap().header.revision;
    drop(proceed);

    mirror.wait_for_log(EQUAL);
    assert!(!mirror.log().contains("warning"), "{}", mirror.log());
    stores.assert_equal_at(deleted);
}

#[test]
fn small_values_do_not_lead_to_a_huge_page_of_large_ones_and_a_rejected_page_shrinks() {
    let stores = Stores::start();
    // These keys have the maximum length, so no valid key is the successor of a page's last one.
    fill(&stores, &"r".repeat(4092), KEYS, 10);
    // A smaller source is harmless, and is copied at a fixed revision, in long pages.
    fill(&stores, "secrets", 170, 100_000);
    let proxy = SourceProxy::start(stores.source.client_address(1), drop);
    let check = || {
        let mut command = programs::cli(&stores.standby.endpoints());
        let (code, out, said) =
            run(command.args(["migrate", "check", "--from-etcd", &proxy.address]));
        assert!(code == Some(0) && out.contains("470, with"), "{out}{said}");
    };

    check();
    assert!(proxy.largest_page_bytes() < 4 << 20, "{}", proxy.largest_page_bytes());

    proxy.limit_pages(1 << 20);
    check();
    mirror_through(&stores, &proxy).wait_for_log(EQUAL);
    assert!(proxy.largest_page_bytes() < 5 << 20, "{}", proxy.largest_page_bytes());
}

#[test]
fn an_import_needs_few_requests_for_its_one_revision_and_shrinks_a_rejected_page() {
    let stores = Stores::start();
    fill(&stores, "key", 3000, 100);
    let pages = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&pages);
    let proxy = SourceProxy::start(stores.source.client_address(1), move |_| {
        counted.fetch_add(1, Ordering::SeqCst);
    });
    proxy.limit_pages(300_000);

    let mut command = programs::cli(&stores.standby.endpoints());
    let (code, _, said) = run(command.args(["import", "--now", "--from-etcd", &proxy.address]));
    assert_eq!(code, Some(0), "{said}");
    // Short pages would take 94 requests for the values alone.
    assert!(pages.load(Ordering::SeqCst) < 50, "{pages:?}");
}

#[test]
fn the_check_reports_no_compaction_beyond_its_revision() {
    let stores = Stores::start();
    fill(&stores, "key", KEYS, 10);
    let proxy = SourceProxy::start(stores.source.client_address(1), churn(&stores.source));

    let mut command = programs::cli(&stores.standby.endpoints());
    command.args(["migrate", "check", "-o", "json", "--from-etcd", &proxy.address]);
    let report: serde_json::Value = serde_json::from_str(&run(&mut command).1).unwrap();
    let [oldest, current] = ["oldest_revision", "revision"].map(|it| report[it].as_u64().unwrap());
    assert!(oldest <= current, "{report}");
}

#[test]
fn a_promoted_cluster_is_mirrored_before_its_first_write() {
    let stores = Stores::start();
    let mut source = ScriptedMirror::attach(stores.source.client());
    source.finish_copy(2, &[(2, "a", Some("1"))]);
    source.send(Step::Promote { revision: Revision::new(1000) });
    stores.mirror().kill();

    let mirror = stores.mirror();
    stores.assert_equal_at(stores.put("b", "1"));
    stores.assert_equal_at(Revision::new(1000));
    assert!(!mirror.log().contains("copying"), "{}", mirror.log());
}

#[test]
fn no_value_is_copied_while_the_users_are_known_to_be_outdated() {
    let stores = Stores::start();
    let (reached, is_reached) = bounded(1);
    let (proceed, may_proceed) = bounded::<()>(0);
    let proxy = SourceProxy::start(stores.source.client_address(1), move |read| {
        if let Read::Snapshot = read {
            let _ = reached.try_send(());
            let _ = may_proceed.recv();
        }
    });
    let mirror = Process::spawn(stores.command().args(["--from-etcd", &proxy.address]));
    mirror.wait_for_log(EQUAL);

    users::add_users(&stores.source);
    is_reached.recv_timeout(TIMEOUT).unwrap();
    let secret = stores.put("secret", "1");

    // The mirror keeps its turn with empty steps, each of which could have brought the value.
    let position = stores.state().position;
    wait_until("two steps", || stores.state().position >= position + 2);
    assert!(stores.standby.client().get(b"secret").unwrap().reply.is_none());

    drop(proceed);
    stores.assert_equal_at(secret);
    assert!(!stores.standby.client().users().unwrap().is_empty(), "no user was copied");
}

#[test]
fn the_standby_requires_a_login_before_the_users_are_downloaded() {
    let stores = Stores::start();
    stores.put("ann/key", "1");
    let (reached, is_reached) = bounded(1);
    let (proceed, may_proceed) = bounded::<()>(0);
    let proxy = SourceProxy::start(stores.source.client_address(1), move |read| {
        if let Read::Snapshot = read {
            let _ = reached.try_send(());
            let _ = may_proceed.recv();
        }
    });
    let mirror = || {
        let mut command = stores.command();
        command.args(["--from-etcd", &proxy.address, "--etcd-user=root"]);
        Process::spawn(command.env("ETCDCTL_PASSWORD", users::PASSWORD))
    };
    mirror().wait_for_log(EQUAL);

    users::enable_auth(&stores.source);
    let mut interrupted = mirror();
    is_reached.recv_timeout(TIMEOUT).unwrap();
    let denial = stores.standby.client().get(b"ann/key").unwrap_err();
    assert!(denial.rpc_error().unwrap().needs_login());

    // The next mirror can still log in, and knows that the users are incomplete.
    interrupted.kill();
    drop(proceed);
    mirror().wait_for_log(EQUAL);
    let mut ann = Client::with_config(stores.standby.endpoints(), users::config("ann")).unwrap();
    assert!(ann.get(b"ann/key").unwrap().reply.is_some());
}

#[test]
fn a_mirror_through_a_grpc_proxy_leaves_the_cluster_new() {
    let stores = Stores::start();
    let proxy = SourceProxy::start(stores.source.client_address(1), drop);
    proxy.hide_members();

    let (code, _, said) = run(stores.command().args(["--from-etcd", &proxy.address]));
    assert!(code == Some(2) && said.contains("etcd's own client URLs"), "{said}");
    stores.mirror();
}

#[test]
fn no_value_overtakes_a_change_of_the_users_during_a_copy_or_a_download() {
    let stores = Stores::start();
    fill(&stores, "key", KEYS, 10);

    let (reached, is_reached) = bounded(1);
    let (proceed, may_proceed) = bounded::<()>(0);
    let churn = churn(&stores.source);
    let pages = AtomicUsize::new(0);
    let proxy = SourceProxy::start(stores.source.client_address(1), move |read| match read {
        // This ends the attempt to read a past revision.
        Read::Page { is_current: false } => churn(read),
        Read::Page { .. } if pages.fetch_add(1, Ordering::SeqCst) > 0 => {}
        _ => {
            let _ = reached.try_send(());
            let _ = may_proceed.recv();
        }
    });
    let _mirror = Process::spawn(stores.command().args(["--from-etcd", &proxy.address]));

    // The first change falls into the copy, and the second into the download of the first.
    is_reached.recv_timeout(TIMEOUT).unwrap();
    let mut last = Revision::FRESH;
    for name in ["ann", "bob"] {
        stores.source.client().add_user(name, None).unwrap();
        last = stores.put(name, "secret");
        proceed.send(()).unwrap();

        is_reached.recv_timeout(TIMEOUT).unwrap();
        let pair = stores.standby.client().get(name.as_bytes()).ok().and_then(|it| it.reply);
        assert!(pair.is_none(), "{name}");
    }

    drop(proceed);
    stores.assert_equal_at(last);
}

#[test]
fn a_change_that_did_not_fit_is_logged_and_remembered_across_restarts() {
    let mut stores = Stores::start();
    let mut source = stores.source.client();
    source.put(OVERSIZED_KEY, b"1").unwrap();
    source.delete(OVERSIZED_KEY).unwrap();
    let seen = |stores: &Stores| etcd_migrate::misfits::seen(&mut stores.standby.client()).unwrap();
    assert_eq!(seen(&stores), Vec::<String>::new());

    let proxy = SourceProxy::start(stores.source.client_address(1), drop);
    let mut mirror = mirror_through(&stores, &proxy);
    mirror.wait_for_log("the key has 5000 bytes, and the limit is 4096");
    mirror.wait_for_log(EQUAL);
    mirror.kill();
    assert!(matches!(&seen(&stores)[..], [it] if it.contains("5000") && it.contains("4096")));

    // A new mirror learns it from the node, and then the restarted node from that mirror.
    let mirror = Process::spawn(stores.command().arg("--allow-more-open"));
    let address = stores.standby.client_address(1);
    wait_for("the inspection", || {
        let answer = stores.standby.client().standby_node(&address, Notes::default()).ok()?;
        answer.reply.notes.exposure.filter(|it| *it == Exposure::Allowed)
    });
    mirror.wait_for_log(EQUAL);
    stores.standby.stop(1);
    stores.standby.restart(1);

    // The note does not wait for the next inspection, only for the first steps of the mirror.
    for key in ["a", "b", "c"] {
        stores.assert_equal_at(stores.put(key, "1"));
    }
    assert!(matches!(&seen(&stores)[..], [it] if it.contains("restart every node")));
}

#[test]
fn any_user_can_read_the_notes_but_only_root_can_add_to_them() {
    let cluster = Cluster::start(1);
    let root = users::enable_auth(&cluster);
    let ann = Client::with_config(cluster.endpoints(), users::config("ann")).unwrap();
    let address = cluster.client_address(1);
    let mut notes = Notes::default();
    notes.oversized_key_bytes = 5000;

    assert!(cluster.client().standby_node(&address, Notes::default()).is_err());
    assert!(ann.standby_node(&address, notes).unwrap_err().rpc_error().unwrap().is_denial());
    root.standby_node(&address, notes).unwrap();
    assert_eq!(ann.standby_node(&address, Notes::default()).unwrap().reply.notes, notes);
}
