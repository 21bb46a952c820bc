//! `kv-cli migrate switch`, `promote` and `freeze`.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use etcd_messages::{LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, PutResponse};
use kv_client::Kv;
use kv_proto::admin::Alarm;
use kv_proto::auth::{AuthCommand, ROOT};
use kv_proto::quota::{QuotaCommand, QuotaRule};
use kv_proto::standby::{Phase, Problem, StandbyCommand, Step};
use kv_proto::{AlarmCommand, Revision, RpcError, Setting};
use kv_testkit::faults::{Relay, Tripwire};
use kv_testkit::users::{self, PASSWORD};
use kv_testkit::{
    Cluster, Process, Signal, free_address, grpc, run, wait_for_more, wait_for_ok, wait_until,
};
use serde_json::{Value, json};

use super::site::{LOCK_LEASE, Site, fails, migrate, printed, state, succeeds};
use super::source_proxy::SourceProxy;

/// A writer and a lock holder that nobody has told about the switch. They use the first member.
struct ForgottenClients {
    counters: Arc<Counters>,
    thread: JoinHandle<Vec<(String, i64)>>,
}

#[derive(Default)]
struct Counters {
    attempts: AtomicU64,
    writes: AtomicU64,
    renewals: AtomicU64,
    is_stopped: AtomicBool,
}

impl ForgottenClients {
    fn start(site: &Site) -> Self {
        let source = site.source.client_address(1);
        let standby = site.standby.kv();
        let counters = Arc::<Counters>::default();

        let shared = Arc::clone(&counters);
        let thread = thread::spawn(move || Self::work(&source, &standby, &shared));
        wait_for_more(&counters.writes, 1);
        Self { counters, thread }
    }

    /// Returns the keys and revisions of the acknowledged writes.
    fn work(source: &str, standby: &Kv, counters: &Counters) -> Vec<(String, i64)> {
        let mut acknowledged = Vec::new();
        while !counters.is_stopped.load(SeqCst) {
            thread::sleep(Duration::from_millis(10));
            let key = format!("late/{}", counters.attempts.fetch_add(1, SeqCst));
            let was_closed = state(standby).is_closed();
            let Ok(mut client) = grpc::Client::connect(source) else { continue };

            let put = PutRequest { key: key.clone().into(), ..PutRequest::default() };
            if let Ok(response) = client.call::<PutResponse>("/etcdserverpb.KV/Put", &put) {
                assert!(was_closed, "both sides accept writes");
                acknowledged.push((key, response.header.unwrap().revision));
                counters.writes.fetch_add(1, SeqCst);
            }

            let renewal = LeaseKeepAliveRequest { id: LOCK_LEASE.get().cast_signed() };
            let response = client.call("/etcdserverpb.Lease/LeaseKeepAlive", &renewal);
            if response.is_ok_and(|response: LeaseKeepAliveResponse| response.ttl > 0) {
                assert!(was_closed, "the source renews a lock beside an open standby");
                counters.renewals.fetch_add(1, SeqCst);
            }
        }
        acknowledged
    }

    /// Checks that the open standby has the lock, the history, and every acknowledged write.
    fn verify(self, site: &mut Site) {
        wait_for_more(&self.counters.attempts, 2);
        self.counters.is_stopped.store(true, SeqCst);

        let kv = site.standby.kv();
        for (key, revision) in self.thread.join().unwrap() {
            let pair = kv.get(&key).unwrap().expect(&key);
            assert_eq!(pair.mod_revision.get().cast_signed(), revision);
        }

        let lock = kv.get("lock").unwrap().unwrap();
        assert_eq!(lock.lease, Some(LOCK_LEASE));
        assert!(kv.oldest_revision().unwrap() <= lock.mod_revision);

        let last = lock.mod_revision.get() + kv.count("late/").unwrap();
        assert_eq!(kv.put("new", "").unwrap().get(), last + 1);
        assert!(site.mirror.wait_for_exit().success());
    }
}

