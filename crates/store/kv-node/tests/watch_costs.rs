//! What watches cost, by counting. The hub runs in steps here, so every count is exact.

use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use handoff::Parker;
use kv_node::watches::{
    ClientId, HistoryReader, Search, WatchCall, WatchOptions, WatchRunner, WatchUpdate,
};
use kv_node::watches::{SharedEvent, SharedReply};
use kv_proto::auth::{AuthCommand, Permission, ROOT, Right};
use kv_proto::{
    ClusterCommand, Command, Compact, Delete, FEATURE_LEVEL, Header, Principal, Put, Revision,
    Setting, Transaction, Watch, WatchEnd, Write,
};
use kv_store::{Need, Options, Pins, Position, Retention, Store};
use raft_core::Time;
use tempfile::TempDir;

/// A store that has nothing in memory that it has written, and its watches.
struct Node {
    hub: WatchRunner,
    reader: HistoryReader,
    searches: Receiver<Search>,
    searched_slices: u64,
    store: Store,
    clients: u64,
    now: Time,
    _folder: TempDir,
}

impl Node {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let retention = Retention { revisions: u64::MAX, history_bytes: u64::MAX };
        let options = Options { retention, cache_bytes: 0, ..Options::default() };
        let store = Store::open(&folder.path().join("state"), &options).unwrap();

        let (sender, searches) = channel();
        let options = WatchOptions {
            activity: kv_node::activity::Activity::new(Time::ZERO, kv_store::SharedAuth::default()),
            identity: Header::default(),
            is_complete: true,
            settings: [(Setting::CacheSize, 32 << 20)].into_iter().collect(),
            searcher: Box::new(move |search| _ = sender.send(search)),
            history_readers: 2,
            memory: kv_node::memory::ResponseMemory::default(),
        };
        let (hub, reader) = WatchRunner::new(&store, options, &Parker::new(), Time::ZERO).unwrap();
        hub.exhaust_shared_memory();

        Self {
            hub,
            reader,
            searches,
            searched_slices: 0,
            store,
            clients: 0,
            now: Time::ZERO,
            _folder: folder,
        }
    }

    /// Runs a job of each other thread, and then [`step_hub`](Self::step_hub).
    fn step(&mut self) -> bool {
        self.reader.step();
        if let Ok(search) = self.searches.try_recv() {
            search.run(&self.store);
            self.searched_slices += 1;
        }
        self.step_hub()
    }

    /// Runs one step of the hub. Returns whether anything was to be done.
    fn step_hub(&mut self) -> bool {
        let has_work = self.hub.due_in(self.now).is_zero() || self.reader.has_work();
        self.hub.step(self.now).unwrap();
        // The allocations of the check would hide those of the hub.
        allocation_counter::opt_out(|| assert_eq!(self.hub.check_invariants(), Ok(())));
        has_work
    }

    /// Has 20 000 changes of 10 000 keys in its file. Key N changes at revision N + 2 and 10 000
    /// revisions later.
    fn with_history() -> Self {
        let mut node = Self::new();
        (0..20_000).for_each(|number| node.put(&format!("{:04}", number % 10_000), 100));
        node.evict();
        node
    }

    fn apply(&mut self, command: &Command<'_>) {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).unwrap();
        self.apply_bytes(&bytes);
    }

    fn apply_bytes(&mut self, bytes: &[u8]) {
        let at = Position { term: 1, index: self.store.applied_index() + 1 };
        self.store.apply(at, bytes).unwrap().result.unwrap();
        self.hub.watches().applied(1);
    }

    fn put(&mut self, key: &str, value_bytes: usize) {
        self.apply(&Command::Put(Put::new(key.as_bytes(), &vec![7; value_bytes])));
    }

    fn evict(&mut self) {
        self.store.flush().unwrap();
        self.store.skip(Position { term: 1, index: self.store.applied_index() + 1 }).unwrap();
    }

    /// Begins a watch of a new client, whose window has 4 KiB.
    fn watch(&mut self, watch: Watch) -> Receiver<WatchUpdate> {
        let (outlet, answers) = channel();
        self.clients += 1;
        let call = WatchCall::Create(watch, Principal::Anonymous, kv_proto::Source::default());
        let outlet = move |it| _ = outlet.send(it);
        self.hub.watches().call(ClientId::Connection(self.clients), 0, call, Box::new(outlet));
        answers
    }

    fn settle(&mut self) {
        while self.step() {}
    }

    /// Fetches the events of a watch until no more come. Also returns why it has ended, if it has.
    fn fetch(&mut self, answers: &Receiver<WatchUpdate>) -> (Vec<SharedEvent>, Option<WatchEnd>) {
        let mut all = Vec::new();
        loop {
            self.settle();
            match answers.try_recv().map(|answer| answer.reply) {
                Ok(SharedReply::Events { events, .. }) => all.extend(events),
                Ok(SharedReply::Created | SharedReply::Progress) => {}
                Ok(SharedReply::Ended(why)) => return (all, Some(why)),
                Err(_) => return (all, None),
            }
        }
    }

    fn revisions(&mut self, answers: &Receiver<WatchUpdate>) -> Vec<u64> {
        let (events, end) = self.fetch(answers);
        assert_eq!(end, None);
        events.iter().map(|event| event.kv.mod_revision.get()).collect()
    }

    /// Makes the store ignore the pins of the hub, as it does when they keep too much.
    fn without_pins(mut self) -> Self {
        self.store.adopt_pins(Pins::default());
        self
    }

    fn scanned(&self) -> u64 {
        self.hub.watches().report().scanned_changes
    }
}

