//! A thousand watches of a store: each reports every change of its keys once and in order, even if
//! readers stall and revisions are compacted.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};
use kv_node::memory::ResponseMemory;
use kv_node::settings::SettingsInForce;
use kv_node::shared::SharedState;
use kv_node::watches::{ClientId, WatchCall, WatchUpdate, Watches};
use kv_proto::{
    Command, Compact, Delete, Event, EventKind, Header, KeyValue, Principal, Put, Revision,
    RpcReply, Setting, Watch, WatchEnd, WatchReply,
};
use kv_server::testing::{Halt, SystemClock, WatchThread};
use kv_store::{Options, Position, Retention, Store};
use tempfile::TempDir;

const TIMEOUT: Duration = Duration::from_secs(30);

const CLIENTS: u64 = 20;
const WATCHES: u64 = 1000;

struct Dice(u64);

impl Dice {
    fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        (self.0 >> 33) % sides
    }
}

/// A store, and all events since it was created.
struct Writer {
    store: Store,
    folder: TempDir,
    events: Vec<Event>,
    dice: Dice,
}

fn options() -> Options {
    // Watches that are behind have to read the file.
    let retention = Retention { revisions: 2_000, history_bytes: u64::MAX };
    Options { retention, cache_bytes: 10_000, read_cache_bytes: 10_000, ..Options::default() }
}

impl Writer {
    fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let store = Store::open(&folder.path().join("state"), &options()).unwrap();
        Self { store, folder, events: Vec::new(), dice: Dice(7) }
    }

    fn apply(&mut self, command: &Command<'_>) -> RpcReply {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).unwrap();
        let at = Position { term: 3, index: self.store.applied_index() + 1 };
        self.store.apply(at, &bytes).unwrap().result.unwrap()
    }

    /// Changes some keys, and notes the events.
    fn write(&mut self) {
        let key = |number| format!("{number:02}").into_bytes();
        let name = key(self.dice.roll(100));
        let end = key(self.dice.roll(100));
        let command = match self.dice.roll(12) {
            0 => Command::Delete(Delete { key: &name, range_end: &end, prev: true }),
            1 => Command::Delete(Delete { key: &name, range_end: b"", prev: true }),
            _ => Command::Put(Put { prev: true, ..Put::new(&name, &[b'v'; 300]) }),
        };

        let reply = self.apply(&command);
        let revision = self.store.revision();
        match reply {
            RpcReply::Put(put) => {
                let kv = KeyValue {
                    key: name.into(),
                    value: [b'v'; 300].as_slice().into(),
                    create_revision: put.prev.as_ref().map_or(revision, |kv| kv.create_revision),
                    mod_revision: revision,
                    version: put.prev.as_ref().map_or(0, |kv| kv.version) + 1,
                    lease: None,
                };
                self.events.push(Event::new(EventKind::Put, kv, put.prev));
            }
            RpcReply::Delete(delete) => {
                self.events.extend(delete.prev.into_iter().map(|kv| {
                    let deleted = KeyValue {
                        key: kv.key.clone(),
                        value: [].into(),
                        create_revision: Revision::ZERO,
                        mod_revision: revision,
                        version: 0,
                        lease: None,
                    };
                    Event::new(EventKind::Delete, deleted, Some(kv))
                }));
            }
            other => panic!("{other:?}"),
        }
    }

    /// Replaces the store by a copy, as a snapshot of another node would.
    fn replace(&mut self, copy: &str) {
        self.store.flush().unwrap();
        let mut snapshot = self.store.snapshot().unwrap();
        let dir = self.folder.path().join(copy);
        let mut restore = kv_store::snapshot::Restore::begin(&dir).unwrap();
        while let Some(piece) = snapshot.next_piece().unwrap() {
            restore.take(&piece).unwrap();
        }
        restore.finish().unwrap().put_in_place().unwrap();
        self.store = Store::open(&dir, &options()).unwrap();
    }
}

/// A watch, and everything that it has reported.
struct Listener {
    watch: Watch,
    client: ClientId,
    is_created: bool,
    /// All changes up to this revision have come.
    reported: Revision,
    events: Vec<Event>,
    /// Revisions whose events were compacted before they came: from the first to the second one,
    /// exclusive.
    compacted: Vec<(Revision, Revision)>,
    has_progress: bool,
}

struct Listeners {
    watches: Watches,
    all: HashMap<u64, Listener>,
    answers: HashMap<ClientId, (Sender<WatchUpdate>, Receiver<WatchUpdate>)>,
}