#[test]
fn a_switch_that_is_killed_before_the_source_stops_can_be_cancelled_or_run_again() {
    for (phase, is_frozen) in
        [(Phase::Switching, false), (Phase::Switching, true), (Phase::Drained, true)]
    {
        let mut site = Site::new(1);
        let clients = ForgottenClients::start(&site);
        let interrupt = || {
            let (mut switch, tripwire) = site.hold(&["switch"], phase, is_frozen);
            switch.kill();

            assert_eq!(site.phase(), phase);
            assert_eq!(site.alarms().len(), usize::from(is_frozen));
            wait_for_more(&clients.counters.renewals, 2);
            (switch.log(), tripwire)
        };

        let (output, tripwire) = interrupt();
        tripwire.release();
        succeeds(printed(&output, "to cancel it"));
        assert_eq!(site.phase(), Phase::Mirroring);
        wait_for_more(&clients.counters.writes, 2);

        let _held = interrupt();
        succeeds(site.migrate(&["switch", "--stop-source", &site.kill_command([1])]));
        clients.verify(&mut site);
    }
}

#[test]
fn a_switch_that_is_killed_while_the_source_stops_finishes_only_without_any_member() {
    let mut site = Site::new(3);
    let clients = ForgottenClients::start(&site);
    let stop = format!("{} $PPID", site.kill_command([3]));
    let output = fails(site.migrate(&["switch", "--stop-source", &stop]), "drained");

    // The command states that all members are down, but two of them still renew the lock.
    let mut promotion = Process::spawn(&mut printed(&output, "has exited"));
    promotion.wait_for_log("still responds");
    wait_for_more(&clients.counters.renewals, 2);
    assert_eq!(site.phase(), Phase::Drained);

    site.source.kill_all();
    assert!(promotion.wait_for_exit().success());
    clients.verify(&mut site);
}

#[test]
fn a_switch_in_two_commands_keeps_its_history_and_its_lingering_mirror() {
    let mut site = Site::new(1);
    let clients = ForgottenClients::start(&site);
    let mirror = Process::spawn(&mut site.migrate(&["mirror", "--linger"]));

    succeeds(site.migrate(&["switch", "--freeze-only"]));
    assert_eq!((site.phase(), site.alarms().len()), (Phase::Drained, 1));
    wait_for_more(&clients.counters.renewals, 2);

    // Repeating the command changes nothing.
    let again = site.migrate(&["switch", "--freeze-only"]).output().unwrap();
    assert!(again.status.success());

    site.source.kill_all();
    succeeds(printed(&String::from_utf8_lossy(&again.stderr), "has exited"));
    clients.verify(&mut site);
    mirror.wait_for_log("the mirror is idle");
}

#[test]
fn a_switch_that_is_run_again_notices_a_change_of_users_during_the_freeze() {
    let mut site = Site::new(1);
    succeeds(site.migrate(&["switch", "--freeze-only"]));
    // Otherwise the mirror could notice the change first.
    site.mirror.kill();
    site.source.client().change_auth(AuthCommand::AddRole { name: "late".into() }).unwrap();

    fails(site.migrate(&["switch", "--freeze-only"]), "users have changed");
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));
}

#[test]
fn a_change_of_the_users_after_the_drain_stops_the_switch() {
    let mut site = Site::new(1);
    let mut switch = site.drain();
    site.mirror.kill();
    site.source.client().change_auth(AuthCommand::AddRole { name: "late".into() }).unwrap();

    switch.wait_for_log("users have changed since the drain");
    assert!(!switch.wait_for_exit().success());
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));
}

#[test]
fn a_change_of_the_users_between_two_commands_keeps_the_second_from_opening_the_standby() {
    let mut site = Site::new(1);
    let (_, _, output) = run(&mut site.migrate(&["switch", "--freeze-only"]));
    site.source.client().change_auth(AuthCommand::AddRole { name: "late".into() }).unwrap();
    site.mirror.wait_for_log("the switch is cancelled");

    site.source.kill_all();
    fails(printed(&output, "has exited"), "gone for good");
    assert_eq!(site.phase(), Phase::Mirroring);
}

