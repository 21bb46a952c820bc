//! [`PendingDigest`]: a digest that is computed while commands continue.
//!
//! The default `content_digest` hashes a snapshot, which a background view can write on any thread.
//! But a program may override that method, and then only its own result counts. Rust cannot ask
//! whether a method is overridden, so [`custom_digest`] calls it, and the default implementation
//! identifies itself instead of hashing.

use std::any::TypeId;
use std::cell::Cell;
use std::fmt;
use std::io::{self, Write};

use super::digest::digest_of_bytes;
use super::task::Cancellation;

/// The digest of a state at one moment, which another thread computes. See
/// [`StateStore::pending_digest`](crate::StateStore::pending_digest).
pub struct PendingDigest(Box<Compute>);

type Compute = dyn FnOnce(&Cancellation) -> io::Result<u64> + Send;

impl PendingDigest {
    /// Creates a digest that `compute` returns. Later commands must not change its result. A node
    /// that stops waits for it.
    pub fn new(compute: impl FnOnce() -> io::Result<u64> + Send + 'static) -> Self {
        Self(Box::new(|_| compute()))
    }

    pub(crate) fn ready(digest: u64) -> Self {
        Self::new(move || Ok(digest))
    }

    /// Creates the digest of the bytes that `write` writes.
    pub(crate) fn of_bytes(
        write: impl FnOnce(&mut dyn Write) -> io::Result<()> + Send + 'static,
    ) -> Self {
        Self(Box::new(|cancellation| digest_of_bytes(|file| write(&mut cancellation.guard(file)))))
    }

    pub(crate) fn compute(self, cancellation: &Cancellation) -> io::Result<u64> {
        self.0(cancellation)
    }
}

impl fmt::Debug for PendingDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingDigest").finish_non_exhaustive()
    }
}

thread_local! {
    /// The type that [`custom_digest`] is asking. An override may call the default implementation
    /// of another type, which must then work as usual.
    static ASKED: Cell<Option<TypeId>> = const { Cell::new(None) };
}

/// Returns the result of the `content_digest` of `S`, or `None` if `S` does not override it.
pub(crate) fn custom_digest<S: ?Sized + 'static>(
    content_digest: impl FnOnce() -> io::Result<u64>,
) -> io::Result<Option<u64>> {
    let outer = ASKED.replace(Some(TypeId::of::<S>()));
    let digest = content_digest();
    let is_overridden = ASKED.replace(outer).is_some();
    Ok(is_overridden.then_some(digest?))
}

/// Implements the default `content_digest` of `S`, whose snapshot `write` writes.
pub(crate) fn default_digest<S: ?Sized + 'static>(
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<u64> {
    if ASKED.get() == Some(TypeId::of::<S>()) {
        // The direct caller is `custom_digest`, which discards the value.
        ASKED.set(None);
        return Ok(0);
    }
    digest_of_bytes(write)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_override_counts_even_if_it_calls_the_default_of_another_type() {
        struct Inner;
        struct Wrapper;
        let inner = || default_digest::<Inner>(|file| file.write_all(b"state"));
        let expected = digest_of_bytes(|file| file.write_all(b"state")).unwrap();

        assert_eq!(custom_digest::<Inner>(inner).unwrap(), None);
        assert_eq!(custom_digest::<Wrapper>(inner).unwrap(), Some(expected));
        assert_eq!(inner().unwrap(), expected);
    }
}
