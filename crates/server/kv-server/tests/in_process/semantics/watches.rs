//! Single watches. [`kv_node::watches`] has those that stall, and those that resume elsewhere.

use kv_proto::{
    Delete, Event, EventKind, Import, ImportedChange, ImportedPut, LeaseCommand, Put, Revision,
    Rpc, RpcReply, RpcRequest, RpcResponse, Transaction, Watch, WatchEnd, WatchReply, Write,
};
use kv_testkit::Cluster;
use kv_testkit::native::RawClient;
use kv_testkit::semantics::{HOUR_MILLIS, Servers, check, leased};

#[test]
fn rules_of_watches() {
    check(
        Cluster::in_process(3),
        &[
            a_watch_begins_now_or_at_a_revision,
            the_events_of_a_revision_come_together_and_in_order,
            a_deletion_has_its_previous_pair_until_that_is_compacted,
            progress_comes_after_all_events_up_to_it,
            a_revision_that_fits_no_frame_comes_in_marked_fragments,
            a_revision_of_very_many_small_events_comes_whole,
        ],
    );
}

/// An import may divide a revision, so a watch would take a part of one for all of it.
#[test]
fn no_watch_overlaps_an_import() {
    check(
        Cluster::in_process(3),
        &[|servers| {
            let revision = Revision::new(40);
            let import = |sub, key| {
                let put = ImportedPut::new(Revision::new(7), 9, None, b"imported");
                Import::new([ImportedChange::new(revision, sub, key, Some(put))], revision)
            };
            let assert_ended = |reply| {
                let WatchReply::Ended(WatchEnd::Failed(why)) = reply else { panic!("{reply:?}") };
                assert_eq!(why, kv_proto::RpcError::Importing);
            };

            // An import ends the existing watches, and rejects new ones.
            let mut before = Watching::start(servers, Watch::key("second"));
            servers.write(&Write::Import(import(0, b"first"))).unwrap();
            assert_ended(before.next().1);
            assert_ended(Watching::ask(servers, Watch::key("second")).next().1);

            servers.write(&Write::Import(import(1, b"second").last())).unwrap();
            let pair = servers.get("second").unwrap();
            assert_eq!(
                (pair.create_revision.get(), pair.mod_revision, pair.version),
                (7, revision, 9)
            );

            // After the last part of the import, watches work again.
            let mut after = Watching::start(servers, Watch::key("second"));
            assert_eq!(
                [servers.put("second", "own"), after.expect(&["second"])],
                [revision.next(); 2]
            );
        }],
    );
}

pub(super) struct Watching(RawClient);

impl Watching {
    /// Creates a watch at a follower that has applied everything.
    pub(super) fn start(servers: &Servers, watch: Watch) -> Self {
        let mut watching = Self::ask(servers, watch);
        assert_eq!(watching.next().1, WatchReply::Created);
        watching
    }

    fn ask(servers: &Servers, watch: Watch) -> Self {
        servers.revision();
        let follower = servers.cluster.client_address(servers.cluster.leader() % 3 + 1);
        let mut watching = Self(RawClient::greeted(&follower));
        watching.send(Rpc::Watch(watch));
        watching
    }

    fn send(&mut self, call: Rpc<'_>) {
        let mut frame = Vec::new();
        RpcRequest::new(1, 30_000, call).write(&mut frame).unwrap();
        self.0.send(&frame);
    }

