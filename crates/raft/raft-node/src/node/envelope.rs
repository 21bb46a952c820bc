//! [`Envelope`]: what a command in the log says about itself, so that no node misreads it.
//!
//! ```text
//! 3, feature level, purpose; then a `NodeCommand`
//! ```
//!
//! An untyped command that every version of the program reads has no envelope. That of a typed
//! command records its writer.

use raft_core::Command;
use raft_driver::replica::RequestError;
use serde::{Deserialize, Serialize};
use wire::codec;

use super::levels::{covers, level_of, level_of_untyped, version_of};
use super::member::{NodeCommand, Tag};
use crate::state::store::StateStore;
use crate::state::typed_hooks::Writer;

/// The first byte, which begins no `NodeCommand`.
const KIND: u8 = 3;

/// Enough for an envelope, and for the tag of a submitted command.
const HEADER_BYTES: usize = 64;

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
    /// A typed command without its writer, which releases up to 0.5.0 have logged. The bytes are
    /// not read.
    Marked(Vec<u8>),
    /// A message of `comparison`, which the state does not see.
    Comparison,
    /// A typed command.
    Typed(Writer),
}

impl Envelope {
    /// Returns the envelope of a program's command, if it needs one.
    pub(crate) fn of<S: StateStore>(command: &[u8]) -> Result<Option<Self>, RequestError> {
        // A node must not write what it cannot read itself.
        let readable = |required_version: u16| required_version.min(S::VERSION);

        let Some(typed) = S::TYPED else {
            let version = readable(S::required_version(command));
            let level = level_of_untyped(version);
            return Ok((version > 0).then_some(Self { level, purpose: Purpose::Plain }));
        };

        let (required_version, writer) =
            (typed.describe)(command).map_err(RequestError::InvalidCommand)?;
        let level = level_of(readable(required_version));
        Ok(Some(Self { level, purpose: Purpose::Typed(writer) }))
    }

    pub(super) fn is_typed(&self) -> bool {
        matches!(self.purpose, Purpose::Typed(_) | Purpose::Marked(_))
    }

    pub(super) fn writer(&self) -> Option<Writer> {
        match self.purpose {
            Purpose::Typed(writer) => Some(writer),
            _ => None,
        }
    }

    /// Checks that this program has the level that the command needs.
    pub(super) fn check_level<S: StateStore>(&self) -> Result<(), String> {
        let own = level_of(S::VERSION);
        if covers(own, self.level) { Ok(()) } else { Err(shortfall(own, self.level)) }
    }

    /// Checks, without applying the command in this envelope, that it would not halt this program.
    pub(super) fn verify<S: StateStore>(&self, command: &[u8]) -> Result<(), String> {
        self.check_level::<S>()?;
        let Some(typed) = S::TYPED.filter(|_| self.is_typed()) else { return Ok(()) };

        let inspection = (typed.inspect)(command)?;
        self.writer().map_or(Ok(()), |writer| writer.check(S::VERSION, &inspection.skipped))
    }

    /// Returns an encoded `NodeCommand` in this envelope.
    pub(super) fn seal(&self, command: &[u8]) -> Result<Command, RequestError> {
        let mut bytes = Vec::new();
        self.append_to(&mut bytes)?;
        bytes.extend_from_slice(command);
        Ok(bytes.into())
    }

    fn append_to(&self, bytes: &mut Vec<u8>) -> Result<(), RequestError> {
        bytes.push(KIND);
        codec::encode(bytes, self).map_err(|error| RequestError::InvalidCommand(error.to_string()))
    }

    /// Returns true if `bytes` are a message of a comparison.
    pub(super) fn has_comparison(bytes: &[u8]) -> bool {
        // This avoids decoding every envelope. The level has four bytes, and 2 is `Comparison`.
        matches!(bytes, [KIND, _, _, _, _, 2, ..])
    }

    /// Returns the envelope and the `NodeCommand`. A damaged envelope is returned as the command,
    /// whose decoding then fails.
    pub(super) fn open(bytes: &[u8]) -> (Option<Self>, &[u8]) {
        let [KIND, rest @ ..] = bytes else { return (None, bytes) };
        codec::decode(rest).map_or((None, bytes), |(envelope, command)| (Some(envelope), command))
    }
}

/// Encodes a command of the program for the log, in one buffer with its envelope and its tag.
pub(super) fn for_log(
    envelope: Option<&Envelope>,
    tag: Option<Tag>,
    command: &[u8],
) -> Result<Command, RequestError> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + command.len());
    if let Some(envelope) = envelope {
        envelope.append_to(&mut bytes)?;
    }
    NodeCommand::append(&mut bytes, tag, command);
    Ok(bytes.into())
}

/// Explains that a node has a lower level than it needs.
pub(super) fn shortfall(has: u32, needs: u32) -> String {
    match (version_of(has), version_of(needs)) {
        (has, needs) if has < needs => format!("it runs version {has}, and needs version {needs}"),
        _ => "it runs an earlier release of raft-node".to_owned(),
    }
}

/// Checks that the version `R` of a program accepts a command that the version `W` submits.
///
/// # Errors
///
/// With the reason why a node of version `R` would halt, or `W` would not submit the command.
pub fn check_readable<W: StateStore, R: StateStore>(command: &[u8]) -> Result<(), String> {
    let envelope = Envelope::of::<W>(command).map_err(|why| why.to_string())?;
    envelope.map_or(Ok(()), |envelope| envelope.verify::<R>(command))
}
