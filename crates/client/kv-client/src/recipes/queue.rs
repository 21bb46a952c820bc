//! The wait queue shared by all locks and elections.
//!
//! An *entry* of the queue is a key that is attached to its waiter's lease. Entries are ordered by
//! their create revisions, and the oldest ones hold the lock.

use std::task::Poll;
use std::time::Duration;

use futures_lite::{FutureExt, StreamExt, future};
use kv_proto::{
    Compare, Direction, EventKind, Filters, KeyValue, LeaseChange, Operation, OperationReply,
    Operator, Outcome, Put, Query, Range, Revision, RpcError, SortBy, Target, Transaction, Watch,
};
use log::warn;
use pacing::Backoff;

use crate::async_kv::AsyncKv;
use crate::background::{sleep, within};
use crate::deadline::Deadline;
use crate::error::Error;
use crate::lease::Lease;
use crate::recipes::held::Held;
use crate::recipes::monitor;
use crate::recipes::wait::Limit;

/// The pause before a failed request is retried. It doubles with each further failure.
const FIRST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);

/// A waiter watches several single keys only while its client stays below this number of watches,
/// which leaves most of the server's limit to the program.
const MAX_WATCHES: usize = 4096;

/// Returns the pauses between the attempts of a recipe.
pub(super) fn backoff() -> Backoff {
    Backoff::new(FIRST_PAUSE, LONGEST_PAUSE)
}

/// Returns the prefix of all keys in the queue `name`.
pub(super) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// What a caller queues for.
pub(super) struct Request {
    /// The queue to join.
    name: Vec<u8>,
    /// The prefix of the entries to wait for.
    others: Vec<u8>,
    /// It is the caller's turn when fewer than this many of them are older.
    permits: u32,
    value: Vec<u8>,
    ttl: Duration,
}

impl Request {
    pub(super) fn exclusive(name: &[u8], value: &[u8], ttl: Duration) -> Self {
        Self { name: name.into(), others: prefix(name), permits: 1, value: value.into(), ttl }
    }

    pub(super) fn permit(name: &[u8], permits: usize, ttl: Duration) -> Self {
        let permits = u32::try_from(permits.max(1)).unwrap_or(u32::MAX);
        Self { permits, ..Self::exclusive(name, b"", ttl) }
    }

    /// Describes a read lock, which waits for older writers.
    pub(super) fn read(name: &[u8], ttl: Duration) -> Self {
        let others = [name, b"/write/"].concat();
        Self { others, ..Self::exclusive(&[name, b"/read"].concat(), b"", ttl) }
    }

    /// Describes a write lock, which waits for older readers and writers.
    pub(super) fn write(name: &[u8], ttl: Duration) -> Self {
        Self { others: prefix(name), ..Self::exclusive(&[name, b"/write"].concat(), b"", ttl) }
    }
}

/// Waits for the caller's turn, however long it takes.
pub(super) async fn acquire(kv: &AsyncKv, request: Request) -> Result<Held, Error> {
    loop {
        if let Some(held) = acquire_with(kv, &request, &Deadline::after(Duration::MAX)).await? {
            return Ok(held);
        }
    }
}