#[test]
fn a_new_password_that_locks_out_the_switch_or_the_mirror_discards_the_drain() {
    for is_mirror in [false, true] {
        let mut site = Site::new(1);
        let address = site.standby.client_address(1);
        let as_root = |words: &[&str]| {
            let mut command = migrate(&address, words);
            command.arg("--etcd-user=root").env("ETCDCTL_PASSWORD", PASSWORD);
            Process::spawn(&mut command)
        };

        site.mirror.kill();
        let mut root = users::enable_auth(&site.source);
        let mirror = as_root(&["mirror"]);
        mirror.wait_for_log("following etcd");
        let switch = as_root(&["switch"]);
        switch.wait_for_log("stop every member");

        let (mut witness, mut other) = if is_mirror { (mirror, switch) } else { (switch, mirror) };
        other.kill();

        // As in etcd, the next read needs a new login.
        witness.signal(Signal::STOP);
        root.set_password(ROOT, "new".into()).unwrap();
        site.source.kill(1);
        site.source.restart(1);
        witness.signal(Signal::CONT);
        witness.wait_for_log("changed since");
    }
}

#[test]
fn the_standbys_users_behind_a_balancer_do_not_pass_for_a_change() {
    let mut site = Site::new(1);
    let own_url = site.source.client_address(1);
    let balancer = SourceProxy::start(own_url.clone(), drop);
    site.mirror_from(&balancer.address);
    site.standby.client().change_auth(AuthCommand::AddRole { name: "backup".into() }).unwrap();
    succeeds(site.migrate(&["switch", "--freeze-only", "--from-etcd", &own_url]));
    site.mirror.wait_for_log("a switch is in progress");

    // The last response shows that the mirror has judged the one before.
    for target in [own_url.clone(), site.standby.client_address(1), own_url] {
        balancer.redirect(target);
        let before = balancer.auth_responses();
        wait_until("a response about the users", || balancer.auth_responses() > before);
    }
    assert_eq!(site.phase(), Phase::Drained);
}

/// The switch dials no peer port on another host than that of the client URL.
fn site_with_hidden_peer_port() -> Site {
    let mut source = Cluster::unstarted(1);
    let name = source.client_address(1).replace("127.0.0.1", "localhost");
    source.restart_with(1, &["--client-advertise", &name]);

    let mut site = Site::of(source, Cluster::start(1));
    site.mirror_from(&name);
    site
}

#[test]
fn a_graceful_stop_whose_end_cannot_be_seen_needs_a_statement() {
    let mut site = site_with_hidden_peer_port();
    let mut switch = site.drain();
    site.source.stop(1);

    switch.wait_for_log("it has begun a graceful shutdown");
    assert_eq!(site.phase(), Phase::Drained);
    switch.kill();
    succeeds(printed(&switch.log(), "and run"));
    assert_eq!(site.phase(), Phase::Open);
}

#[test]
fn a_kill_needs_no_peer_port_and_a_graceful_stop_nothing_else() {
    let site = site_with_hidden_peer_port();
    succeeds(site.migrate(&["switch", "--stop-source", &site.kill_command([1])]));

    let mut site = Site::new(1);
    let mut switch = site.drain();
    site.source.stop(1);
    assert!(switch.wait_for_exit().success());
}

#[test]
fn a_mirror_outlasts_a_balancer_that_leads_to_its_own_standby() {
    let mut site = Site::new(1);
    let address = free_address();
    let balance = |cluster: &Cluster| {
        let listener = wait_for_ok("the balancer's port", || TcpListener::bind(&address));
        Relay::forward(listener, cluster.client_address(1))
    };

    let balancer = balance(&site.source);
    site.mirror_from(&address);
    drop(balancer);

    let balancer = balance(&site.standby);
    site.mirror.wait_for_log("leads to the standby itself");
    drop(balancer);

    let _balancer = balance(&site.source);
    site.source.kv().put("later", "").unwrap();
    site.wait_for_key("later");
}

#[test]
fn a_switch_that_is_run_again_also_waits_for_the_peer_ports() {
    let mut site = Site::new(1);
    site.drain().kill();
    let mut switch = site.drain();

    // The switch wakes up to a member that has closed only its client port so far.
    switch.signal(Signal::STOP);
    site.source.kill(1);
    let address = site.source.raft_address(1);
    let peer_port = wait_for_ok("the address", || TcpListener::bind(&address));
    switch.signal(Signal::CONT);

    switch.wait_for_log("its peer port is still open");
    assert_eq!(site.phase(), Phase::Drained);
    drop(peer_port);
    assert!(switch.wait_for_exit().success());
}

