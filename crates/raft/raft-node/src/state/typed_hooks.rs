//! [`TypedHooks`]: how a node, which knows only bytes, reaches the types of a typed state.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The longest time between a tick and a command.
pub(crate) const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// A value, or the reason why this program cannot read a command.
type Readable<T> = Result<T, String>;

/// What a node does for a [`Typed`](crate::Typed) state `S` with results `O`, and for no other.
pub struct TypedHooks<S: ?Sized, O> {
    /// Decodes a command of this node. Returns its required version, and what its entry records.
    pub(crate) describe: fn(&[u8]) -> Readable<(u16, Writer)>,
    /// Decodes a command without applying it.
    pub(crate) inspect: fn(&[u8]) -> Readable<Inspection<'_>>,
    /// Decodes a command, [checks](Writer::check) it against its writer, and applies it.
    pub(crate) apply: fn(&mut S, &[u8], Option<Writer>) -> Readable<O>,
    /// Decodes the MessagePack of a command, and encodes it again. Only simulations do this.
    pub(crate) reencode: fn(&[u8]) -> Readable<Vec<u8>>,
    /// Returns true if new idempotency keys should be rejected.
    pub(crate) is_full: fn(&S) -> bool,
    /// Returns the command of a tick, from the elapsed time and that flag.
    pub(crate) tick: fn(Duration, bool) -> Option<Vec<u8>>,
    /// Returns true for the error of a retry whose result the node has not kept.
    pub(crate) is_dropped: fn(&O) -> bool,
}

impl<S: ?Sized, O> TypedHooks<S, O> {
    /// For `raft-node-sim`: decodes a command without applying it.
    pub fn inspect<'a>(&self, command: &'a [u8]) -> Readable<Inspection<'a>> {
        (self.inspect)(command)
    }

    /// For `raft-node-sim`: decodes the MessagePack of a command, and encodes it again.
    pub fn reencode(&self, value: &[u8]) -> Readable<Vec<u8>> {
        (self.reencode)(value)
    }

    /// For `raft-node-sim`: returns the tick that a leader proposes before its first command.
    pub fn first_tick(&self) -> Option<Vec<u8>> {
        let is_full = false;
        (self.tick)(Duration::ZERO, is_full)
    }

    /// For `raft-node-sim`: returns true if the node has not kept the result for this retry.
    pub fn is_dropped(&self, result: &O) -> bool {
        (self.is_dropped)(result)
    }
}

impl<S: ?Sized, O> fmt::Debug for TypedHooks<S, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedHooks").finish_non_exhaustive()
    }
}

/// What decoding has shown about a typed command.
#[derive(Debug)]
#[non_exhaustive]
pub struct Inspection<'a> {
    /// The MessagePack after the idempotency key.
    pub value: &'a [u8],
    pub required_version: u16,
    /// The name of each skipped field whose value is not blank.
    pub skipped: Vec<&'a str>,
}

/// What a log entry records about the program that wrote its typed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Writer {
    version: u16,
    /// How many fields the writer skips itself, for example because of `skip_deserializing`.
    skipped: u32,
    /// The fingerprint of a command with an idempotency key, so that only one node computes it.
    fingerprint: Option<u64>,
}

impl Writer {
    pub(crate) fn new(version: u16, skipped: &[&str], fingerprint: Option<u64>) -> Self {
        Self { version, skipped: skipped.len().try_into().unwrap_or(u32::MAX), fingerprint }
    }

    /// Returns the command's fingerprint for a program of this `version`. Another version than the
    /// writer's may see other fields, and must compute its own.
    pub(crate) fn fingerprint_for(self, version: u16) -> Option<u64> {
        self.fingerprint.filter(|_| version == self.version)
    }

    /// Checks that a program of this `version`, which has skipped these fields, may apply the
    /// command. Between different versions, `required_version` has already decided that.
    pub(crate) fn check(self, version: u16, skipped: &[&str]) -> Readable<()> {
        if version != self.version || skipped.len() <= self.skipped as usize {
            return Ok(());
        }

        let names: BTreeSet<_> = skipped.iter().collect();
        Err(format!(
            "it would ignore the fields {names:?}, although the command's writer has the same \
             `VERSION`, {version}"
        ))
    }
}