impl Listeners {
    fn begin(&mut self, id: u64, watch: Watch, current: Revision) {
        let client = match id % CLIENTS {
            client if client % 2 == 0 => ClientId::Connection(client),
            client => ClientId::Stream(client),
        };
        let from = watch.options.from.map_or(current.get(), |from| from.get() - 1);
        let listener = Listener {
            watch: watch.clone(),
            client,
            is_created: false,
            reported: Revision::new(from),
            events: Vec::new(),
            compacted: Vec::new(),
            has_progress: false,
        };
        self.all.insert(id, listener);
        self.call(
            client,
            id,
            WatchCall::Create(watch, Principal::Anonymous, kv_proto::Source::default()),
        );
    }

    fn call(&self, client: ClientId, id: u64, call: WatchCall) {
        let answers = self.answers[&client].0.clone();
        // The test may have ended.
        let outlet = Box::new(move |answer| _ = answers.send(answer));
        self.watches.call(client, id, call, outlet);
    }

    /// Fetches answers of a client, until this many have come or none comes for so long.
    fn fetch(&mut self, client: ClientId, most: usize, wait: Duration) -> usize {
        for count in 0..most {
            let answers = &self.answers[&client].1;
            // A wait without time would still give the processor away.
            let answer = match wait {
                Duration::ZERO => answers.try_recv().ok(),
                _ => answers.recv_timeout(wait).ok(),
            };
            let Some(answer) = answer else { return count };
            self.take(answer);
        }
        most
    }

    fn take(&mut self, answer: WatchUpdate) {
        let WatchUpdate { id, header, reply, .. } = answer;
        assert_eq!((header.node_id, header.term), (7, 3));

        let listener = self.all.get_mut(&id).expect("the watch exists");
        match WatchReply::from(reply) {
            WatchReply::Created => {
                assert!(!std::mem::replace(&mut listener.is_created, true), "once");
                if listener.watch.options.from.is_none() && listener.compacted.is_empty() {
                    listener.reported = header.revision;
                }
            }
            WatchReply::Events { events, continues } => {
                assert!(listener.is_created);
                for event in events {
                    let revision = event.kv.mod_revision;
                    assert!(revision > listener.reported, "{id}: {revision} comes late");
                    assert!(revision <= header.revision || continues);
                    listener.events.push(event);
                }
                assert!(header.revision >= listener.reported);
                listener.reported = header.revision;
            }
            WatchReply::Progress => {
                assert!(header.revision >= listener.reported);
                listener.has_progress = true;
            }
            WatchReply::Ended(WatchEnd::Compacted { compacted }) => {
                assert!(listener.is_created && listener.reported.next() < compacted);
                // The client begins again with what is left.
                let next = listener.reported.next();
                // A part of that revision may have come.
                listener.events.retain(|event| event.kv.mod_revision < next);
                listener.compacted.push((next, compacted));
                listener.is_created = false;
                listener.reported = Revision::new(compacted.get() - 1);
                let client = listener.client;
                let watch = listener.watch.clone();
                self.call(
                    client,
                    id,
                    WatchCall::Create(
                        watch.from_revision(compacted),
                        Principal::Anonymous,
                        kv_proto::Source::default(),
                    ),
                );
            }
            other => panic!("{id}: {other:?}"),
        }
    }
}

/// Some keys, from now or from an earlier revision, with all combinations of options.
fn any_watch(dice: &mut Dice, current: Revision, compacted: Revision) -> Watch {
    let key = |number| format!("{number:02}").into_bytes();
    let mut watch = match dice.roll(20) {
        0 => Watch::prefix(b""),
        1 => Watch::prefix(b"7"),
        2 | 3 => Watch::new(key(dice.roll(100)), key(dice.roll(100))),
        _ => Watch::key(key(dice.roll(100))),
    };
    if dice.roll(3) == 0 {
        let from = compacted.get() + dice.roll(current.get() + 50 - compacted.get());
        watch = watch.from_revision(Revision::new(from));
    }
    watch.options.prev = dice.roll(2) == 0;
    watch.options.only = match dice.roll(8) {
        0 => Some(EventKind::Put),
        1 => Some(EventKind::Delete),
        _ => None,
    };
    watch
}