#[test]
fn a_switch_that_is_killed_after_the_source_has_stopped_keeps_its_drain() {
    let mut site = Site::new(1);
    let clients = ForgottenClients::start(&site);
    site.drain().kill();
    site.source.kill_all();

    fails(site.migrate(&["switch", "--cancel"]), "migrate promote");
    let output = fails(site.migrate(&["switch"]), "cannot confirm");
    assert_eq!(site.phase(), Phase::Drained);

    succeeds(printed(&output, "run"));
    clients.verify(&mut site);
}

#[test]
fn a_switch_that_is_killed_as_the_standby_opens_leaves_the_source_frozen_for_good() {
    let mut site = Site::new(1);
    let clients = ForgottenClients::start(&site);
    let words = ["switch", "--stop-source", &site.kill_command([1])];
    let (mut switch, tripwire) = site.hold(&words, Phase::Open, false);
    switch.kill();
    tripwire.release();

    succeeds(printed(&switch.log(), "has exited"));
    clients.verify(&mut site);

    site.source.kill(1);
    site.source.restart(1);
    fails(printed(&switch.log(), "to cancel it"), "cannot be cancelled");
    assert!(site.source.kv().put("k", "v").unwrap_err().to_string().contains("CORRUPT"));
}

#[test]
fn a_slow_switch_cannot_outlive_its_cancellation_nor_a_slow_cancellation_thaw_a_later_switch() {
    let site = Site::new(1);
    let (mut switch, tripwire) = site.hold(&["switch"], Phase::Switching, true);
    succeeds(site.migrate(&["switch", "--cancel"]));
    tripwire.release();
    assert!(!switch.wait_for_exit().success());
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));

    // This cancellation has the standby's confirmation, and is about to contact the source.
    let tripwire = Tripwire::to(site.source.client_address(1), || true);
    let words = ["switch", "--cancel", "--from-etcd", &tripwire.address()];
    let mut cancel = Process::spawn(&mut site.migrate(&words));
    tripwire.wait();

    let _switch = site.drain();
    tripwire.release();
    cancel.wait_for_exit();
    assert_eq!((site.phase(), site.alarms().len()), (Phase::Drained, 1));
}

#[test]
fn a_change_of_the_users_during_the_freeze_cancels_the_switch() {
    let site = Site::new(1);
    let tripwire = Tripwire::to(site.source.client_address(1), site.freeze_detector());
    let mut switch =
        Process::spawn(&mut site.migrate(&["switch", "--from-etcd", &tripwire.address()]));

    tripwire.wait();
    site.source.client().change_auth(AuthCommand::AddRole { name: "new".into() }).unwrap();
    tripwire.release();

    switch.wait_for_log("users have changed during the switch");
    site.source.kv().put("after", "").unwrap();
    site.wait_for_key("after");
    assert!(!switch.wait_for_exit().success());
}

#[test]
fn a_source_that_still_accepts_deletions_is_not_drained() {
    let site = Site::new(1);
    let tripwire = Tripwire::to(site.source.client_address(1), site.freeze_detector());
    let mut switch =
        Process::spawn(&mut site.migrate(&["switch", "--from-etcd", &tripwire.address()]));

    // Without its alarm, the source accepts deletions, as 0.3.0 does with it.
    tripwire.wait();
    site.disarm();
    tripwire.release();

    switch.wait_for_log("still accepts deletions");
    assert!(!switch.wait_for_exit().success());
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));
}

#[test]
fn a_write_behind_a_disarmed_alarm_discards_the_drain() {
    let mut site = Site::new(1);
    let switch = site.drain();
    // Otherwise the mirror could notice the write first.
    site.mirror.kill();

    site.disarm();
    site.source.kv().put("thawed", "").unwrap();

    switch.wait_for_log("what has disarmed");
    assert_eq!(site.phase(), Phase::Mirroring);
}

#[test]
fn the_mirror_discards_an_abandoned_drain_once_the_source_writes_again() {
    let site = Site::new(1);
    site.drain().kill();
    site.disarm();

    site.source.kv().put("thawed", "").unwrap();
    site.wait_for_key("thawed");
    assert_eq!(site.phase(), Phase::Mirroring);
}

#[test]
fn a_switch_is_not_resumed_without_its_alarm() {
    let site = Site::new(1);
    for words in [&["switch", "--stop-source", &site.kill_command([1])][..], &["promote"]] {
        site.drain().kill();
        site.disarm();

        fails(site.migrate(words), "what has disarmed");
        assert_eq!(site.phase(), Phase::Mirroring);
    }
}

