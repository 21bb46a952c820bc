//! Transactions: comparisons and conditional operations, applied atomically.
//!
//! A transaction is encoded as a format byte, the metadata of its steps, and the raw keys and
//! values of the steps in turn. Nested transactions lie in the same flat list, so that decoding
//! needs no more stack than [`MAX_DEPTH`] allows.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};
use wire::codec;

use crate::command::{Command, Delete, LeaseChange, Put};
use crate::error::{LimitKind, RpcError};
use crate::ids::{LeaseId, Revision};
use crate::levels::{DEEP_LEVEL, HISTORY_LEVEL, TRANSACTION_LEVEL};
use crate::limits::{HIGHEST_STEPS, Limits};
use crate::range::{Range, RangeOptions};
use crate::reply::{DeleteReply, PutReply, RangeReply};
use crate::span::Span;

/// Maximum nesting depth of transactions, including the outermost. etcd's default limit of 128
/// operations allows as many, if the innermost is empty. Below feature level 5, writes are limited
/// to 8.
pub const MAX_DEPTH: usize = 129;

/// The maximum depth that nodes below [`DEEP_LEVEL`] can decode.
const SHALLOW_DEPTH: usize = 8;

/// Maximum number of comparisons and operations in all branches together, under the default
/// limits. See [`Limits::max_txn_steps`].
pub const MAX_STEPS: usize = 4096;

/// The first byte of every transaction.
pub(crate) const FORMAT: u8 = 3;

/// Evaluates comparisons, then atomically executes one of two branches at a single revision.
///
/// All comparisons, including nested ones, see the store as it was before the transaction. Each
/// operation sees the effects of earlier ones. If an operation fails, nothing is changed.
///
/// ```
/// use kv_proto::{Compare, Put, Transaction};
///
/// // Creates the key `lock`, unless it exists.
/// let lock = Transaction::new([Compare::missing(b"lock")], [Put::new(b"lock", b"me").into()]);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Transaction<'a> {
    /// The comparisons. Without any, the transaction succeeds.
    pub compare: Vec<Compare<'a>>,
    /// The operations to execute if all comparisons hold.
    pub then: Vec<Operation<'a>>,
    /// The operations to execute if a comparison fails.
    pub otherwise: Vec<Operation<'a>>,
}

impl<'a> Transaction<'a> {
    /// Creates a transaction with an empty failure branch, such as a conditional put or delete.
    pub fn new(compare: impl Into<Vec<Compare<'a>>>, then: impl Into<Vec<Operation<'a>>>) -> Self {
        Self { compare: compare.into(), then: then.into(), otherwise: Vec::new() }
    }

    /// Sets the operations to execute if a comparison fails.
    #[must_use]
    pub fn or_else(self, otherwise: impl Into<Vec<Operation<'a>>>) -> Self {
        Self { otherwise: otherwise.into(), ..self }
    }
}

/// Operation of a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Operation<'a> {
    /// Stores a value at a key.
    Put(Put<'a>),
    /// Deletes keys.
    Delete(Delete<'a>),
    /// Reads keys. Its consistency is that of the transaction.
    Range(Query),
    /// Executes a nested transaction.
    Transaction(Transaction<'a>),
}

impl<'a> From<Put<'a>> for Operation<'a> {
    fn from(put: Put<'a>) -> Self {
        Self::Put(put)
    }
}

impl<'a> From<Delete<'a>> for Operation<'a> {
    fn from(delete: Delete<'a>) -> Self {
        Self::Delete(delete)
    }
}

impl From<Range> for Operation<'_> {
    fn from(range: Range) -> Self {
        Self::Range(range.into())
    }
}

impl From<Query> for Operation<'_> {
    fn from(query: Query) -> Self {
        Self::Range(query)
    }
}

impl<'a> From<Transaction<'a>> for Operation<'a> {
    fn from(transaction: Transaction<'a>) -> Self {
        Self::Transaction(transaction)
    }
}

