//! What the callers of one client share: the connection, its traffic, and the renewals of leases.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use kv_client::{Compact, Kv, Lease, Options, Update, Watch};
use kv_proto::auth::{AuthCommand, Permission, Right};
use kv_testkit::faults::Uplink;
use kv_testkit::programs::SHORT_TIMING;
use kv_testkit::users::{PASSWORD, config, enable_auth};
use kv_testkit::{Cluster, TIMEOUT, wait_for, wait_for_ok};

/// The network between a client and its node.
#[derive(Default)]
struct Network {
    delay_millis: AtomicU64,
    is_cut: AtomicBool,
    has_dropped: AtomicBool,
    connections: AtomicU64,
    bytes: AtomicU64,
}

impl Network {
    fn carry(&self, mut from: &TcpStream, mut to: &TcpStream) {
        let mut bytes = vec![0; 1 << 16];
        while let Ok(length @ 1..) = from.read(&mut bytes) {
            self.bytes.fetch_add(length as u64, SeqCst);
            thread::sleep(Duration::from_millis(self.delay_millis.load(SeqCst)));
            if self.is_cut.load(SeqCst) {
                self.has_dropped.store(true, SeqCst);
                break;
            }
            if to.write_all(&bytes[..length]).is_err() {
                break;
            }
        }
        _ = to.shutdown(Shutdown::Both);
    }

    fn traffic(&self, work: impl FnOnce()) -> u64 {
        let before = self.bytes.load(SeqCst);
        work();
        self.bytes.load(SeqCst) - before
    }
}

/// Returns a node, and a client that reaches it only through the network.
fn relayed() -> (Cluster, Kv, Arc<Network>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let outside = listener.local_addr().unwrap().to_string();
    let flags = [&["--client-advertise", &outside][..], &SHORT_TIMING].concat();
    let cluster = Cluster::in_process_with(1, &flags);

    let inside = cluster.client_address(1);
    let network = Arc::new(Network::default());
    let shared = Arc::clone(&network);
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept()
            && let Ok(node) = TcpStream::connect(&inside)
        {
            let network = Arc::clone(&shared);
            network.connections.fetch_add(1, SeqCst);
            _ = (client.set_nodelay(true), node.set_nodelay(true));
            thread::spawn(move || {
                thread::scope(|scope| {
                    scope.spawn(|| network.carry(&client, &node));
                    network.carry(&node, &client);
                });
            });
        }
    });

    let kv = Kv::with_options([outside], Options { timeout: TIMEOUT }).unwrap();
    kv.put("up", "").unwrap();
    (cluster, kv, network)
}

/// Waits until a lease lives longer than it did.
fn await_renewal(lease: &Lease) {
    let mut last = lease.remaining();
    wait_for("a renewal", || {
        (std::mem::replace(&mut last, lease.remaining()) < last).then_some(())
    });
}

#[test]
fn a_caller_with_a_short_timeout_does_not_close_the_connection_of_the_others() {
    const ROUNDS: u64 = 6;
    let (_cluster, kv, network) = relayed();
    let hasty = kv.and_options(Options { timeout: Duration::from_millis(200) });
    network.delay_millis.store(150, SeqCst);
    for _ in 0..ROUNDS {
        hasty.get("up").unwrap_err();
        kv.get("up").unwrap();
    }
    // A busy machine may stall for long enough once.
    assert!(network.connections.load(SeqCst) < ROUNDS / 2);
}

#[test]
fn a_lease_is_renewed_with_its_own_timeout() {
    let (_cluster, kv, network) = relayed();
    let hasty = kv.and_options(Options { timeout: Duration::from_millis(300) });
    // The short timeout is the subject, and a single disk sync can exceed it.
    let _first = wait_for_ok("a lease", || hasty.lease(Duration::from_mins(1)));
    let _short = kv.lease(Duration::from_secs(1)).unwrap();
    let lease = kv.lease(Duration::from_secs(15)).unwrap();
    network.delay_millis.store(250, SeqCst);
    await_renewal(&lease);
}

#[test]
fn a_lease_is_renewed_although_the_renewal_of_another_one_is_denied() {
    let cluster = Cluster::in_process(1);
    let mut root = enable_auth(&cluster);
    let role = || "keeper".to_owned();
    root.add_user("keeper", Some(PASSWORD.into())).unwrap();
    root.change_auth(AuthCommand::AddRole { name: role() }).unwrap();
    root.change_auth(AuthCommand::GrantRole { user: role(), role: role() }).unwrap();
    let permission = Permission::prefix(Right::ReadWrite, b"old/");
    root.change_auth(AuthCommand::GrantPermission { role: role(), permission }).unwrap();
    let kv = Kv::with_config([cluster.client_address(1)], config("keeper")).unwrap();
    // Both are due at the same time.
    let [denied, lease] = [(); 2].map(|()| kv.lease(Duration::from_secs(9)).unwrap());
    kv.put_leased("old/key", "", &denied).unwrap();
    let key = "old/".into();
    let range_end = "old0".into();
    root.change_auth(AuthCommand::RevokePermission { role: role(), key, range_end }).unwrap();
    await_renewal(&lease);
}