#[test]
fn a_failed_stop_command_cancels_the_switch_only_if_it_has_stopped_nothing() {
    let site = Site::new(1);
    fails(site.migrate(&["switch", "--stop-source", "./typo"]), "the switch is cancelled");
    site.source.kv().put("after", "").unwrap();

    let stop = format!("{}; exit 9", site.kill_command([1]));
    fails(site.migrate(&["switch", "--stop-source", &stop]), "neither side accepts writes");
    assert_eq!(site.phase(), Phase::Drained);
}

#[test]
fn a_drain_that_the_source_contradicts_leaves_no_alarm_behind() {
    let mut site = Site::new(1);
    let mut switch = site.drain();
    site.mirror.kill();

    // The switch wakes up to its alarm and a later revision, as with members that disagree.
    switch.signal(Signal::STOP);
    let member = site.alarms()[0];
    site.disarm();
    site.source.kv().put("unknown to the standby", "").unwrap();
    let raise = AlarmCommand::Raise { kind: Alarm::Corrupt, member, clears_itself: false };
    site.source.client().change_alarms(raise).unwrap();
    switch.signal(Signal::CONT);

    assert!(!switch.wait_for_exit().success());
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));
    assert!(switch.log().contains("the source accepts writes"), "{}", switch.log());
}

#[test]
fn a_retreat_that_the_standby_does_not_confirm_leaves_the_source_frozen_and_says_so() {
    let mut site = Site::new(1);
    let stop = format!("kill -9 {}; exit 1", site.standby.pid(1));
    let mut switch = site.migrate(&["switch", "--stop-source", &stop]);
    switch.arg("--timeout=5s");

    fails(switch, "the source is still frozen");
    assert_eq!(site.alarms().len(), 1);
    site.standby.kill(1);
}

#[test]
fn a_cancellation_reaches_the_members_behind_an_empty_balancer() {
    let mut site = Site::new(1);
    site.drain().kill();
    let (_, _, err) = run(&mut site.migrate(&["switch", "--dry-run"]));
    assert!(err.contains("may have left the source frozen"), "{err}");
    succeeds(site.migrate(&["switch", "--cancel", "--from-etcd", &free_address()]));
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));

    // The balancer closes while the command of --stop-source runs, which then fails.
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let balancer = Relay::forward(listener, site.source.client_address(1));
    site.mirror_from(&balancer.address());

    let (input, keyboard) = io::pipe().unwrap();
    let mut switch = site.migrate(&["switch", "--stop-source=cat; exit 255"]);
    let mut switch = Process::spawn(switch.stdin(input));
    switch.wait_for_log("drained at");
    drop((balancer, keyboard));

    assert!(!switch.wait_for_exit().success());
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));
}

#[test]
fn a_cancellation_says_when_another_alarm_keeps_the_source_frozen() {
    let site = Site::new(1);
    site.drain().kill();
    let raise = AlarmCommand::Raise { kind: Alarm::Corrupt, member: 1, clears_itself: false };
    site.source.client().change_alarms(raise).unwrap();

    let out = succeeds(site.migrate(&["switch", "--cancel"]));
    assert!(out.contains("still frozen by another"), "{out}");
}

#[test]
fn a_switch_claims_the_end_of_the_pause_only_if_every_old_address_leads_to_the_standby() {
    let mut site = Site::new(1);
    let url = format!("http://{}", site.source.client_address(1));
    let stop = site.kill_command([1]);

    let (code, out, err) = run(&mut site.migrate(&["switch", "--stop-source", &stop]));
    assert_eq!(code, Some(0), "{err}");
    assert!(out.contains("only 0 of 1 old addresses") && !out.contains("paused"), "{out}");
    assert!(err.contains(&format!("{url} does not lead to this cluster")), "{err}");

    let _gateway = site.replace(1);
    let report: Value = succeeds(site.migrate(&["switch", "-o", "json"])).parse().unwrap();
    assert_eq!(report["old_addresses"], json!([{"url": url, "leads_to_standby": true}]));
    assert_eq!((&report["is_open"], &report["revision"]), (&json!(true), &json!(2)));
}

