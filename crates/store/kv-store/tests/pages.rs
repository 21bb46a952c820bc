//! Long lists in pages and in slices, at one revision, while keys come and go.

use std::cmp::Reverse;

use kv_proto::{
    Command, Compact, Direction, FEATURE_LEVEL, Filters, KeyValue, Limits, Range, RangeReply,
    Revision, RpcError, SortBy,
};
use kv_store::{Options, Pinning, ScanStep, StartedRead, Store};

use crate::support::sim_disk::new_disk;
use crate::support::{Fed, at, text};

const KEYS: usize = 5_000;

fn name(number: usize) -> String {
    format!("key/{number:05}")
}

/// Lists all keys, and changes some before and behind each page. `first` is the request for the
/// first page, which belongs to `revision`.
fn list(fed: &mut Fed, first: Range, revision: u64) {
    let mut keys = Vec::new();
    let mut range = first;
    loop {
        range.options.limit = Some(700);
        let page = fed.range(&range);
        assert_eq!(page.count, (KEYS - keys.len()) as u64);
        keys.extend(page.kvs.iter().map(|kv| text(&kv.key)));
        for number in (keys.len() % 97..KEYS).step_by(97) {
            fed.delete(&name(number), "");
            fed.put(&format!("{}/new", name(number)), "x");
        }
        let Some(next) = page.next_key else { break };
        range = at(Range::new(next.to_vec(), range.range_end), revision);
    }
    assert_eq!(keys, (0..KEYS).map(name).collect::<Vec<_>>());
}

#[test]
fn every_page_shows_and_counts_the_keys_of_its_revision() {
    let mut fed = Fed::with_retention(u64::MAX, u64::MAX);
    for number in 0..KEYS {
        fed.put(&name(number), "value");
    }
    let revision = fed.revision();
    let all = Range::prefix(b"key/");
    list(&mut fed, all.clone(), revision);
    // Another client, which begins at the old revision.
    list(&mut fed, at(all, revision), revision);
}

/// The most keys that a step of a read may visit.
const MAX_SLICE_KEYS: u64 = 7_000;

/// Returns a store with its values on disk, and all of its pairs.
fn filled(keys: usize, limits: Limits) -> (Fed, Vec<KeyValue>) {
    let options = Options { limits, cache_bytes: 0, ..Options::default() };
    let store = Store::open_on(new_disk(), &options).unwrap();
    let mut fed = Fed { store };
    fed.raise_feature_level(FEATURE_LEVEL);
    for number in (0..keys).map(|number| number * 7_919 % keys) {
        fed.put(&name(number), &(number % 1_013).to_string());
    }
    fed.store.flush().unwrap();
    let all = (0..keys).map(|number| fed.get(&name(number)).unwrap()).collect();
    (fed, all)
}

/// Reads in slices, and calls `between` before each further step. Returns the reply, and the number
/// of those steps.
fn read(
    fed: &mut Fed,
    range: &Range,
    filters: &Filters,
    mut between: impl FnMut(&mut Fed),
) -> Result<(RangeReply, u64), RpcError> {
    let mut scan = match fed.store.begin_read(range, filters, Pinning::Unpinned)? {
        StartedRead::Found(found) => return Ok((found.complete().unwrap(), 0)),
        StartedRead::Scan(scan) => scan,
    };

    let mut steps = 0;
    let mut visited = 0;
    loop {
        assert!(scan.visited() - visited <= MAX_SLICE_KEYS, "{range:?}");
        steps += 1;
        visited = scan.visited();
        between(fed);
        match scan.next_step() {
            ScanStep::Advance => fed.store.advance(&mut scan)?,
            ScanStep::Load => scan.load().unwrap(),
            ScanStep::Conclude => {
                return Ok((fed.store.conclude(&scan)?.complete().unwrap(), steps));
            }
        }
    }
}

/// Only the first page visits more than a slice, wherever the next one begins.
#[test]
fn a_later_page_does_not_visit_the_rest_of_its_list() {
    const MANY: usize = 12_000;
    let (mut fed, all) = filled(MANY, Limits::default());
    let mut filters = Filters::default();
    filters.min_create_revision = Some(Revision::new(1));

    // With three nodes, etcd's client asks each of them for every third page.
    for (direction, filters, pages_apart) in [
        (Direction::Ascending, Filters::default(), 1),
        (Direction::Ascending, filters, 3),
        (Direction::Descending, Filters::default(), 3),
    ] {
        let revision = fed.put("other", "") - 1;
        for first in (0..MANY).step_by(500 * pages_apart) {
            let mut range = at(Range::prefix(b"key/"), revision);
            let mut expected = all.clone();
            range.options.limit = Some(500);
            range.options.direction = direction;
            if direction == Direction::Descending {
                expected.reverse();
            }
            match (first.checked_sub(1).map(|last| &expected[last].key), direction) {
                (None, _) => {}
                (Some(last), Direction::Ascending) => range.key = [last, &b"\0"[..]].concat(),
                (Some(last), Direction::Descending) => range.range_end = last.to_vec(),
            }

            let (page, steps) = read(&mut fed, &range, &filters, |_| {}).unwrap();
            assert_eq!(steps > 0, first == 0, "{steps} steps for {range:?}");
            assert_eq!((page.count, page.more), ((MANY - first) as u64, first + 500 < MANY));
            assert!(page.kvs == expected[first..first + 500]);
        }
    }
}

