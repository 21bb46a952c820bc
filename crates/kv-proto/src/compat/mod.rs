//! What exists only because releases 0.1.0 and 0.1.1 have it. Each item is re-exported at its
//! released path, and converts to the current model.
//!
//! The released enums are exhaustive, so they cannot get new variants. `messages` has them, `error`
//! has the released error type, and `sentences` the text that stands for a typed error in it.

#![allow(deprecated)]

pub(crate) mod error;
pub(crate) mod messages;
mod sentences;

/// The released name of [`write_id`](crate::write_id).
pub mod identity {
    pub use crate::write_id::{MAX_UNANSWERED, MAX_VALID_MILLIS, WriteOutcome};

    /// The released name of [`WriteId`](crate::WriteId).
    #[deprecated(note = "renamed to `WriteId`")]
    pub type Identity = crate::WriteId;

    /// The released name of [`WRITE_ID_LEVEL`](crate::write_id::WRITE_ID_LEVEL).
    #[deprecated(note = "renamed to `WRITE_ID_LEVEL`")]
    pub const IDENTITY_LEVEL: u32 = crate::write_id::WRITE_ID_LEVEL;
}

pub use identity::Identity;
pub use messages::{reply::*, request::*, response::*};

impl crate::Write<'_> {
    /// The released name of [`can_have_id`](Self::can_have_id).
    #[deprecated(note = "renamed to `can_have_id`")]
    pub fn can_have_identity(&self) -> bool {
        self.can_have_id()
    }
}

impl crate::Setting {
    /// Builds the error for a request that exceeds this setting.
    #[deprecated(note = "use `LimitKind::exceeded`")]
    pub fn exceeded(self, limit: u64, excess: &str, remedy: &str) -> crate::Error {
        let raise = format!("raise the limit with 'kv-cli config set {self}'");
        let reason = format!("{excess}, above the limit of {limit}: {remedy}, or {raise}");
        crate::Error::InvalidOptions { reason }
    }
}