#[test]
fn a_stop_command_that_hangs_does_not_delay_a_standby_that_has_all_addresses() {
    let mut site = Site::new(1);
    let (input, keyboard) = io::pipe().unwrap();
    let mut switch = Process::spawn(site.migrate(&["switch", "--stop-source=cat"]).stdin(input));
    switch.wait_for_log("drained at");

    let _gateway = site.replace(1);
    wait_until("the opening", || site.phase() == Phase::Open);

    drop(keyboard);
    assert!(switch.wait_for_exit().success());
    assert!(switch.log().contains(" leads to this cluster\n"), "{}", switch.log());
}

#[test]
fn a_cancellation_names_the_addresses_that_still_lead_to_the_standby() {
    let mut site = Site::new(3);
    site.drain().kill();
    let gateway = site.replace(if site.source.leader() == 3 { 2 } else { 3 });

    let (code, _, err) = run(&mut site.migrate(&["switch", "--cancel"]));
    assert_eq!(code, Some(0), "{err}");
    assert!(err.contains(&format!("{} still leads", gateway.address())), "{err}");
}

#[test]
fn no_statement_promotes_a_standby_whose_mirror_still_reads_the_source() {
    let mut site = Site::new(1);
    let name = state(&site.standby.kv()).source.members.remove(0).name;

    // The test plays a mirror on another host, which alone can reach the source.
    site.mirror.kill();
    site.source.kill_all();
    let progress = Step::Progress { source_revision: Revision::FRESH, lag_millis: Some(0) };
    send(&site.standby, &progress);

    let mut promotion = Process::spawn(&mut site.migrate(&["promote", "--assume-down", &name]));
    wait_until("the promotion to exit", || {
        send(&site.standby, &progress);
        promotion.exit_status().is_some()
    });
    assert!(promotion.log().contains("still reads the source"), "{}", promotion.log());
    assert_eq!(site.phase(), Phase::Mirroring);
}

#[test]
fn a_silent_member_keeps_the_standby_closed() {
    let mut site = Site::new(1);
    let mut switch = site.drain();
    site.source.signal(1, Signal::STOP);
    switch.wait_for_log("no response");
    assert_eq!(site.phase(), Phase::Drained);

    site.source.kill(1);
    assert!(switch.wait_for_exit().success());
}

#[test]
fn a_dry_run_warns_of_a_full_prefix_in_the_standby() {
    let site = Site::new(1);
    let mut standby = site.standby.client();
    standby.change_quota(QuotaCommand::Set(QuotaRule::new("full/", None, Some(1)))).unwrap();
    site.source.client().put(b"full/1", b"").unwrap();
    wait_until("the prefix to close", || {
        !standby.quotas().unwrap().reply.prefixes[0].state.is_open()
    });

    let (_, out, err) = run(&mut site.migrate(&["switch", "--dry-run"]));
    assert!(format!("{out}{err}").contains("\"full/\" has reached its quota"), "{out}{err}");
}

#[test]
fn a_failed_check_freezes_nothing() {
    let mut site = Site::new(3);
    let source = site.source.kv();
    succeeds(site.migrate(&["switch", "--dry-run"]));
    fails(site.migrate(&["switch", "--assume-down", "typo"]), "has no member");

    // Both APIs show an ID of this size in the same way.
    let corrupt = 0x8e9e_05c5_2164_694d;
    let raise = AlarmCommand::Raise { kind: Alarm::Corrupt, member: corrupt, clears_itself: false };
    site.source.client().change_alarms(raise).unwrap();
    fails(site.migrate(&["switch"]), "repair the source");
    succeeds(site.migrate(&["switch", "--cancel"]));
    assert_eq!(site.alarms(), [corrupt]);
    let disarm = AlarmCommand::Disarm { kind: Alarm::Corrupt, member: corrupt };
    site.source.client().change_alarms(disarm).unwrap();

    succeeds(site.migrate(&["freeze"]));
    fails(site.migrate(&["switch", "--dry-run"]), "the standby has a CORRUPT alarm");
    succeeds(site.migrate(&["freeze", "--cancel"]));

    site.standby.set(Setting::MaxTxnOps, 2);
    _ = source.txn().put("a", "").put("b", "").put("c", "").commit().unwrap();
    site.wait_for_key("c");
    fails(site.migrate(&["switch"]), "config set max-txn-ops");

    let follower = if site.source.leader() == 3 { 2 } else { 3 };
    site.source.kill(follower);
    let output = fails(site.migrate(&["switch", "--skip-check=limits"]), "add --assume-down");
    let member = output.split_whitespace().last().unwrap();
    succeeds(site.migrate(&[
        "switch",
        "--skip-check=limits",
        "--dry-run",
        "--assume-down",
        member,
    ]));

    site.mirror.kill();
    send(&site.standby, &Step::Compared { revision: Revision::FRESH, differences: 4 });
    fails(site.migrate(&["switch"]), "4 keys differed");
    assert_eq!((site.phase(), site.alarms()), (Phase::Mirroring, vec![]));
}