/// A range with filters. Key-value pairs that are filtered out are still counted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Query {
    /// The keys, and the order and limits of the pairs. The limits apply after the filters.
    pub range: Range,
    /// The filters.
    pub filters: Filters,
    /// For use within a node, and never sent: the reader has pinned the revision on this node, so
    /// it may be compacted by now.
    pub is_pinned: bool,
}

impl From<Range> for Query {
    fn from(range: Range) -> Self {
        Self { range, filters: Filters::default(), is_pinned: false }
    }
}

impl Query {
    /// Returns the query with these filters.
    #[must_use]
    pub fn filtered(self, filters: Filters) -> Self {
        Self { filters, ..self }
    }
}

/// Lowest and highest revisions of the pairs that a [`Query`] returns, inclusive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Filters {
    /// Lowest revision that last changed the key.
    pub min_mod_revision: Option<Revision>,
    /// Highest revision that last changed the key.
    pub max_mod_revision: Option<Revision>,
    /// Lowest revision that created the key.
    pub min_create_revision: Option<Revision>,
    /// Highest revision that created the key.
    pub max_create_revision: Option<Revision>,
}

impl Filters {
    /// Returns whether a key with these revisions passes.
    #[inline]
    pub fn admit(&self, created: Revision, modified: Revision) -> bool {
        let is_within = |revision, min: Option<Revision>, max: Option<Revision>| {
            min.is_none_or(|min| revision >= min) && max.is_none_or(|max| revision <= max)
        };
        is_within(modified, self.min_mod_revision, self.max_mod_revision)
            && is_within(created, self.min_create_revision, self.max_create_revision)
    }
}

/// Compares a property of a key, or of every key in a range. An empty range acts as a missing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Compare<'a> {
    /// The first key. [`Span::parse`] explains how it combines with `range_end`.
    pub key: &'a [u8],
    /// The end of the range, exclusive. Empty for a single key.
    pub range_end: &'a [u8],
    /// How the property of the key compares with `target`.
    pub operator: Operator,
    /// The property, and the value to compare it with.
    pub target: Target<'a>,
}

impl<'a> Compare<'a> {
    /// Compares one key.
    pub const fn new(key: &'a [u8], operator: Operator, target: Target<'a>) -> Self {
        Self { key, range_end: &[], operator, target }
    }

    /// Holds if the key does not exist.
    pub const fn missing(key: &'a [u8]) -> Self {
        Self::new(key, Operator::Equal, Target::CreateRevision(Revision::ZERO))
    }

    /// Holds if the key was last modified at this revision.
    pub const fn unchanged_since(key: &'a [u8], revision: Revision) -> Self {
        Self::new(key, Operator::Equal, Target::ModRevision(revision))
    }

    /// Holds if the key was neither put nor deleted after this revision. Fails if the revision is
    /// compacted. With [`up_to`](Self::up_to), it guards a whole range, including deletions.
    pub const fn untouched_since(key: &'a [u8], revision: Revision) -> Self {
        Self::new(key, Operator::Equal, Target::LastChange(revision))
    }

    /// Extends the comparison to every key up to `range_end`.
    #[must_use]
    pub const fn up_to(self, range_end: &'a [u8]) -> Self {
        Self { range_end, ..self }
    }
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Operator {
    /// The property equals the target.
    Equal,
    /// The property differs from the target.
    NotEqual,
    /// The property is below the target.
    Less,
    /// The property is above the target.
    Greater,
}

impl Operator {
    /// Returns whether this ordering of property and target satisfies the operator.
    pub fn admits(self, ordering: Ordering) -> bool {
        match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::Greater => ordering.is_gt(),
        }
    }
}

/// Property of a key, and the value to compare it with. All numbers are 0 for a missing key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Target<'a> {
    /// Number of puts since the key was created.
    Version(u64),
    /// Revision that created the key.
    CreateRevision(Revision),
    /// Revision that last changed the key.
    ModRevision(Revision),
    /// The lease of the key; 0 without one.
    Lease(LeaseId),
    /// The value. No comparison with the value of a missing key holds, whatever the operator.
    Value(&'a [u8]),
    /// Revision of the last change in the whole range, deletions included. Counts as the target if
    /// it is not later. The target must not be compacted.
    LastChange(Revision),
}

