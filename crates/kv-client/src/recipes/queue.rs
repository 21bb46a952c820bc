//! The wait queue shared by all locks and elections.

use std::time::Duration;

use kv_proto::{
    Compare, Direction, EventKind, Filters, KeyValue, LeaseChange, Operation, OperationReply,
    Operator, Outcome, Put, Query, Range, Revision, SortBy, Target, Transaction, Watch,
};

use crate::error::Error;
use crate::kv::Kv;
use crate::lease::Lease;
use crate::recipes::held::Held;
use crate::recipes::wait::Wait;

/// A waiting program looks at its own lease at least this often.
const LONGEST_WAIT: Duration = Duration::from_millis(500);

/// Returns the prefix of all keys in the line `name`.
pub(super) fn prefix(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// Joins the line `name`, and waits until no key that begins with `others` is older.
pub(super) fn stand_in(
    kv: &Kv,
    name: &[u8],
    others: &[u8],
    value: &[u8],
    ttl: Duration,
) -> Result<Held, Error> {
    let held = join(kv, name, value, ttl)?;
    while !wait_for_older(&held, others, &Wait::forever())? {}
    Ok(held)
}

/// Creates a key with a lease of its own, at the end of the line `name`.
pub(super) fn join(kv: &Kv, name: &[u8], value: &[u8], ttl: Duration) -> Result<Held, Error> {
    let lease = kv.lease(ttl)?;
    let key = [name, format!("/{}", lease.id()).as_bytes()].concat();
    let change = LeaseChange::Attach(lease.id());
    let put = Put { lease: change, ..Put::new(&key, value) };
    let create = Transaction::new([Compare::missing(&key)], [put.into()])
        .or_else([Range::key(key.clone()).into()]);
    let token = loop {
        let answer = match kv.transaction(&create) {
            Ok(answer) => answer,
            // The key belongs to this program alone, so another attempt finds out.
            Err(error) if error.outcome() == Outcome::Unknown && lease.is_alive() => continue,
            Err(error) => return Err(error),
        };
        match &*answer.reply.replies {
            [OperationReply::Range(range)] => match range.kvs.first() {
                Some(own) => break own.create_revision,
                None => return Err(unexpected()),
            },
            _ if answer.reply.succeeded => break answer.header.revision,
            _ => return Err(unexpected()),
        }
    };
    Ok(Held::new(kv.clone(), key, token, lease))
}

/// Waits until no key with this prefix is older than `held`. Returns whether that was in time.
pub(super) fn wait_for_older(held: &Held, prefix: &[u8], wait: &Wait<'_>) -> Result<bool, Error> {
    loop {
        let (older, revision) = last_older(held, prefix, 1)?;
        let Some(older) = older.first() else { return Ok(true) };
        let watch = Watch::key(&*older.key);
        if !wait_for_delete(held.kv(), watch, revision, Some(held.lease()), wait)? {
            return Ok(false);
        }
    }
}

/// Waits until a watched key may have been deleted after this revision: the caller has to read
/// again. Returns whether that was in time.
///
/// Fails if the lease of the waiting program may have ended.
pub(super) fn wait_for_delete(
    kv: &Kv,
    watch: Watch,
    revision: Revision,
    lease: Option<&Lease>,
    wait: &Wait<'_>,
) -> Result<bool, Error> {
    let mut watch = watch.from_revision(revision.next());
    watch.options.only = Some(EventKind::Delete);
    let mut watcher = kv.watch(watch)?;
    while let Some(left) = wait.remaining() {
        if let Some(lease) = lease.filter(|lease| !lease.is_alive()) {
            return Err(ended(lease));
        }
        match watcher.next_within(left.min(LONGEST_WAIT)) {
            Ok(None) => {}
            // A compaction may have discarded the deletion.
            Ok(Some(_)) | Err(Error::Server(kv_proto::Error::Compacted { .. })) => return Ok(true),
            Err(error) => return Err(error),
        }
    }
    Ok(false)
}

/// Returns the youngest `count` keys with this prefix that are older than `held`, without their
/// values, and the revision of the read.
pub(super) fn last_older(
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
    // The own key must still exist: its lease may have ended while this program slept.
    let read = Transaction::new([held.compare()], [Operation::Range(older)]);
    let answer = held.kv().transaction(&read)?;
    match answer.reply.replies.into_iter().next() {
        Some(OperationReply::Range(range)) => Ok((range.kvs, answer.header.revision)),
        _ => Err(ended(held.lease())),
    }
}

/// The comparison that holds as long as `key` was not deleted since this revision created it.
pub(super) fn still_there(key: &[u8], created: Revision) -> Compare<'_> {
    Compare::new(key, Operator::Equal, Target::CreateRevision(created))
}

pub(super) fn ended(lease: &Lease) -> Error {
    Error::Server(kv_proto::Error::LeaseNotFound { lease: lease.id() })
}

fn unexpected() -> Error {
    Error::Server(kv_proto::Error::malformed("unexpected response to a transaction"))
}