#[test]
fn the_traffic_of_a_semaphore_grows_like_that_of_a_lock() {
    const WAITERS: u64 = 100;
    let (cluster, kv, network) = relayed();
    let direct = cluster.kv();
    let [lock, semaphore] = [1, 2].map(|permits| {
        let name = format!("s{permits}");
        let acquire = || kv.semaphore(&name, permits, 5 * TIMEOUT).unwrap();
        network.traffic(|| {
            thread::scope(|scope| {
                let gate: Vec<_> = (0..permits).map(|_| acquire()).collect();
                (0..WAITERS).for_each(|_| _ = scope.spawn(|| acquire().release().unwrap()));
                let all = WAITERS + permits as u64;
                wait_for("all to wait", || (direct.count(&name) == Ok(all)).then_some(()));
                drop(gate);
            });
        })
    });
    assert!(semaphore < 4 * lock, "{semaphore} bytes with two permits, and {lock} with one");
}

#[test]
fn a_slow_reader_receives_the_history_about_once() {
    const EVENTS: usize = 200;
    let (_cluster, kv, network) = relayed();
    let value = vec![7; 100_000];
    let first = kv.revision().unwrap().next();
    (0..EVENTS).for_each(|_| _ = kv.put("key", &value).unwrap());
    let received = network.traffic(|| {
        let watcher = kv.watch(Watch::key("key").from_revision(first)).unwrap();
        for (event, revision) in watcher.take(EVENTS).zip(first.get()..) {
            assert_eq!(event.unwrap().kv.mod_revision.get(), revision);
            thread::sleep(Duration::from_millis(10));
        }
    });
    assert!(received < (EVENTS * value.len() * 3 / 2) as u64, "{received}");
}

#[test]
fn a_follower_of_keys_lists_them_again_after_a_compaction() {
    let (cluster, kv, network) = relayed();
    let mut updates = kv.follow_updates(Watch::prefix(b"c/")).unwrap();
    let mut next = || match updates.next().unwrap().unwrap() {
        Update::Listed { pairs, .. } => Ok(pairs.iter().map(|it| it.key[2]).collect::<Vec<_>>()),
        Update::Changed(event) => Err(event.kv.key[2]),
        other => panic!("{other:?}"),
    };
    assert_eq!(next(), Ok(vec![]));
    kv.put("c/a", "").unwrap();
    assert_eq!(next(), Err(b'a'));
    network.is_cut.store(true, SeqCst);
    let direct = cluster.kv();
    direct.delete("c/a").unwrap();
    direct.put("c/b", "").unwrap();
    direct.compact(Compact::Revision(direct.put("c/c", "").unwrap())).unwrap();
    // The events may be sent after the responses.
    wait_for("the loss of an event", || network.has_dropped.load(SeqCst).then_some(()));
    network.is_cut.store(false, SeqCst);
    assert_eq!(next(), Ok(b"bc".into()));
    kv.put("c/d", "").unwrap();
    assert_eq!(next(), Err(b'd'));
}

#[test]
fn the_waiters_of_a_semaphore_leave_watches_for_the_rest_of_their_client() {
    const PERMITS: usize = 32;
    const WAITERS: usize = 200;
    let cluster = Cluster::in_process(1);
    cluster.set(kv_proto::Setting::MaxStreams, 5000);
    let kv = cluster.kv();
    let acquire = || kv.semaphore("s", PERMITS, 5 * TIMEOUT).unwrap();
    thread::scope(|scope| {
        let gate: Vec<_> = (0..PERMITS).map(|_| acquire()).collect();
        (0..WAITERS).for_each(|_| _ = scope.spawn(|| acquire().release().unwrap()));
        wait_for("all to wait", || {
            (kv.count("s/") == Ok((PERMITS + WAITERS) as u64)).then_some(())
        });
        let mut watcher = kv.watch(Watch::key("other")).unwrap();
        kv.put("other", "").unwrap();
        assert!(watcher.next().unwrap().is_ok());
        drop(gate);
    });
}

#[test]
fn leases_with_similar_ttls_are_renewed_together() {
    const LEASES: u64 = 200;
    let (_cluster, kv, network) = relayed();
    let lease = |number| kv.lease(Duration::from_millis(9000 + number)).unwrap();
    let leases: Vec<_> = (0..LEASES).map(lease).collect();
    let bytes = network.traffic(|| await_renewal(leases.last().unwrap()));
    // A request of its own takes several times as much.
    assert!(bytes < LEASES * 50, "{bytes}");
}

#[test]
fn a_shared_connection_that_has_gone_silent_is_replaced() {
    let cluster = Cluster::in_process(3);
    let uplink = Uplink::to(cluster.endpoints());
    let kv = uplink.kv(TIMEOUT);
    // Two callers at once, of which the one that stays idle keeps the connection open.
    kv.with(|first| first.put(b"key", b"").and_then(|_| kv.put("key", ""))).unwrap();
    uplink.forget_connections();
    let kv = kv.and_options(Options { timeout: Duration::from_millis(600) });
    wait_for_ok("a write", || kv.put("key", ""));
}