#[test]
fn a_switch_does_not_lock_out_applications_without_a_login() {
    let mut site = Site::new(1);
    site.mirror.kill();
    let mut root = users::enable_auth(&site.standby);
    let as_root = |words: &[&str]| {
        let mut command = site.migrate(words);
        command.env("KV_USER", "root").env("KV_PASSWORD", PASSWORD);
        command
    };
    let _mirror = Process::spawn(&mut as_root(&["mirror"]));

    fails(as_root(&["switch", "--dry-run"]), "the standby requires a login");
    succeeds(as_root(&["switch", "--dry-run", "--skip-check=logins"]));

    root.change_auth(AuthCommand::Disable).unwrap();
    succeeds(site.migrate(&["switch", "--dry-run"]));
}

/// Sends a step in place of a mirror.
fn send(standby: &Cluster, step: &Step) {
    wait_for_ok("the step", || {
        let position = state(&standby.kv()).position;
        standby.client().change_standby(StandbyCommand::new(position, 1, step.clone()))
    });
}

#[test]
fn a_promotion_without_a_drain_names_the_loss_and_leaves_no_history_to_resume() {
    let mut site = Site::new(1);
    site.mirror.kill();
    let lost = site.source.kv().put("lost", "").unwrap();
    fails(site.migrate(&["promote"]), "still responds");

    site.source.kill_all();
    send(&site.standby, &Step::Problem(Problem::Unreachable));
    let output = fails(site.migrate(&["switch"]), "gone for good");
    let output = fails(printed(&output, "run"), "may be lost");
    assert!(output.contains("hold locks"), "{output}");
    assert_eq!(site.phase(), Phase::Mirroring);

    succeeds(printed(&output, "run"));
    let kv = site.standby.kv();
    assert!(kv.oldest_revision().unwrap().get() > lost.get() + 1_000_000_000);
    assert!(kv.delete("lock").unwrap());
}

#[test]
fn an_incomplete_copy_is_promoted_only_on_request() {
    let mut site = Site::new(1);
    site.mirror.kill();
    site.source.kill_all();
    send(&site.standby, &Step::Copy { part: 0, revision: Revision::new(5), is_last: false });
    send(&site.standby, &Step::Problem(Problem::Unreachable));
    fails(site.migrate(&["promote"]), "add --allow-incomplete");

    let words = ["promote", "--allow-incomplete", "--bump-revision=1000"];
    let output = fails(site.migrate(&words), "cannot confirm");
    assert!(succeeds(printed(&output, "run")).starts_with("the cluster is open at revision 1005,"));
}

#[test]
fn a_frozen_cluster_keeps_its_revision_until_the_freeze_is_cancelled() {
    let mut cluster = Cluster::start(1);
    cluster.wait_for_features();
    cluster.kv().put("k", "v").unwrap();

    let (_, out, err) = run(&mut migrate(&cluster.client_address(1), &["freeze"]));
    assert_eq!(out, "frozen at revision 2\n");
    cluster.kill(1);
    cluster.restart(1);
    let frozen = Some(RpcError::Alarm(Alarm::Corrupt));
    assert_eq!(cluster.kv().put("k", "w").unwrap_err().rpc_error(), frozen);
    assert_eq!(cluster.kv().delete("k").unwrap_err().rpc_error(), frozen);

    let message = cluster.kv().put("k", "w").unwrap_err().to_string();
    assert!(!message.contains("disarm"), "a later write would miss the snapshot: {message}");

    succeeds(printed(&err, "run"));
    assert_eq!(cluster.kv().put("k", "w").unwrap().get(), 3);
}