/// Waits for the caller's turn. Returns `None` if `wait` is over first. An outage is an error only
/// if it prevents joining the queue, or lasts until `wait` is over.
///
/// The entry is attached to a lease that this future owns, so dropping it leaves the queue.
pub(super) async fn acquire_with(
    kv: &AsyncKv,
    request: &Request,
    wait: &impl Limit,
) -> Result<Option<Held>, Error> {
    let mut held = join(kv, request, wait).await?;
    let mut backoff = backoff();

    loop {
        let error = match wait_for_turn(&held, request, wait).await {
            Ok(false) => return Ok(None),
            Ok(true) => {
                held.lease().make_expiry_final();
                monitor::start(kv, held.key(), held.token(), held.lease());
                return Ok(Some(held));
            }
            Err(error) if is_ended(&error) && wait.remaining().is_some() => {
                // A waiter has done nothing that depends on its entry, so a new one is as good.
                match join(kv, request, wait).await {
                    Ok(new) => {
                        warn!("lost the place in the queue for a lock, and rejoined at its end");
                        held = new;
                        continue;
                    }
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };

        let is_compacted = matches!(error, Error::Server(RpcError::Compacted { .. }));
        match wait.remaining() {
            Some(left) if error.is_temporary() || is_ended(&error) || is_compacted => {
                sleep(left.min(backoff.next_wait())).await;
            }
            _ => return Err(error),
        }
    }
}

/// Creates a key with a lease of its own, at the end of the queue `name`.
async fn join(kv: &AsyncKv, request: &Request, wait: &impl Limit) -> Result<Held, Error> {
    let Request { name, value, ttl, .. } = request;
    let lease = kv.lease(*ttl).await?;

    let key = [name, format!("/{}", lease.id()).as_bytes()].concat();
    let change = LeaseChange::Attach(lease.id());
    let put = Put { lease: change, ..Put::new(&key, value) };
    let create = Transaction::new([Compare::missing(&key)], [put.into()])
        .or_else([Range::key(key.clone()).into()]);

    let mut backoff = backoff();
    let token = loop {
        let response = match kv.transaction(&create).await {
            Ok(response) => response,
            // Only this waiter writes the key, so a retry either creates it or reads it back.
            Err(error) if error.outcome() == Outcome::Unknown && lease.is_alive() => {
                let Some(left) = wait.remaining() else { return Err(error) };
                sleep(left.min(backoff.next_wait())).await;
                continue;
            }
            Err(error) => return Err(error),
        };

        match &*response.reply.replies {
            [OperationReply::Range(range)] => match range.kvs.first() {
                Some(own) => break own.create_revision,
                None => return Err(unexpected()),
            },
            _ if response.reply.succeeded => break response.header.revision,
            _ => return Err(unexpected()),
        }
    };

    Ok(Held::new(kv.clone(), key, token, lease))
}

/// Waits until fewer entries than the permits are older than `held`. Returns `false` if `wait` is
/// over first.
async fn wait_for_turn(held: &Held, request: &Request, wait: &impl Limit) -> Result<bool, Error> {
    let kv = held.kv();
    let lease = held.lease();
    let mut backoff = backoff();

    loop {
        let (older, revision) = last_older(held, &request.others, request.permits).await?;
        if older.len() < request.permits as usize {
            if lease.remaining() >= lease.ttl() / 3 || wait.remaining().is_none() {
                return Ok(true);
            }
            // After an outage the lease has to be renewed first, or the lock is lost right away.
            sleep(backoff.next_wait().min(lease.ttl() / 10)).await;
            continue;
        }

        // The reporter is fetched twice, because it is not `Send` and cannot live across an await.
        if wait.reporter().is_some()
            && let (Some(first), _) = first(kv, &request.others).await?
            && first.create_revision < held.token()
            && let Some(report) = wait.reporter()
        {
            report(&first);
        }

        // It cannot be the caller's turn while all of `older` exist. Watching only those keys
        // spares the waiters at the end of a long queue the events from its front.
        let has_budget = kv.parts.watches.count() + older.len() <= MAX_WATCHES;
        let watches = if older.len() == 1 || has_budget {
            older.iter().map(|entry| Watch::key(&*entry.key)).collect()
        } else {
            vec![Watch::prefix(&request.others)]
        };

        let is_awaited = |key: &[u8]| older.iter().any(|entry| *entry.key == *key);
        if !wait_for_delete(kv, &watches, is_awaited, revision, Some(lease), wait).await? {
            return Ok(false);
        }
    }
}

/// Waits until a key that is watched and awaited may have been deleted after this revision: the
/// caller has to read again. Returns whether that was in time.
///
/// Fails if the waiter's lease is known to have ended.
pub(super) async fn wait_for_delete(
    kv: &AsyncKv,
    watches: &[Watch],
    is_awaited: impl Fn(&[u8]) -> bool,
    revision: Revision,
    lease: Option<&Lease>,
    wait: &impl Limit,
) -> Result<bool, Error> {
    let start = |watch: &Watch| {
        let mut watch = watch.clone();
        watch.options.only = Some(EventKind::Delete);
        kv.watch_after(watch, revision)
    };

    // The watches start lazily, so a wait that is already over creates none.
    let mut streams = None;
    while let Some(left) = wait.remaining() {
        let streams: &mut Vec<_> =
            streams.get_or_insert_with(|| watches.iter().map(start).collect());
        let next = future::poll_fn(|context| {
            let mut polls = streams.iter_mut().map(|stream| stream.poll_next(context));
            polls.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let lost = async {
            let Some(lease) = lease else { return future::pending().await };
            lease.ended().await;
            Some(Err(ended(lease)))
        };

        match within(left, lost.or(next)).await.flatten() {
            None => {}
            Some(Ok(event)) if !is_awaited(&event.kv.key) => {}
            // A compaction may have discarded the deletion.
            Some(Ok(_) | Err(Error::Server(RpcError::Compacted { .. }))) => return Ok(true),
            Some(Err(error)) => return Err(error),
        }
    }
    Ok(false)
}

/// Returns the youngest `count` entries with this prefix that are older than `held`, without their
/// values, and the revision of the read.
async fn last_older(
    held: &Held,
    prefix: &[u8],
    count: u32,
) -> Result<(Vec<KeyValue>, Revision), Error> {
    let mut range = Range::prefix(prefix);
    range.options.sort_by = SortBy::CreateRevision;
    range.options.direction = Direction::Descending;
    range.options.limit = Some(count);
    range.options.keys_only = true;

    let mut filters = Filters::default();
    filters.max_create_revision = Some(Revision::new(held.token().get() - 1));
    let older = Query::from(range).filtered(filters);

    // The waiter's own key must still exist: its lease may have expired in the meantime.
    let read = Transaction::new([held.compare()], [Operation::Range(older)]);
    let response = held.kv().transaction(&read).await?;
    let revision = response.header.revision;
    let Some(OperationReply::Range(range)) = response.reply.replies.into_iter().next() else {
        return Err(ended(held.lease()));
    };
    if range.kvs.iter().all(|pair| is_entry(prefix, pair)) {
        return Ok((range.kvs, revision));
    }

    // Unrelated keys have used up part of the limit, so read all keys instead.
    let mut older = entries(held.kv(), prefix, revision).await?;
    older.retain(|entry| entry.create_revision < held.token());
    Ok((older.into_iter().rev().take(count as usize).collect(), revision))
}

/// Returns the oldest entry with this prefix, which holds the lock, and the revision of the read.
pub(super) async fn first(
    kv: &AsyncKv,
    prefix: &[u8],
) -> Result<(Option<KeyValue>, Revision), Error> {
    let mut range = Range::prefix(prefix);
    range.options.sort_by = SortBy::CreateRevision;
    range.options.limit = Some(1);
    let response = kv.range(&range).await?;
    let revision = response.header.revision;
    let oldest = response.reply.kvs.into_iter().next();
    if oldest.as_ref().is_none_or(|pair| is_entry(prefix, pair)) {
        return Ok((oldest, revision));
    }

    // The oldest key is unrelated, so search all keys for the oldest entry.
    let Some(entry) = entries(kv, prefix, revision).await?.into_iter().next() else {
        return Ok((None, revision));
    };

    let mut with_value = Range::key(&*entry.key);
    with_value.options.revision = Some(revision);
    let response = kv.range(&with_value).await?;
    Ok((response.reply.kvs.into_iter().next(), revision))
}

/// Returns all entries with this prefix, oldest first and without their values. The server cannot
/// filter out unrelated keys, so this reads every key under the prefix.
async fn entries(kv: &AsyncKv, prefix: &[u8], revision: Revision) -> Result<Vec<KeyValue>, Error> {
    let mut range = Range::prefix(prefix);
    range.options.keys_only = true;
    range.options.revision = Some(revision);

    let mut pairs = kv.pairs(range);
    let mut entries = Vec::new();
    while let Some(pair) = pairs.recv().await {
        let pair = pair?;
        if is_entry(prefix, &pair) {
            entries.push(pair);
        }
    }

    entries.sort_by_key(|entry| entry.create_revision);
    Ok(entries)
}

/// Returns whether a key under `prefix` stands for a holder or a waiter. Other keys are data, or
/// belong to a lock with a longer name.
fn is_entry(prefix: &[u8], pair: &KeyValue) -> bool {
    let rest = pair.key.get(prefix.len()..).unwrap_or_default();
    let side = rest.strip_prefix(b"read/").or_else(|| rest.strip_prefix(b"write/"));
    let Ok(name) = str::from_utf8(side.unwrap_or(rest)) else { return false };
    let as_hex = i128::from_str_radix(name, 16).ok();
    let as_decimal = name.parse::<i128>().ok();

    // A plain put detaches an entry from its lease. The holder still relies on the entry, so a key
    // whose name looks like a lease ID has to keep blocking the others.
    let is_overwritten = pair.version > 1 && as_hex.is_some() && (12..=16).contains(&name.len());
    if is_overwritten {
        return true;
    }
    let Some(lease) = pair.lease else { return false };

    // etcd's lease IDs are signed. Its clients print them in hexadecimal, and a few in decimal.
    let ids = [i128::from(lease.get()), i128::from(lease.get().cast_signed())];
    let is_named_after_lease = ids.into_iter().any(|id| [as_hex, as_decimal].contains(&Some(id)));

    // The read-write lock of etcd's Go client names its keys after the time instead.
    let is_read_write = side.is_some() || prefix.ends_with(b"/write/");
    is_named_after_lease || (is_read_write && as_decimal.is_some())
}

/// The comparison that holds as long as `key` was not deleted since this revision created it.
pub(super) fn still_there(key: &[u8], created: Revision) -> Compare<'_> {
    Compare::new(key, Operator::Equal, Target::CreateRevision(created))
}

/// Returns the error for a waiter or holder whose entry is gone.
pub(super) fn ended(lease: &Lease) -> Error {
    Error::Server(RpcError::LeaseNotFound { lease: lease.id() })
}

fn is_ended(error: &Error) -> bool {
    matches!(error, Error::Server(RpcError::LeaseNotFound { .. }))
}

fn unexpected() -> Error {
    Error::Server(RpcError::malformed("unexpected response to a transaction"))
}

#[cfg(test)]
mod tests {
    use kv_proto::LeaseId;

    use super::*;

    #[test]
    fn entries_are_told_from_other_keys_under_the_prefix() {
        for (key, lease, version, expected) in [
            ("jobs/ff", 255, 1, true),
            ("jobs/00ff", 255, 1, true),
            ("jobs/255", 255, 1, true),
            ("jobs/-1", u64::MAX, 1, true),
            ("jobs/read/ff", 255, 1, true),
            ("jobs/write/1700000000000000000", 255, 1, true),
            ("jobs/694d9b2f1c3a0e57", 0, 2, true),
            ("jobs/1700000000000", 0, 1, false),
            ("jobs/ff", 0, 2, false),
            ("jobs/1", 255, 1, false),
            ("jobs/config", 255, 1, false),
            ("jobs/nightly/ff", 255, 1, false),
            ("jobs/", 255, 1, false),
        ] {
            let pair = KeyValue {
                key: key.as_bytes().into(),
                value: [].into(),
                create_revision: Revision::FRESH,
                mod_revision: Revision::FRESH,
                version,
                lease: (lease > 0).then(|| LeaseId::new(lease)),
            };
            assert_eq!(is_entry(b"jobs/", &pair), expected, "{key}");
        }
    }
}