/// The result of a transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionReply {
    /// Whether all comparisons held.
    pub succeeded: bool,
    /// The results of the executed operations, in order.
    pub replies: Vec<OperationReply>,
}

impl TransactionReply {
    /// Creates a transaction result.
    pub const fn new(succeeded: bool, replies: Vec<OperationReply>) -> Self {
        Self { succeeded, replies }
    }
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum OperationReply {
    /// The result of a put.
    Put(PutReply),
    /// The result of a delete.
    Delete(DeleteReply),
    /// The result of a range read.
    Range(RangeReply),
    /// The result of a nested transaction.
    Transaction(TransactionReply),
}

/// Metadata of a comparison or an operation. The order of the variants and fields is the format.
/// The raw bytes of a step are its key, then its range end or value.
#[derive(Serialize, Deserialize)]
enum Step {
    /// This many comparisons and operations follow as steps.
    Transaction {
        compare: u32,
        then: u32,
        otherwise: u32,
    },
    Compare {
        key_bytes: u32,
        range_end_bytes: u32,
        operator: Operator,
        target: StepTarget,
    },
    Put {
        key_bytes: u32,
        value_bytes: Option<u32>,
        lease: LeaseChange,
        prev: bool,
    },
    Delete {
        key_bytes: u32,
        range_end_bytes: u32,
        prev: bool,
    },
    Range {
        key_bytes: u32,
        range_end_bytes: u32,
        options: RangeOptions,
        filters: Filters,
    },
}

#[derive(Serialize, Deserialize)]
enum StepTarget {
    Version(u64),
    CreateRevision(Revision),
    ModRevision(Revision),
    Lease(LeaseId),
    /// The raw bytes follow the range end.
    Value {
        bytes: u32,
    },
    LastChange(Revision),
}

impl<'a> Transaction<'a> {
    /// Appends the bytes of this transaction to `out`.
    ///
    /// # Errors
    ///
    /// [`RpcError::LimitExceeded`] for more steps than any server allows. `out` is unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        let mut steps = Vec::new();
        let mut raw = Vec::new();
        self.write_steps(&mut steps, &mut raw);

        let start = out.len();
        if let Err(error) = encode_steps(&steps, out) {
            out.truncate(start);
            return Err(error);
        }

        for bytes in raw {
            out.extend_from_slice(bytes);
        }
        Ok(())
    }

    /// Flattens the transaction: appends its steps to `steps`, and their keys and values to `raw`.
    fn write_steps<'s>(&'s self, steps: &mut Vec<Step>, raw: &mut Vec<&'s [u8]>) {
        steps.push(Step::Transaction {
            compare: length(&self.compare),
            then: length(&self.then),
            otherwise: length(&self.otherwise),
        });

        for Compare { key, range_end, operator, target } in &self.compare {
            raw.extend([key, range_end]);
            let target = match *target {
                Target::Version(version) => StepTarget::Version(version),
                Target::CreateRevision(revision) => StepTarget::CreateRevision(revision),
                Target::ModRevision(revision) => StepTarget::ModRevision(revision),
                Target::Lease(lease) => StepTarget::Lease(lease),
                Target::LastChange(revision) => StepTarget::LastChange(revision),
                Target::Value(value) => {
                    raw.push(value);
                    StepTarget::Value { bytes: length(value) }
                }
            };
            steps.push(Step::Compare {
                key_bytes: length(key),
                range_end_bytes: length(range_end),
                operator: *operator,
                target,
            });
        }

