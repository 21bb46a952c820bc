//! [`Error`]: the error type of released signatures, and of protocol versions 1 to 5.

use std::fmt;

use serde::{Deserialize, Serialize};
use wire::codec::CodecError;

use super::sentences::{LEVEL_MISSING, recognize, sentence};
use crate::error::{Feature, Outcome, Part, RpcError};
use crate::hello::{QUOTAS_SINCE_VERSION, STANDBY_SINCE_VERSION, TYPED_ERRORS_SINCE_VERSION};
use crate::ids::{LeaseId, Revision};

/// An [`RpcError`] in its released form. The variants mean the same, but all the newer ones appear
/// as `InvalidOptions`. Use `RpcError::from` to tell them apart.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "`RpcError` documents the variants")]
pub enum Error {
    Internal { reason: String },
    NotLeader { leader: u64, client_address: Option<String> },
    NoLeader,
    Busy,
    TooLarge { part: Part, size_bytes: u64, limit_bytes: u64 },
    EmptyKey,
    FutureRevision { asked: Revision, current: Revision },
    Compacted { asked: Revision, compacted: Revision },
    KeyNotFound,
    LeaseNotFound { lease: LeaseId },
    InvalidOptions { reason: String },
    Malformed { reason: String },
    UnsupportedVersion { server_min: u16, server_max: u16 },
    TooManyInFlight { limit: u32 },
    ShuttingDown,
    Overwritten,
    LeadershipLost,
    Timeout { waited_millis: u64, outcome: Outcome },
    Diverged { node: u64, index: u64 },
    NoSpace { node: u64 },
}

/// Generates both conversions and the codes from the variants that the two types share.
macro_rules! conversions {
    ($($code:literal $variant:ident $({ $($field:ident),* })?,)*) => {
        impl From<Error> for RpcError {
            #[cold]
            fn from(error: Error) -> Self {
                match error {
                    Error::InvalidOptions { reason } => {
                        recognize(&reason).unwrap_or(Self::InvalidArgument { reason })
                    }
                    Error::Malformed { reason } => {
                        recognize(&reason).unwrap_or(Self::Malformed { reason })
                    }
                    $(Error::$variant $({ $($field),* })? => Self::$variant $({ $($field),* })?,)*
                }
            }
        }

        impl From<RpcError> for Error {
            #[cold]
            fn from(error: RpcError) -> Self {
                match error {
                    RpcError::Malformed { reason } => Self::Malformed { reason },
                    RpcError::MissingLeaseId => Self::Malformed { reason: sentence(&error) },
                    $(RpcError::$variant $({ $($field),* })? => {
                        Self::$variant $({ $($field),* })?
                    })*
                    _ => Self::InvalidOptions { reason: sentence(&error) },
                }
            }
        }

        impl RpcError {
            /// Returns the code that protocol versions 1 to 5, the state digest and the metrics
            /// use for this error. The newer errors share code 10.
            pub fn code(&self) -> u32 {
                match self {
                    Self::Malformed { .. } | Self::MissingLeaseId => 11,
                    $(Self::$variant { .. } => $code,)*
                    _ => 10,
                }
            }
        }
    };
}

conversions! {
    0 Internal { reason },
    1 NotLeader { leader, client_address },
    2 NoLeader,
    3 Busy,
    4 TooLarge { part, size_bytes, limit_bytes },
    5 EmptyKey,
    6 FutureRevision { asked, current },
    7 Compacted { asked, compacted },
    8 KeyNotFound,
    9 LeaseNotFound { lease },
    // The macro itself handles 10, `InvalidOptions`, and 11, `Malformed`.
    12 UnsupportedVersion { server_min, server_max },
    13 TooManyInFlight { limit },
    14 ShuttingDown,
    15 Overwritten,
    16 LeadershipLost,
    17 Timeout { waited_millis, outcome },
    18 Diverged { node, index },
    19 NoSpace { node },
}

impl RpcError {
    /// Converts the error to the closest one that a client of this protocol version knows.
    #[must_use]
    pub fn for_version(self, version: u16) -> Self {
        match self {
            Self::Standby | Self::StandbyMoved if version < STANDBY_SINCE_VERSION => {
                Self::InvalidArgument { reason: sentence(&self) }
            }
            Self::QuotaExceeded(_) if version < QUOTAS_SINCE_VERSION => {
                Self::InvalidArgument { reason: sentence(&self) }
            }
            _ if version >= TYPED_ERRORS_SINCE_VERSION => self,
            // Version 1 lacks these two errors. The substitutes make the client react correctly:
            // it uses another node, or retries shortly.
            Self::Diverged { .. } if version < 2 => Self::ShuttingDown,
            Self::NoSpace { .. } if version < 2 => Self::Busy,
            Self::MissingLeaseId => Self::Malformed { reason: sentence(&self) },
            _ if self.code() == 10 => Self::InvalidArgument { reason: sentence(&self) },
            _ => self,
        }
    }

    /// The reverse of [`for_version`](Self::for_version), for errors of protocol versions 1 to 5.
    pub(crate) fn typed(self) -> Self {
        Error::from(self).into()
    }
}

impl Error {
    /// See [`RpcError::code`].
    pub fn code(&self) -> u32 {
        RpcError::from(self.clone()).code()
    }

    /// See [`RpcError::outcome`].
    pub fn outcome(&self) -> Outcome {
        RpcError::from(self.clone()).outcome()
    }

    /// See [`RpcError::is_temporary`].
    pub fn is_temporary(&self) -> bool {
        RpcError::from(self.clone()).is_temporary()
    }

    /// See [`RpcError::for_version`].
    #[must_use]
    pub fn for_version(self, version: u16) -> Self {
        if version < 2 { RpcError::from(self).for_version(version).into() } else { self }
    }

    /// Builds the released form of [`RpcError::LevelMissing`].
    #[deprecated(note = "use `RpcError::LevelMissing`")]
    pub fn level_missing(what: &str) -> Self {
        Self::InvalidOptions { reason: format!("{what}{LEVEL_MISSING}") }
    }

    /// Returns whether this is [`RpcError::LevelMissing`].
    pub fn is_level_missing(&self) -> bool {
        matches!(RpcError::from(self.clone()), RpcError::LevelMissing(_))
    }

    /// Creates a `Malformed` error.
    pub fn malformed(reason: impl Into<String>) -> Self {
        Self::Malformed { reason: reason.into() }
    }
}

impl From<CodecError> for Error {
    fn from(error: CodecError) -> Self {
        Self::malformed(error.to_string())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, RpcError::from(self.clone())) {
            // The typed error has lost the name of the feature, which the text still contains.
            (Self::InvalidOptions { reason }, RpcError::LevelMissing(Feature::Other)) => {
                f.write_str(reason)
            }
            (_, typed) => typed.fmt(f),
        }
    }
}

impl std::error::Error for Error {}
