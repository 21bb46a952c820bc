//! Transactions, written as a sentence.

use kv_proto::{
    Compare, Delete, Operation, Operator, Put, Range, Revision, Target, Transaction,
    TransactionReply,
};

use crate::answer::Answer;
use crate::error::Error;
use crate::kv::Kv;

/// A transaction that is being built: comparisons, operations, and after
/// [`otherwise`](Self::otherwise) the operations for the case that a comparison does not hold.
///
/// All comparisons see the store before the transaction, and each operation sees the effects of
/// those before it. All changes have one revision.
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing before `commit`"]
pub struct Txn<'a> {
    kv: &'a Kv,
    transaction: Transaction<'a>,
    is_otherwise: bool,
}

impl Kv {
    /// Begins a transaction: comparisons, and the operations that depend on them, as one change.
    ///
    /// ```
    /// # mod fake { include!(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fake/mod.rs")); }
    /// # fn main() -> Result<(), kv_client::Error> {
    /// # let server = fake::Fake::real_store();
    /// # let kv = kv_client::Kv::new([server.address.as_str()])?;
    /// let answer = kv
    ///     .txn()
    ///     .if_missing("owner")
    ///     .put("owner", "me")
    ///     .otherwise()
    ///     .get("owner")
    ///     .commit()?;
    /// println!("it is mine: {}", answer.reply.succeeded);
    /// # Ok(())
    /// # }
    /// ```
    pub fn txn(&self) -> Txn<'_> {
        Txn { kv: self, transaction: Transaction::default(), is_otherwise: false }
    }
}

impl<'a> Txn<'a> {
    /// Compares any property of a key or of a range.
    pub fn compare(mut self, compare: Compare<'a>) -> Self {
        self.transaction.compare.push(compare);
        self
    }

    /// Holds if the key does not exist.
    pub fn if_missing(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.compare(Compare::missing(key.as_ref()))
    }

    /// Holds if the key exists.
    pub fn if_exists(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        let created = Target::CreateRevision(Revision::ZERO);
        self.compare(Compare::new(key.as_ref(), Operator::Greater, created))
    }

    /// Holds if this revision was the last to change the key.
    pub fn if_unchanged(
        self,
        key: &'a (impl AsRef<[u8]> + ?Sized),
        mod_revision: Revision,
    ) -> Self {
        self.compare(Compare::unchanged_since(key.as_ref(), mod_revision))
    }

    /// Holds if the key has this value.
    pub fn if_value(
        self,
        key: &'a (impl AsRef<[u8]> + ?Sized),
        value: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> Self {
        let value = Target::Value(value.as_ref());
        self.compare(Compare::new(key.as_ref(), Operator::Equal, value))
    }

    /// Stores a value at a key.
    pub fn put(
        self,
        key: &'a (impl AsRef<[u8]> + ?Sized),
        value: &'a (impl AsRef<[u8]> + ?Sized),
    ) -> Self {
        self.then(Put::new(key.as_ref(), value.as_ref()))
    }

    /// Deletes a key.
    pub fn delete(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.then(Delete::key(key.as_ref()))
    }

    /// Reads a key.
    pub fn get(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
        self.then(Range::key(key.as_ref()))
    }

    /// Carries out any operation.
    pub fn then(mut self, operation: impl Into<Operation<'a>>) -> Self {
        let Transaction { then, otherwise, .. } = &mut self.transaction;
        let branch = if self.is_otherwise { otherwise } else { then };
        branch.push(operation.into());
        self
    }

    /// The operations after this one are carried out if a comparison does not hold.
    pub fn otherwise(mut self) -> Self {
        self.is_otherwise = true;
        self
    }

    /// Carries out the transaction.
    ///
    /// # Errors
    ///
    /// [`Error`]. A comparison that does not hold is no error: see
    /// [`succeeded`](TransactionReply::succeeded).
    pub fn commit(self) -> Result<Answer<TransactionReply>, Error> {
        self.kv.transaction(&self.transaction)
    }
}
