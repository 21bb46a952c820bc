//! [`TypedHooks`]: how a node, which knows only bytes, reaches the types of a typed state.

use std::fmt;
use std::time::Duration;

/// The longest time between a tick and a command.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// What a node does for a [`Typed`](crate::Typed) state, and for no other.
pub struct TypedHooks<S: ?Sized> {
    /// Returns marks for the fields of a command that another version may ignore.
    pub(crate) ignorable_fields: fn(&[u8]) -> Result<Vec<u8>, String>,
    /// Checks that this version ignores no other part of a command.
    pub(crate) verify: fn(&[u8], &[u8]) -> Result<(), String>,
    /// Returns true if the recent idempotency keys exceed their space.
    pub(crate) is_full: fn(&S) -> bool,
    /// Returns the command of a tick, from the elapsed time and that flag.
    pub(crate) tick: fn(Duration, bool) -> Option<Vec<u8>>,
}

impl<S: ?Sized> fmt::Debug for TypedHooks<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedHooks").finish_non_exhaustive()
    }
}
