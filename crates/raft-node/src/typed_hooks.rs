//! [`TypedHooks`]: how a node, which knows only bytes, reaches the types of a typed state.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The longest time between a tick and a command.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// What a node does for a [`Typed`](crate::Typed) state, and for no other.
pub struct TypedHooks<S: ?Sized> {
    /// Returns the fields of a command that another version may ignore.
    pub(crate) ignorable_fields: fn(&[u8]) -> Result<Vec<String>, String>,
    /// Checks that this version ignores no other part of a command.
    pub(crate) verify: fn(&[u8], &[String]) -> Result<(), String>,
    pub(crate) pressure: fn(&S) -> Pressure,
    /// Returns the command of a tick.
    pub(crate) tick: fn(Duration, Pressure) -> Option<Vec<u8>>,
}

impl<S: ?Sized> fmt::Debug for TypedHooks<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedHooks").finish_non_exhaustive()
    }
}

/// What the table of remembered results needs to stay within its size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pressure {
    /// How many expired keys to forget.
    pub(crate) forget: usize,
    /// Whether new keys must be rejected.
    pub(crate) is_full: bool,
}