fn from_start(watch: Watch) -> Watch {
    watch.from_revision(Revision::new(2))
}

#[test]
fn a_resumed_watch_reads_only_the_changes_of_its_keys() {
    let mut node = Node::with_history();
    let one = node.watch(from_start(Watch::key("0007")));
    assert_eq!((node.revisions(&one), node.scanned()), (vec![9, 10_009], 2));
    let absent = node.watch(from_start(Watch::key("never")));
    assert_eq!((node.revisions(&absent), node.scanned()), (vec![], 2));

    // The client stalls again and again. The search takes two slices, and is not repeated.
    let searches = node.searched_slices;
    let range = node.watch(from_start(Watch::new("1000", "2500")));
    let expected: Vec<_> = (1_002..2_502).chain(11_002..12_502).collect();
    assert_eq!(node.revisions(&range), expected);
    assert_eq!(node.searched_slices - searches, 2);

    // All of them have caught up.
    node.put("0007", 0);
    node.put("never", 0);
    assert_eq!([node.revisions(&one), node.revisions(&absent)], [[20_002], [20_003]]);
}

#[test]
fn a_watch_that_comes_later_misses_nothing_that_a_scan_for_other_keys_skips() {
    let mut node = Node::with_history();
    // One begins in each stage of the scan of the one before: the search, the reading, the end.
    let mut watches = Vec::new();
    for number in 0..8 {
        let from = Revision::new(2 + number);
        watches.push(node.watch(Watch::key(format!("{:04}", 100 + number)).from_revision(from)));
        for _ in 0..=number % 3 {
            if number % 2 == 0 {
                node.step();
            } else {
                node.step_hub();
            }
        }
    }

    for (number, answers) in (102..).zip(&watches) {
        assert_eq!(node.revisions(answers), [number, 10_000 + number]);
    }
}

#[test]
fn a_search_for_most_keys_is_given_up_early_and_once() {
    let mut node = Node::with_history();
    let all = node.watch(Watch::prefix(b"").from_revision(Revision::new(15_002)));
    assert!(node.revisions(&all).into_iter().eq(15_002..20_002));
    assert!(node.searched_slices <= 2);
}