#[test]
fn the_pages_of_a_fast_list_do_not_make_a_slow_list_count_again() {
    let (mut fed, _) = filled(KEYS + 1_000, Limits::default());
    let [slow, fast, _] = ["a", "b", "c"].map(|key| fed.put(key, ""));
    let mut steps_of_page = |revision, first| {
        let mut range = at(Range::new(name(first).into_bytes(), b"key0".to_vec()), revision);
        range.options.limit = Some(1);
        read(&mut fed, &range, &Filters::default(), |_| {}).unwrap().1
    };

    assert!(steps_of_page(slow, 0) > 0);
    for first in 0..1_000 {
        steps_of_page(fast, first);
    }
    assert_eq!(steps_of_page(slow, 1), 0);
}

#[test]
fn a_read_in_slices_shows_the_moment_when_it_began() {
    const MANY: usize = 9_000;
    let (mut fed, mut all) = filled(MANY, Limits { max_reply_bytes: 20_000, ..Limits::default() });
    fed.store.defer_deletions(10);
    let mut changes = 0;
    let orders = [SortBy::ModRevision, SortBy::Value, SortBy::Key, SortBy::Version];
    for (sort_by, limit) in orders.into_iter().zip([Some(7), Some(300), Some(20), None]) {
        let mut range = Range::prefix(b"key/");
        let mut filters = Filters::default();
        range.options.sort_by = sort_by;
        range.options.limit = limit;
        range.options.direction = Direction::Descending;

        let mut expected = all.clone();
        match sort_by {
            SortBy::ModRevision => expected.sort_by_key(|kv| Reverse(kv.mod_revision)),
            SortBy::Value => expected.sort_by_key(|kv| Reverse(kv.value.clone())),
            SortBy::Version => expected.sort_by_key(|kv| Reverse(kv.version)),
            _ => {
                // Few keys pass, all over the range.
                filters.max_mod_revision = Some(Revision::new(25));
                expected.retain(|kv| kv.mod_revision.get() <= 25);
                expected.reverse();
            }
        }

        let _pin = fed.store.pins().pin();
        let between = |fed: &mut Fed| {
            changes += 1;
            let first = changes * 2_003 % MANY;
            fed.delete(&name(first), &name(first + 30));
            fed.store.sweep(20).unwrap();
            for number in (changes..MANY).step_by(301) {
                fed.put(&name(number), "999 is the highest");
            }
            fed.apply(Command::Compact(Compact::Keep(0)));
            fed.store.flush().unwrap();
        };

        let (reply, steps) = read(&mut fed, &range, &filters, between).unwrap();
        assert!(steps > 1 && reply.count == all.len() as u64, "{sort_by:?}");
        assert!(reply.kvs == expected[..reply.kvs.len()], "{sort_by:?}");
        assert_eq!(reply.more, reply.kvs.len() < expected.len());
        let bytes =
            |kvs: &[KeyValue]| kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum::<usize>();
        match limit {
            Some(limit) => assert_eq!(reply.kvs.len(), expected.len().min(limit as usize)),
            None => assert!(
                bytes(&reply.kvs) <= 20_000 && bytes(&expected[..=reply.kvs.len()]) > 20_000
            ),
        }

        all = (0..MANY).filter_map(|number| fed.get(&name(number))).collect();
    }
}

#[test]
fn a_read_in_slices_fails_if_its_versions_are_removed() {
    let (mut fed, _) = filled(KEYS + 1_000, Limits::default());
    let mut range = Range::prefix(b"key/");
    range.options.sort_by = SortBy::Version;
    let compact = |fed: &mut Fed| {
        fed.put(&name(KEYS - 1), "new");
        fed.put("other", "");
        fed.apply(Command::Compact(Compact::Keep(0)));
    };
    assert_eq!(read(&mut fed, &range, &Filters::default(), compact), Err(RpcError::Busy));
    let range = at(range, fed.revision());
    let result = read(&mut fed, &range, &Filters::default(), compact);
    assert!(matches!(result, Err(RpcError::Compacted { .. })));
}

/// The superseded values exceed what a sort by value may compare.
#[test]
fn a_descending_or_filtered_page_of_large_old_values_is_not_rejected() {
    let mut fed = Fed::new();
    let value = "v".repeat(1 << 20);
    fed.raise_feature_level(FEATURE_LEVEL);
    let revision = (0..65).map(|number| fed.put(&name(number), &value)).max().unwrap();
    fed.delete("key/", "key0");
    let mut range = at(Range::prefix(b"key/"), revision);
    range.options.limit = Some(1);
    range.options.direction = Direction::Descending;
    assert_eq!(fed.keys(&range), [name(64)]);
    let mut filters = Filters::default();
    filters.max_create_revision = Some(Revision::new(revision - 2));
    let (reply, _) = read(&mut fed, &range, &filters, |_| {}).unwrap();
    assert_eq!((text(&reply.kvs[0].key), reply.count, reply.more), (name(62), 65, true));
}