        for operation in self.then.iter().chain(&self.otherwise) {
            match operation {
                Operation::Put(put) => {
                    raw.extend([put.key, put.value.unwrap_or_default()]);
                    steps.push(Step::Put {
                        key_bytes: length(put.key),
                        value_bytes: put.value.map(length),
                        lease: put.lease,
                        prev: put.prev,
                    });
                }
                Operation::Delete(delete) => {
                    raw.extend([delete.key, delete.range_end]);
                    steps.push(Step::Delete {
                        key_bytes: length(delete.key),
                        range_end_bytes: length(delete.range_end),
                        prev: delete.prev,
                    });
                }
                Operation::Range(Query { range, filters, .. }) => {
                    raw.extend([&*range.key, &*range.range_end]);
                    steps.push(Step::Range {
                        key_bytes: length(&range.key),
                        range_end_bytes: length(&range.range_end),
                        options: range.options,
                        filters: *filters,
                    });
                }
                Operation::Transaction(nested) => nested.write_steps(steps, raw),
            }
        }
    }

    /// Decodes a transaction that spans all of `bytes`, borrowing its keys and values.
    ///
    /// # Errors
    ///
    /// [`RpcError::Malformed`], or [`RpcError::LimitExceeded`] if it exceeds [`MAX_DEPTH`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, RpcError> {
        let Some((&FORMAT, bytes)) = bytes.split_first() else {
            return Err(RpcError::malformed("a transaction in an unknown format"));
        };

        let (steps, raw) = decode_steps(bytes)?;
        let mut reader = StepReader { steps: steps.into_iter(), raw };
        let transaction = match reader.steps.next() {
            Some(Step::Transaction { compare, then, otherwise }) => {
                reader.transaction([compare, then, otherwise], 1)?
            }
            _ => return Err(RpcError::malformed("a transaction that begins with something else")),
        };

        match (reader.steps.next(), reader.raw) {
            (None, []) => Ok(transaction),
            _ => Err(RpcError::malformed("bytes behind a transaction")),
        }
    }

    /// Checks everything that does not depend on the contents of the store.
    ///
    /// # Errors
    ///
    /// [`RpcError::EmptyKey`], [`RpcError::TooLarge`], [`RpcError::LimitExceeded`] for too many
    /// steps, or [`RpcError::DuplicateKey`] if one branch changes a key twice.
    pub fn validate(&self, limits: &Limits) -> Result<(), RpcError> {
        let mut steps = 0;
        self.check_steps(limits, 1, &mut steps)?;

        let max_steps = limits.max_txn_steps();
        if steps > max_steps {
            return Err(LimitKind::TxnSteps.exceeded(steps as u64, max_steps as u64));
        }
        self.check_duplicates()
    }

    /// Checks the number of comparisons, and of operations in each branch, against `limit`: the
    /// value of [`Setting::MaxTxnOps`](crate::Setting::MaxTxnOps).
    ///
    /// # Errors
    ///
    /// [`RpcError::LimitExceeded`] with the count and the limit.
    pub fn check_operations(&self, limit: u64) -> Result<(), RpcError> {
        let count = self.compare.len();
        if count as u64 > limit {
            return Err(LimitKind::TxnComparisons.exceeded(count as u64, limit));
        }

        let count = self.then.len().max(self.otherwise.len());
        if count as u64 > limit {
            return Err(LimitKind::TxnOperations.exceeded(count as u64, limit));
        }

        self.then.iter().chain(&self.otherwise).try_for_each(|operation| match operation {
            Operation::Transaction(nested) => nested.check_operations(limit),
            _ => Ok(()),
        })
    }

    /// Returns whether neither branch can change a key. Such a transaction is a read.
    pub fn is_read_only(&self) -> bool {
        self.then.iter().chain(&self.otherwise).all(|operation| match operation {
            Operation::Range(_) => true,
            Operation::Transaction(nested) => nested.is_read_only(),
            Operation::Put(_) | Operation::Delete(_) => false,
        })
    }

    /// Returns whether either branch has a put.
    pub(crate) fn may_put(&self) -> bool {
        self.then.iter().chain(&self.otherwise).any(|operation| match operation {
            Operation::Transaction(nested) => nested.may_put(),
            operation => matches!(operation, Operation::Put(_)),
        })
    }

    /// Checks that no branch changes a key twice. [`validate`](Self::validate) includes this.
    ///
    /// # Errors
    ///
    /// [`RpcError::DuplicateKey`] or [`RpcError::EmptyKey`].
    pub fn check_duplicates(&self) -> Result<(), RpcError> {
        self.check_writes().map(|_| ())
    }

    /// Returns the lowest feature level that can apply the transaction.
    pub fn feature_level(&self) -> u32 {
        let uses = self.uses();
        if uses.depth > SHALLOW_DEPTH {
            return DEEP_LEVEL;
        }

        // Before level 3, replicas may retain different revisions. So they would not agree on a
        // write beside a read of an old revision.
        let depends_on_history = uses.writes && uses.earlier_revisions;
        if uses.last_changes || depends_on_history { HISTORY_LEVEL } else { TRANSACTION_LEVEL }
    }

    fn uses(&self) -> Uses {
        let is_about_changes =
            |compare: &Compare<'_>| matches!(compare.target, Target::LastChange(_));
        let last_changes = self.compare.iter().any(is_about_changes);
        let mut all = Uses { last_changes, depth: 1, ..Uses::default() };

        for operation in self.then.iter().chain(&self.otherwise) {
            match operation {
                Operation::Put(_) | Operation::Delete(_) => all.writes = true,
                Operation::Range(query) => {
                    all.earlier_revisions |= query.range.options.revision.is_some();
                }
                Operation::Transaction(nested) => {
                    let nested = nested.uses();
                    all.writes |= nested.writes;
                    all.earlier_revisions |= nested.earlier_revisions;
                    all.last_changes |= nested.last_changes;
                    all.depth = all.depth.max(nested.depth + 1);
                }
            }
        }
        all
    }

    /// Checks each comparison and operation by itself, and adds their number to `steps`.
    fn check_steps(
        &self,
        limits: &Limits,
        depth: usize,
        steps: &mut usize,
    ) -> Result<(), RpcError> {
        if depth > MAX_DEPTH {
            return Err(LimitKind::TxnDepth.exceeded(depth as u64, MAX_DEPTH as u64));
        }
        *steps += self.compare.len() + self.then.len() + self.otherwise.len();

        for Compare { key, range_end, target, .. } in &self.compare {
            limits.check_key(key)?;
            limits.check_range_end(range_end)?;
            if let Target::Value(value) = target {
                limits.check_value(value)?;
            }
        }

        for operation in self.then.iter().chain(&self.otherwise) {
            match operation {
                Operation::Put(put) => Command::Put(*put).validate(limits)?,
                Operation::Delete(delete) => Command::Delete(*delete).validate(limits)?,
                Operation::Range(query) => query.range.validate(limits)?,
                Operation::Transaction(nested) => nested.check_steps(limits, depth + 1, steps)?,
            }
        }
        Ok(())
    }

    /// Checks that no branch changes a key twice, and returns all keys that the branches may
    /// change.
    fn check_writes(&self) -> Result<Vec<Written<'_>>, RpcError> {
        let mut written = Self::written_by(&self.then)?;
        written.extend(Self::written_by(&self.otherwise)?);
        Ok(written)
    }

    fn written_by<'s>(branch: &'s [Operation<'a>]) -> Result<Vec<Written<'s>>, RpcError> {
        let mut written = Vec::new();
        for (position, operation) in branch.iter().enumerate() {
            match operation {
                Operation::Put(put) => written.push(Written::put(position, put.key)),
                Operation::Delete(delete) => {
                    let span = Span::parse(delete.key, delete.range_end)?;
                    written.push(Written::deleted(position, span));
                }
                Operation::Range(_) => {}
                // Only one branch of a nested transaction is executed, so both may change the same
                // keys. Their changes count as those of one operation.
                Operation::Transaction(nested) => {
                    let nested = nested.check_writes()?;
                    written.extend(nested.into_iter().map(|keys| Written { position, ..keys }));
                }
            }
        }

        check_no_key_twice(&mut written)?;
        Ok(written)
    }
}