#[test]
fn a_watch_from_the_future_learns_of_a_compaction_that_waits_behind_a_sweep() {
    let mut node = Node::new().without_pins();
    let from = Revision::new(300);
    let compacted = Revision::new(500);
    let answers = node.watch(Watch::prefix(b"").from_revision(from));
    node.settle();

    (0..600).for_each(|number| node.put(&format!("{:03}", number % 300), 0));
    node.apply(&Command::Compact(Compact::Revision(from)));
    node.evict();

    node.store.defer_deletions(1);
    node.apply(&Command::Delete(Delete { key: b"0", range_end: b"9", prev: false }));
    node.apply(&Command::Compact(Compact::Revision(compacted)));

    // Not `from`, at which its client would try again.
    assert_eq!(node.fetch(&answers).1, Some(WatchEnd::Compacted { compacted }));
}

#[test]
fn a_compaction_during_a_resume_ends_the_watch_instead_of_leaving_a_gap() {
    for steps in 0..6 {
        let mut node = Node::new().without_pins();
        (0..600).for_each(|number| node.put(&format!("{:03}", number % 300), 0));
        node.evict();
        let answers = node.watch(from_start(Watch::key("007")));
        (0..steps).for_each(|_| _ = node.step());

        let compacted = Revision::new(590);
        node.apply(&Command::Compact(Compact::Revision(compacted)));
        node.evict();

        let (events, end) = node.fetch(&answers);
        let is_whole = events.len() == 2 && end.is_none();
        assert!(is_whole || events.is_empty() && end == Some(WatchEnd::Compacted { compacted }));
        assert_eq!(is_whole, steps >= 3, "the third step reads them");
    }
}

#[test]
fn watches_of_different_speeds_share_each_previous_pair_and_each_encoding() {
    const KEYS: u64 = 20;
    let mut node = Node::new();
    (0..KEYS).for_each(|key| node.put(&key.to_string(), 3_000));
    node.evict();
    let watches = [(); 5].map(|()| node.watch(Watch::prefix(b"").with_previous()));
    node.settle();

    (0..KEYS).for_each(|key| node.put(&key.to_string(), 2_000));
    // Each stalls after every event, and the last one continues when the others have finished.
    for answers in &watches {
        let (events, _) = node.fetch(answers);
        assert_eq!(events.len() as u64, KEYS);
        for event in events {
            assert_eq!(event.prev.as_ref().map(|pair| pair.value.len()), Some(3_000));
            event.native();
        }
    }

    // So does a client that comes back after all have left.
    (1..=5).for_each(|client| node.hub.watches().close(ClientId::Connection(client)));
    let again =
        node.watch(Watch::prefix(b"").with_previous().from_revision(Revision::new(2 + KEYS)));
    assert_eq!(node.revisions(&again).len() as u64, KEYS);

    let report = node.hub.watches().report();
    assert_eq!((report.events, report.previous_pairs, report.encodings), (6 * KEYS, KEYS, KEYS));
}

#[test]
fn events_stay_cached_for_a_slow_watch_but_not_after_all_watches_have_them() {
    const KEYS: u64 = 40;
    let mut node = Node::new();
    let watches = [(); 2].map(|()| node.watch(Watch::prefix(b"")));
    node.settle();
    (0..KEYS).for_each(|key| node.put(&key.to_string(), 100_000));

    let encodings_after = |node: &mut Node, watch| {
        for event in node.fetch(watch).0 {
            event.native();
        }
        node.hub.watches().report().encodings
    };
    for watch in &watches {
        assert_eq!(encodings_after(&mut node, watch), KEYS);
    }

    let late = node.watch(from_start(Watch::prefix(b"")));
    assert!(encodings_after(&mut node, &late) > KEYS + KEYS / 2);
}

