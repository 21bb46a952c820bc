//! [`Envelope`]: what a command in the log says about itself, so that no node misreads it.
//!
//! ```text
//! 3, feature level, purpose; then a `NodeCommand`
//! ```
//!
//! A command that every release reads has no envelope.

use raft_core::Command;
use serde::{Deserialize, Serialize};
use wire::codec;

use super::levels::{ENVELOPES, level_of, version_of};
use crate::replica::RequestError;
use crate::state_store::StateStore;

/// The first byte, which begins no `NodeCommand`.
const KIND: u8 = 3;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Envelope {
    /// The feature level that a node needs to apply the command.
    pub(crate) level: u32,
    pub(crate) purpose: Purpose,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// Nothing but the level is checked.
    Plain,
    /// A typed command, of which a node may ignore only the fields with these marks.
    Typed(Vec<u8>),
    /// A message of `comparison`, which the state does not see.
    Comparison,
}

impl Envelope {
    /// Returns the envelope of a program's command, if it needs one.
    pub(crate) fn of<S: StateStore>(command: &[u8]) -> Result<Option<Self>, RequestError> {
        let ignorable = S::TYPED.map(|typed| (typed.ignorable_fields)(command)).transpose();
        let ignorable = ignorable.map_err(RequestError::InvalidCommand)?;
        // A node must not write what it cannot read itself.
        let level = level_of(S::required_version(command).min(S::VERSION));
        let purpose = ignorable.map_or(Purpose::Plain, Purpose::Typed);
        Ok((level > ENVELOPES || purpose != Purpose::Plain).then_some(Self { level, purpose }))
    }

    /// Returns true if earlier releases apply the command correctly without its envelope.
    pub(super) fn is_optional(&self) -> bool {
        self.level == ENVELOPES && matches!(self.purpose, Purpose::Typed(_))
    }

    /// Checks that this program reads the command in this envelope completely.
    pub(crate) fn verify<S: StateStore>(&self, command: &[u8]) -> Result<(), String> {
        if self.level > level_of(S::VERSION) {
            return Err(shortfall(level_of(S::VERSION), self.level));
        }
        match (&self.purpose, S::TYPED) {
            (Purpose::Typed(ignorable), Some(typed)) => (typed.verify)(command, ignorable),
            _ => Ok(()),
        }
    }

    /// Returns an encoded `NodeCommand` in this envelope.
    pub(super) fn seal(&self, command: &[u8]) -> Result<Command, RequestError> {
        let mut bytes = vec![KIND];
        let encoded = codec::encode(&mut bytes, self);
        encoded.map_err(|error| RequestError::InvalidCommand(error.to_string()))?;
        bytes.extend_from_slice(command);
        Ok(bytes.into())
    }

    /// Returns true if `bytes` are a message of a comparison.
    pub(super) fn has_comparison(bytes: &[u8]) -> bool {
        // Without decoding the envelope of every typed command: its level, and the third purpose.
        matches!(bytes, [KIND, _, _, _, _, 2, ..])
    }

    /// Returns the envelope and the `NodeCommand`. A damaged envelope is returned as the command,
    /// whose decoding then fails.
    pub(super) fn open(bytes: &[u8]) -> (Option<Self>, &[u8]) {
        let [KIND, rest @ ..] = bytes else { return (None, bytes) };
        codec::decode(rest).map_or((None, bytes), |(envelope, command)| (Some(envelope), command))
    }
}

/// Explains that a node has a lower level than it needs.
pub(super) fn shortfall(has: u32, needs: u32) -> String {
    match (version_of(has), version_of(needs)) {
        (has, needs) if has < needs => format!("it runs version {has}, and needs version {needs}"),
        _ => "it runs an earlier release of raft-node".to_owned(),
    }
}

/// Checks that the version `R` of a program reads all of a command that the version `W` submits.
///
/// # Errors
///
/// With the reason why a node of version `R` would halt, or `W` would not submit the command.
pub fn check_readable<W: StateStore, R: StateStore>(command: &[u8]) -> Result<(), String> {
    let envelope = Envelope::of::<W>(command).map_err(|why| why.to_string())?;
    envelope.map_or(Ok(()), |envelope| envelope.verify::<R>(command))
}