/// Writes the format byte and the codec's layout of a sequence. Each step is encoded separately,
/// because all steps together can exceed the codec's limit.
fn encode_steps(steps: &[Step], out: &mut Vec<u8>) -> Result<(), RpcError> {
    // The first step is the transaction itself, which no limit counts.
    let count = steps.len() - 1;
    if count > HIGHEST_STEPS {
        return Err(LimitKind::TxnSteps.exceeded(count as u64, HIGHEST_STEPS as u64));
    }

    out.push(FORMAT);
    out.extend_from_slice(&(steps.len() as u64).to_le_bytes());
    Ok(steps.iter().try_for_each(|step| codec::encode(out, step))?)
}

/// Returns the steps at the beginning of `bytes`, and the raw bytes behind them.
fn decode_steps(bytes: &[u8]) -> Result<(Vec<Step>, &[u8]), RpcError> {
    let (count, mut rest): (usize, _) = codec::decode(bytes)?;
    if count > HIGHEST_STEPS + 1 {
        return Err(RpcError::malformed("a transaction with more steps than any server allows"));
    }

    // The count may be wrong, so it reserves only as much memory as an ordinary transaction needs.
    let mut steps = Vec::with_capacity(count.min(256));
    for _ in 0..count {
        let (step, behind) = codec::decode(rest)?;
        steps.push(step);
        rest = behind;
    }
    Ok((steps, rest))
}