#[test]
fn a_compaction_ends_a_watch_only_if_its_client_lags_for_long() {
    for (pause_seconds, survives) in [(0, true), (25, true), (45, false)] {
        let mut node = Node::new();
        let answers = node.watch(Watch::prefix(b"").with_previous());
        node.settle();

        (0..600).for_each(|number| node.put(&format!("{:03}", number % 300), 100));
        let compacted = node.store.revision();
        node.apply(&Command::Compact(Compact::Revision(compacted)));
        for _ in 0..=pause_seconds {
            node.store.sweep_compacted();
            node.store.sweep(1000).unwrap();
            node.evict();
            node.settle();
            node.now = node.now + Duration::from_secs(1);
        }

        let (events, end) = node.fetch(&answers);
        assert_eq!(end, (!survives).then_some(WatchEnd::Compacted { compacted }));
        assert_eq!(events.iter().filter(|it| it.prev.is_some()).count() == 300, survives);
    }
}

#[test]
fn progress_does_not_overtake_the_reply_that_completes_a_revision() {
    let mut node = Node::new();
    let mut level = Vec::new();
    kv_proto::ClusterCommand::RaiseFeatureLevel(kv_proto::FEATURE_LEVEL)
        .encode(&mut level)
        .unwrap();
    node.apply_bytes(&level);

    let answers = node.watch(Watch::prefix(b"watched/"));
    node.settle();

    // A read of the file ends before the last change of each revision.
    let value = vec![7; 300_000];
    let puts = [(&b"watched/1"[..], &[][..]), (b"watched/2", &value), (b"other", &[])];
    let puts = puts.map(|(key, value)| Put::new(key, value).into());
    let write = Write::Transaction(Transaction::new([], puts));
    let mut bytes = vec![];
    let mut command = vec![];
    write.encode(&mut bytes).and_then(|()| write.enclose(&bytes, &mut command)).unwrap();

    for number in 0..6 {
        node.apply_bytes(&command);
        node.evict();
        if number == 2 {
            node.hub.watches().call(
                ClientId::Connection(1),
                0,
                WatchCall::Progress,
                Box::new(drop),
            );
            node.step_hub();
        }
    }

    let mut complete = Revision::ZERO;
    let mut notifications = 0;
    loop {
        node.settle();
        let Ok(WatchUpdate { header, reply, .. }) = answers.try_recv() else { break };
        if let SharedReply::Progress = reply {
            assert!(header.revision <= complete, "{} after {complete}", header.revision);
            notifications += 1;
        }
        complete = header.revision;
    }
    assert_eq!((notifications, complete), (1, node.store.revision()));
}

#[test]
fn the_progress_interval_of_streams_leaves_native_watches_alone() {
    for (seconds, expected) in [(1, 59), (20, 2)] {
        let mut node = Node::new();
        node.hub.set_stream_progress_interval(Duration::from_secs(seconds), node.now);

        let mut watch = Watch::key("idle");
        watch.options.progress = true;
        let native = node.watch(watch.clone());
        let (outlet, stream) = channel();
        let call = WatchCall::Create(watch, Principal::Anonymous, kv_proto::Source::default());
        let outlet = Box::new(move |it| _ = outlet.send(it));
        node.hub.watches().call(ClientId::Stream(0), 0, call, outlet);

        for second in 0..=60 {
            node.now = Time::ZERO + Duration::from_secs(second);
            node.settle();
        }

        // A watch counts as idle only after a complete interval.
        let reports = [stream, native].map(|answers| {
            answers.try_iter().filter(|it| matches!(it.reply, SharedReply::Progress)).count()
        });
        assert_eq!(reports, [expected, 11]);
    }
}

/// Creates `count` watches of one client, and lets most of them stall at the same event. Each has
/// its own range, so that it allocates whenever it joins a scan.
fn stalled_watches(node: &mut Node, count: u64) -> Receiver<WatchUpdate> {
    let (outlet, updates) = channel();
    for id in 0..count {
        let watch = Watch::new("a", format!("b{id}"));
        let call = WatchCall::Create(watch, Principal::Anonymous, kv_proto::Source::default());
        let outlet = outlet.clone();
        let outlet = Box::new(move |it| _ = outlet.send(it));
        node.hub.watches().call(ClientId::Connection(1), id, call, outlet);
    }
    node.settle();

    node.put("a", 1000);
    node.settle();
    updates
}