#[test]
fn every_watch_reports_every_change_once_and_in_order() {
    let mut writer = Writer::new();
    (0..3_000).for_each(|_| writer.write());

    let (sender, searches) = unbounded();
    let clock = SystemClock(raft_driver::Clock::start());
    let settings = [(Setting::CacheSize, 32 << 20)];
    let settings = SettingsInForce::new(&settings.into_iter().collect());
    let thread = WatchThread::start(
        &writer.store,
        Header { node_id: 7, ..Header::default() },
        true,
        Box::new(move |search| _ = sender.send(search)),
        None,
        &SharedState::new(Arc::new(clock), settings, ResponseMemory::default()),
        Halt::default(),
    );
    let thread = thread.unwrap();

    let clients = (0..CLIENTS).flat_map(|id| [ClientId::Connection(id), ClientId::Stream(id)]);
    let answers = clients.map(|client| (client, unbounded())).collect::<HashMap<_, _>>();
    let clients: Vec<_> = answers.keys().copied().collect();
    let mut listeners = Listeners { watches: thread.watches(), all: HashMap::new(), answers };

    let mut dice = Dice(1);
    let mut next = 0;
    for round in 0..400 {
        for _ in 0..dice.roll(40) {
            writer.write();
        }
        thread.watches().applied(3);
        // A node may drop a search, for example when it is overloaded.
        searches.try_iter().filter(|_| round % 7 > 0).for_each(|it| it.run(&writer.store));

        while next < WATCHES.min(round * 5) {
            let current = writer.store.revision();
            let compacted = writer.store.compacted_revision();
            let watch = any_watch(&mut dice, current, compacted);
            listeners.begin(next, watch, current);
            next += 1;
        }

        // Some clients fetch everything, some a little, and some nothing for a long time.
        for client in &clients {
            let (ClientId::Connection(id) | ClientId::Stream(id)) = *client;
            let most = match id % 4 {
                0 => usize::MAX,
                1 => usize::try_from(dice.roll(50)).unwrap(),
                2 if round % 100 == 99 => usize::MAX,
                _ => 0,
            };
            listeners.fetch(*client, most, Duration::ZERO);
        }

        match round {
            150 => {
                let oldest = writer.store.revision().get() - 100;
                writer.apply(&Command::Compact(Compact::Revision(Revision::new(oldest))));
            }
            250 => {
                writer.replace("copy");
                thread.watches().replaced(&writer.store);
            }
            _ => {}
        }
    }

    let last = writer.store.revision();
    // Each must report its progress, which it does after everything else.
    let give_up = Instant::now() + 4 * TIMEOUT;
    while listeners.all.values().any(|listener| !listener.has_progress) {
        searches.try_iter().for_each(|search| search.run(&writer.store));
        // Those that had to begin again were asked for nothing.
        for (id, listener) in listeners.all.iter().filter(|(_, listener)| !listener.has_progress) {
            listeners.call(listener.client, *id, WatchCall::Progress);
        }
        for client in &clients {
            listeners.fetch(*client, usize::MAX, Duration::from_millis(1));
        }
        assert!(Instant::now() < give_up, "some watches say nothing");
    }

    let restarts = listeners.all.values().map(|listener| listener.compacted.len()).sum::<usize>();
    assert!(restarts > 0, "some had to begin again");
    for (id, listener) in &listeners.all {
        check(*id, listener, &writer.events, last, writer.store.compacted_revision());
    }
}

/// Compares the events of a watch with those of the store.
fn check(id: u64, listener: &Listener, all: &[Event], last: Revision, compacted: Revision) {
    let Listener { watch, events, .. } = listener;
    let span = watch.span().expect("the key is not empty");
    let first = events.first().map_or(last.next(), |event| event.kv.mod_revision);
    let first = watch.options.from.unwrap_or(first);
    let is_compacted = |revision| {
        let mut gaps = listener.compacted.iter();
        gaps.any(|(start, end)| *start <= revision && revision < *end)
    };

    let right = all.iter().filter(|event| {
        let revision = event.kv.mod_revision;
        span.contains(&event.kv.key)
            && revision >= first
            && !is_compacted(revision)
            && watch.options.only.is_none_or(|only| only == event.kind)
    });
    let right: Vec<_> = right.collect();

    assert_eq!(events.len(), right.len(), "watch {id}: {watch:?}");
    for (event, right) in events.iter().zip(right) {
        assert_eq!((event.kind, &event.kv), (right.kind, &right.kv), "watch {id}");

        let previous = right.prev.as_ref().filter(|_| watch.options.prev);
        // etcd's API omits the previous pair at the compacted revision too.
        let is_of_etcd = matches!(listener.client, ClientId::Stream(_));
        let gone_before = if is_of_etcd { compacted.next() } else { compacted };
        let may_be_gone = event.prev.is_none() && event.kv.mod_revision < gone_before;
        assert!(event.prev.as_ref() == previous || may_be_gone, "watch {id}");
    }
}