/// What a transaction, with those inside it, may do.
#[derive(Default)]
struct Uses {
    writes: bool,
    earlier_revisions: bool,
    last_changes: bool,
    depth: usize,
}

/// Keys that an operation may change.
#[derive(Clone, Copy, Debug)]
struct Written<'a> {
    /// The position of the operation in its branch.
    position: usize,
    is_put: bool,
    first: &'a [u8],
    end: End<'a>,
}

/// The end of a range of keys. In the derived order, a range that extends further is greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End<'a> {
    Key { key: &'a [u8], is_included: bool },
    Unbounded,
}

impl<'a> Written<'a> {
    fn put(position: usize, key: &'a [u8]) -> Self {
        Self { position, is_put: true, first: key, end: End::Key { key, is_included: true } }
    }

    fn deleted(position: usize, span: Span<'a>) -> Self {
        let (first, end) = match span {
            Span::One(key) => (key, End::Key { key, is_included: true }),
            Span::Between(first, end) => (first, End::Key { key: end, is_included: false }),
            Span::From(first) => (first, End::Unbounded),
        };
        Self { position, is_put: false, first, end }
    }
}

/// The deletes that extend furthest, of those that a sweep in key order has passed.
///
/// A put conflicts only with a delete of another operation, so two deletes are enough.
#[derive(Default)]
struct FurthestDeletes<'a> {
    furthest: Option<Written<'a>>,
    /// The furthest delete of any operation other than that of `furthest`.
    runner_up: Option<Written<'a>>,
}

impl<'a> FurthestDeletes<'a> {
    fn add(&mut self, delete: Written<'a>) {
        let is_other_operation = self.furthest.is_some_and(|it| it.position != delete.position);
        if self.furthest.is_none_or(|it| delete.end > it.end) {
            if is_other_operation {
                self.runner_up = self.furthest;
            }
            self.furthest = Some(delete);
        } else if is_other_operation && self.runner_up.is_none_or(|it| delete.end > it.end) {
            self.runner_up = Some(delete);
        }
    }

    /// Returns whether another operation deletes the key of `put`.
    fn conflict_with(&self, put: &Written<'a>) -> bool {
        let is_same_operation = self.furthest.is_some_and(|it| it.position == put.position);
        let delete = if is_same_operation { self.runner_up } else { self.furthest };
        delete.is_some_and(|delete| delete.end >= put.end)
    }
}