#[test]
fn an_event_for_many_watches_of_a_slow_client_takes_linear_work() {
    let [few, many] = [40, 400].map(|count| {
        let mut node = Node::new();
        let updates = stalled_watches(&mut node, count);
        let fetch = || assert_eq!(node.revisions(&updates).len() as u64, count);
        allocation_counter::measure(fetch).count_total
    });
    assert!(many < 15 * few, "{few} and {many} allocations");
}

#[test]
fn stalled_watches_resume_even_if_those_before_them_are_cancelled() {
    let mut node = Node::new();
    let updates = stalled_watches(&mut node, 40);

    // In one step, the hub resumes the next watches and cancels them.
    updates.try_iter().for_each(drop);
    for id in 0..30 {
        node.hub.watches().call(ClientId::Connection(1), id, WatchCall::Cancel, Box::new(drop));
    }
    node.settle();

    assert!(updates.try_iter().take(30).all(|it| matches!(it.reply, SharedReply::Ended(_))));
    assert_eq!(node.revisions(&updates).len(), 10);
}

#[test]
fn a_write_takes_the_hub_one_step() {
    let mut node = Node::new();
    let updates = node.watch(Watch::key("key"));
    node.fetch(&updates);

    node.put("key", 0);
    node.step_hub();

    assert_eq!(updates.try_iter().count(), 1);
    assert!(!node.hub.due_in(node.now).is_zero());
}

#[test]
fn a_step_is_short_only_with_few_changes_for_few_watches() {
    for (watches, changes, is_short) in [(200, 3, true), (200, 10, false), (1, 100, false)] {
        let mut node = Node::new();
        let _updates: Vec<_> = (0..watches).map(|_| node.watch(Watch::key("key"))).collect();
        node.settle();

        (0..changes).for_each(|_| node.put("key", 0));
        assert_eq!(node.hub.is_step_short(), is_short, "{watches} watches, {changes} changes");
    }
}

/// After a change of rights, the hub authorizes the user of every watch again.
#[test]
fn a_change_of_a_shared_role_takes_work_for_the_sum_of_its_users_and_permissions() {
    fn change(node: &mut Node, command: &ClusterCommand) {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).unwrap();
        node.apply_bytes(&bytes);
    }

    let [few, many] = [8, 80].map(|count| {
        let names: Vec<_> = (0..count).map(|number| format!("{number:02}/")).collect();
        let mut commands = vec![
            AuthCommand::AddUser { name: ROOT.into(), hash: None },
            AuthCommand::GrantRole { user: ROOT.into(), role: ROOT.into() },
            AuthCommand::AddRole { name: "shared".into() },
        ];
        for name in &names {
            let permission = Permission::prefix(Right::ReadWrite, name.as_bytes());
            commands.extend([
                AuthCommand::AddUser { name: name.clone(), hash: None },
                AuthCommand::GrantRole { user: name.clone(), role: "shared".into() },
                AuthCommand::GrantPermission { role: "shared".into(), permission },
            ]);
        }

        let mut node = Node::new();
        change(&mut node, &ClusterCommand::RaiseFeatureLevel(FEATURE_LEVEL));
        for command in commands {
            change(&mut node, &ClusterCommand::Auth(command));
        }

        let change_and_authorize = || {
            change(&mut node, &ClusterCommand::Auth(AuthCommand::Enable));
            for name in &names {
                let (user, _) = node.store.auth().user(name).unwrap();
                node.store.authorize(user, Need::Read(b"00/key", b"")).unwrap();
            }
        };
        allocation_counter::measure(change_and_authorize).count_total
    });
    assert!(many < 15 * few, "{few} and {many} allocations");
}