    pub(super) fn next(&mut self) -> (Revision, WatchReply) {
        match RpcResponse::decode(&self.0.receive().expect("an answer")).unwrap() {
            RpcResponse::Done { header, reply: RpcReply::Watch(reply), .. } => {
                (header.revision, reply)
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the next answer, which must have whole revisions.
    fn events(&mut self) -> Vec<Event> {
        match self.next().1 {
            WatchReply::Events { events, continues: false } => events,
            other => panic!("{other:?}"),
        }
    }

    /// Checks that the next answer has these keys, all at one revision. Returns that.
    pub(super) fn expect(&mut self, keys: &[&str]) -> Revision {
        let events = self.events();
        let revision = events[0].kv.mod_revision;
        let found = events.iter().map(|event| (&*event.kv.key, event.kv.mod_revision));
        assert!(found.eq(keys.iter().map(|key| (key.as_bytes(), revision))), "{events:?}");
        revision
    }
}

fn a_watch_begins_now_or_at_a_revision(servers: &mut Servers) {
    let [old, compacted] = ["1", "2"].map(|value| servers.put("key", value));
    servers.compact(compacted);
    let from = |revision| Watching::start(servers, Watch::key("key").from_revision(revision));
    assert_eq!(from(old).next().1, WatchReply::Ended(WatchEnd::Compacted { compacted }));
    assert_eq!(from(compacted).expect(&["key"]), compacted);
    let mut now = Watching::start(servers, Watch::key("key"));
    let mut later = from(compacted.next().next());
    assert_eq!(servers.put("key", "3"), now.expect(&["key"]));
    assert_eq!(servers.put("key", "4"), later.expect(&["key"]));
}

fn the_events_of_a_revision_come_together_and_in_order(servers: &mut Servers) {
    let mut watching = Watching::start(servers, Watch::prefix(b"t"));
    let keys = ["t2", "t3", "t1"];
    let puts = keys.map(|key| Put::new(key.as_bytes(), b"").into());
    assert_eq!(servers.transaction(Transaction::new([], puts)).unwrap().0, watching.expect(&keys));
}

fn a_deletion_has_its_previous_pair_until_that_is_compacted(servers: &mut Servers) {
    servers.put("key", "last");
    let pair = servers.get("key");
    let revision = servers.delete("key");
    let deletion = || {
        let watch = Watch::key("key").from_revision(revision).with_previous();
        let Event { kind, kv, prev, .. } = Watching::start(servers, watch).events().remove(0);
        assert_eq!((kind, &*kv.key, kv.mod_revision), (EventKind::Delete, &b"key"[..], revision));
        prev
    };
    assert_eq!(deletion(), pair);
    servers.compact(revision);
    // A node may still have it in memory.
    assert!([None, pair].contains(&deletion()));
}

fn progress_comes_after_all_events_up_to_it(servers: &mut Servers) {
    let [changed, current] = ["key", "other"].map(|key| servers.put(key, ""));
    let mut watching = Watching::start(servers, Watch::key("key").from_revision(changed));
    watching.send(Rpc::WatchProgress);
    assert_eq!(watching.expect(&["key"]), changed);
    assert_eq!(watching.next(), (current, WatchReply::Progress));
}

fn a_revision_that_fits_no_frame_comes_in_marked_fragments(servers: &mut Servers) {
    const KEYS: usize = 6;
    let value = "v".repeat(1 << 20);
    for number in 0..KEYS {
        servers.put(&format!("f{number}"), &value);
    }
    let mut watching = Watching::start(servers, Watch::prefix(b"f").with_previous());
    let all = Delete { key: b"f", range_end: b"g", prev: false };
    let (revision, _) = servers.transaction(Transaction::new([], [all.into()])).unwrap();
    let mut fragments = Vec::new();
    while let (reported, WatchReply::Events { events, continues }) = watching.next() {
        fragments.push(events.len());
        assert_eq!(continues, reported < revision);
        if !continues {
            break;
        }
    }
    assert!(fragments[0] < KEYS && fragments.iter().sum::<usize>() == KEYS, "{fragments:?}");
}

/// Their metadata is larger than their keys and values, and has a limit of its own in a frame.
fn a_revision_of_very_many_small_events_comes_whole(servers: &mut Servers) {
    const KEYS: u16 = 16_000;
    let id = servers.grant(HOUR_MILLIS);
    let keys: Vec<_> =
        (0..KEYS).map(|key| [b"s".as_slice(), &key.to_be_bytes()].concat()).collect();
    for keys in keys.chunks(128) {
        let puts = keys.iter().map(|key| Put { value: Some(b""), ..leased(key, id) }.into());
        servers.transaction(Transaction::new([], puts.collect::<Vec<_>>())).unwrap();
    }
    let mut watching = Watching::start(servers, Watch::prefix(b"s").with_previous());
    servers.write(&Write::Lease(LeaseCommand::Revoke { id })).unwrap();
    let mut deleted = Vec::new();
    while let (_, WatchReply::Events { events, continues }) = watching.next() {
        deleted.extend(events.into_iter().map(|event| event.prev.unwrap().key.to_vec()));
        if !continues {
            break;
        }
    }
    assert!(deleted == keys, "{} of {KEYS} keys", deleted.len());
}