/// Checks that no key is put by one operation and changed by another one. Deletes may overlap.
fn check_no_key_twice(written: &mut [Written<'_>]) -> Result<(), RpcError> {
    // In this order, a put follows every delete that begins at or before its key.
    written.sort_unstable_by_key(|it| (it.first, it.is_put, it.position));

    let mut deletes = FurthestDeletes::default();
    let mut last_put: Option<Written<'_>> = None;
    for change in written.iter() {
        if !change.is_put {
            deletes.add(*change);
            continue;
        }

        let is_put_twice = last_put
            .is_some_and(|last| last.first == change.first && last.position != change.position);
        if is_put_twice || deletes.conflict_with(change) {
            return Err(duplicate_key(change.first));
        }
        last_put = Some(*change);
    }
    Ok(())
}

#[cold]
fn duplicate_key(key: &[u8]) -> RpcError {
    // The error is replicated, so neither this length nor the escaping may change.
    const SHOWN_BYTES: usize = 64;
    let shown = key[..key.len().min(SHOWN_BYTES)].escape_ascii();
    let more = if key.len() > SHOWN_BYTES { "..." } else { "" };
    RpcError::DuplicateKey { key: format!("{shown}{more}") }
}

fn length<T>(items: &[T]) -> u32 {
    // A frame has at most 16 MiB, so a longer slice fails there.
    u32::try_from(items.len()).unwrap_or(u32::MAX)
}

/// Builds a transaction from its steps.
struct StepReader<'a> {
    steps: std::vec::IntoIter<Step>,
    raw: &'a [u8],
}

impl<'a> StepReader<'a> {
    fn transaction(&mut self, counts: [u32; 3], depth: usize) -> Result<Transaction<'a>, RpcError> {
        // Validation checks the depth too, but too late to keep this recursion within the stack.
        if depth > MAX_DEPTH {
            return Err(LimitKind::TxnDepth.exceeded(depth as u64, MAX_DEPTH as u64));
        }

        let [compare, then, otherwise] = counts;
        // The counts are untrusted, so the lists grow only as their steps are decoded.
        Ok(Transaction {
            compare: (0..compare).map(|_| self.compare()).collect::<Result<_, _>>()?,
            then: (0..then).map(|_| self.operation(depth)).collect::<Result<_, _>>()?,
            otherwise: (0..otherwise).map(|_| self.operation(depth)).collect::<Result<_, _>>()?,
        })
    }

    fn compare(&mut self) -> Result<Compare<'a>, RpcError> {
        let Some(Step::Compare { key_bytes, range_end_bytes, operator, target }) =
            self.steps.next()
        else {
            return Err(misplaced());
        };

        Ok(Compare {
            key: self.take(key_bytes)?,
            range_end: self.take(range_end_bytes)?,
            operator,
            target: match target {
                StepTarget::Version(version) => Target::Version(version),
                StepTarget::CreateRevision(revision) => Target::CreateRevision(revision),
                StepTarget::ModRevision(revision) => Target::ModRevision(revision),
                StepTarget::Lease(lease) => Target::Lease(lease),
                StepTarget::LastChange(revision) => Target::LastChange(revision),
                StepTarget::Value { bytes } => Target::Value(self.take(bytes)?),
            },
        })
    }

    fn operation(&mut self, depth: usize) -> Result<Operation<'a>, RpcError> {
        Ok(match self.steps.next() {
            Some(Step::Put { key_bytes, value_bytes, lease, prev }) => Operation::Put(Put {
                key: self.take(key_bytes)?,
                value: value_bytes.map(|bytes| self.take(bytes)).transpose()?,
                lease,
                prev,
            }),
            Some(Step::Delete { key_bytes, range_end_bytes, prev }) => Operation::Delete(Delete {
                key: self.take(key_bytes)?,
                range_end: self.take(range_end_bytes)?,
                prev,
            }),
            Some(Step::Range { key_bytes, range_end_bytes, options, filters }) => {
                let key = self.take(key_bytes)?.to_vec();
                let range_end = self.take(range_end_bytes)?.to_vec();
                Operation::Range(Query::from(Range { key, range_end, options }).filtered(filters))
            }
            Some(Step::Transaction { compare, then, otherwise }) => {
                Operation::Transaction(self.transaction([compare, then, otherwise], depth + 1)?)
            }
            Some(Step::Compare { .. }) | None => return Err(misplaced()),
        })
    }

    fn take(&mut self, bytes: u32) -> Result<&'a [u8], RpcError> {
        let (taken, rest) = self
            .raw
            .split_at_checked(bytes as usize)
            .ok_or_else(|| RpcError::malformed("a transaction shorter than its keys and values"))?;
        self.raw = rest;
        Ok(taken)
    }
}

fn misplaced() -> RpcError {
    RpcError::malformed("a transaction whose steps do not match their counts")
}
