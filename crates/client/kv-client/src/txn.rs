//! A builder for transactions.

use kv_proto::{Compare, Delete, Operation, Operator, Put, Range, Revision, Target, Transaction};

use crate::answer::TransactionAnswer;
use crate::async_kv::AsyncKv;
use crate::error::Error;
use crate::kv::Kv;

/// A transaction builder: comparisons, then the success and [failure](Self::otherwise) operations.
///
/// Comparisons see the store as it was before the transaction, and each operation sees the effects
/// of earlier ones. All changes share one revision.
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing before `commit`"]
pub struct Txn<'a> {
    kv: &'a Kv,
    transaction: Transaction<'a>,
    is_otherwise: bool,
}

/// The asynchronous form of [`Txn`].
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing before `commit`"]
pub struct AsyncTxn<'a> {
    kv: &'a AsyncKv,
    transaction: Transaction<'a>,
    is_otherwise: bool,
}

impl Kv {
    /// Starts building an atomic transaction of comparisons and conditional operations.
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

impl AsyncKv {
    /// Starts building an atomic transaction, like [`Kv::txn`].
    pub fn txn(&self) -> AsyncTxn<'_> {
        AsyncTxn { kv: self, transaction: Transaction::default(), is_otherwise: false }
    }
}

/// Defines the methods that build a transaction, which are the same in both forms.
macro_rules! builder {
    ($builder:ident) => {
        impl<'a> $builder<'a> {
            /// Compares any property of a key or of a range.
            pub fn compare(mut self, compare: Compare<'a>) -> Self {
                self.transaction.compare.push(compare);
                self
            }

            /// Requires that the key does not exist.
            pub fn if_missing(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
                self.compare(Compare::missing(key.as_ref()))
            }

            /// Requires that the key exists.
            pub fn if_exists(self, key: &'a (impl AsRef<[u8]> + ?Sized)) -> Self {
                let created = Target::CreateRevision(Revision::ZERO);
                self.compare(Compare::new(key.as_ref(), Operator::Greater, created))
            }

            /// Requires that the key was last modified at this revision.
            pub fn if_unchanged(
                self,
                key: &'a (impl AsRef<[u8]> + ?Sized),
                mod_revision: Revision,
            ) -> Self {
                self.compare(Compare::unchanged_since(key.as_ref(), mod_revision))
            }

            /// Requires that the key has this value.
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

            /// Adds an arbitrary operation.
            pub fn then(mut self, operation: impl Into<Operation<'a>>) -> Self {
                let Transaction { then, otherwise, .. } = &mut self.transaction;
                let branch = if self.is_otherwise { otherwise } else { then };
                branch.push(operation.into());
                self
            }

            /// Starts the operations that are executed if a comparison fails.
            pub fn otherwise(mut self) -> Self {
                self.is_otherwise = true;
                self
            }
        }
    };
}

builder!(Txn);
builder!(AsyncTxn);

impl Txn<'_> {
    /// Executes the transaction.
    ///
    /// # Errors
    ///
    /// Fails if the request fails. For a failed comparison, see [`TransactionAnswer`].
    pub fn commit(self) -> Result<TransactionAnswer, Error> {
        self.kv.transaction(&self.transaction)
    }
}

impl AsyncTxn<'_> {
    /// Executes the transaction.
    ///
    /// # Errors
    ///
    /// Same as [`Txn::commit`].
    pub async fn commit(self) -> Result<TransactionAnswer, Error> {
        self.kv.transaction(&self.transaction).await
    }
}
