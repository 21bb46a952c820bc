//! Log commands: client writes, and commands that the cluster issues itself.
//!
//! A release of feature level 0 treats an unknown command as a client's mistake and continues, so
//! its state would diverge from the others. Every newer command is therefore wrapped in an envelope
//! that names the feature level a node needs to apply it:
//!
//! ```text
//! offset  size  what
//!      0     1  2: an envelope. (1 is a command of feature level 0, see `command`.)
//!      1     4  the feature level that a node needs to apply it, little endian
//!      5     -  the kind, through the codec
//!            -  of a client's write: its write ID, if it has one, and its bytes, as the client
//!               sent them
//! ```
//!
//! Once a cluster has users, a command that a client or a node has requested is wrapped in one more
//! envelope, which names its [`Origin`]. A command without it is anonymous.
//!
//! The first five bytes have the same meaning in every release. A leader proposes a command only if
//! every member supports its level. A node that reads an unsupported level exits with an error.

use serde::{Deserialize, Serialize};
use wire::codec;

use crate::alarms::AlarmCommand;
use crate::auth::AuthCommand;
use crate::caller::{Origin, Principal, Proof, Source};
use crate::command::Command;
use crate::error::RpcError;
use crate::ids::Revision;
use crate::keyring::KeyringCommand;
use crate::levels::{
    AUTH_LEVEL, ENVELOPE_LEVEL, FREEZE_LEVEL, LEASE_LEVEL, MEMORY_LEVEL, PRIVILEGE_LEVEL,
    PROOF_LEVEL, QUOTA_LEVEL, SETTINGS_LEVEL, STANDBY_LEVEL, WRITE_ID_LEVEL,
};
pub use crate::levels::{FEATURE_LEVEL, TIMELINE_LEVEL};
use crate::members::MemberCommand;
use crate::profile::MemberProfile;
use crate::quota::{PrefixState, QuotaCommand};
use crate::settings::SettingsChange;
use crate::standby::{StandbyCommand, Step};
use crate::write::Write;
use crate::write_id::WriteId;

/// The first byte of an envelope.
const ENVELOPE: u8 = 2;

/// The attribute of a write that has a write ID.
const HAS_WRITE_ID: u8 = 1;

/// The bytes before a write ID: the envelope of level 3, [`Kind::Write`], and [`HAS_WRITE_ID`].
/// Nearly every log entry begins with them. They are matched without the codec, which would spend
/// more time on this prefix and the ID than on the write.
const WRITE_ID_PREFIX: [u8; 10] = [ENVELOPE, 3, 0, 0, 0, 3, 0, 0, 0, HAS_WRITE_ID];

/// The bytes before an origin: the envelope of level 5, and [`Kind::Principal`].
const ORIGIN_PREFIX: [u8; 9] = [ENVELOPE, 5, 0, 0, 0, 9, 0, 0, 0];

/// The bytes before an origin with a proof: the envelope of level 6, and [`Kind::Principal`].
const PROVEN_ORIGIN_PREFIX: [u8; 9] = [ENVELOPE, 6, 0, 0, 0, 9, 0, 0, 0];

/// A command in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogCommand<'a> {
    /// A client write.
    Write(Write<'a>),
    /// A write that is applied at most once.
    Identified(WriteId, Write<'a>),
    /// Queries the outcome of a write, and prevents it from being applied later.
    Outcome(WriteId),
    /// A command that the cluster issues itself.
    Cluster(ClusterCommand),
}

/// A command that the cluster issues itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterCommand {
    /// Raises the feature level to one that every member supports. Never lowers it.
    RaiseFeatureLevel(u32),
    /// Sets the timeline of a restored or recovered cluster, unless it has one, and raises its
    /// revision above any that the original cluster or an earlier restore can have reached.
    BeginTimeline {
        /// The random timeline ID.
        id: u64,
        /// The new revision, if above the current one. Earlier revisions then become unreadable.
        revision: Revision,
    },
    /// A membership change, issued by an operator.
    Members(MemberCommand),
    /// Advances the store's logical clock, which expires leases. The leader measures the time and
    /// proposes ticks; they are the log's only source of time.
    Tick {
        /// The time since the last tick, in milliseconds.
        millis: u64,
    },
    /// A change of cluster-wide settings, issued by an operator.
    Settings(SettingsChange),
    /// Sets the timeline of a non-restored cluster, unless it has one. Preserves all revisions.
    NameTimeline {
        /// The random timeline ID.
        id: u64,
        /// The cluster is bootstrapping, so no client has seen it without this timeline.
        is_founding: bool,
    },
    /// A change of users or roles, issued by an operator.
    Auth(AuthCommand),
    /// Sets the profile of the member with this ID.
    Describe(u64, Box<MemberProfile>),
    /// Raises or disarms an alarm.
    Alarm(AlarmCommand),
    /// Keeps all leases from expiring, so that a renewal needs no entry in the log.
    FreezeLeases,
    /// Ends a freeze, and restarts the TTL of every lease.
    ThawLeases,
    /// Records how much memory a member has for keys, leases and history.
    LimitMemory {
        /// The ID of the member.
        member: u64,
        /// The limit in bytes.
        bytes: u64,
    },
    /// A step of a mirror, a switch or a promotion.
    Standby(Box<StandbyCommand>),
    /// A change of the quotas by prefix, issued by an operator.
    Quota(Box<QuotaCommand>),
    /// Sets the states of limited prefixes, as the leader's count of their usage calls for.
    PrefixStates(Vec<(Vec<u8>, PrefixState)>),
}

/// The kind of command in an envelope. The order of the variants and fields is the wire format.
#[derive(Serialize, Deserialize)]
enum Kind {
    RaiseFeatureLevel(u32),
    BeginTimeline {
        id: u64,
        revision: Revision,
    },
    Members(MemberCommand),
    /// The bytes of the write follow.
    Write {
        /// What precedes the bytes of the write: [`HAS_WRITE_ID`], or 0 for nothing, as always at
        /// level 2.
        attributes: u8,
    },
    Tick {
        millis: u64,
    },
    Outcome(WriteId),
    Settings(SettingsChange),
    NameTimeline {
        id: u64,
        is_founding: bool,
    },
    Auth(AuthCommand),
    /// An origin follows, and then a command.
    Principal,
    Describe(u64, Box<MemberProfile>),
    Alarm(AlarmCommand),
    FreezeLeases,
    ThawLeases,
    LimitMemory {
        member: u64,
        bytes: u64,
    },
    /// The encoded changes follow.
    Standby(Box<StandbyCommand>),
    Quota(Box<QuotaCommand>),
    PrefixStates(Vec<(Vec<u8>, PrefixState)>),
}

/// The reason why a log command cannot be applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LogCommandError {
    /// The command needs a newer release. This node must not skip it and continue.
    #[error(
        "the log contains a command of feature level {0}, but this release knows \
         levels up to {FEATURE_LEVEL}: run the same release as the other nodes"
    )]
    NeedsLevel(u32),
    /// The command is invalid. Every node that supports its feature level rejects it.
    #[error("{0}")]
    Refused(RpcError),
}

impl<'a> LogCommand<'a> {
    /// Returns the feature level that a node needs to apply the command with these bytes.
    pub fn feature_level(bytes: &[u8]) -> u32 {
        let outer_level = envelope_level(bytes);
        if outer_level < AUTH_LEVEL {
            return outer_level;
        }

        // The envelope of an origin may wrap a command of a higher level.
        let (_, inner) = Principal::split(bytes);
        outer_level.max(envelope_level(inner))
    }

    /// Returns true if any user may send the command. It must not raise the feature level, which
    /// rules out a rollback.
    pub fn is_self_service(bytes: &[u8]) -> bool {
        matches!(
            LogCommand::decode(bytes),
            Ok(LogCommand::Cluster(ClusterCommand::Auth(
                AuthCommand::ChangePassword(_)
                    | AuthCommand::Keyring(KeyringCommand::Extend { .. })
            )))
        )
    }

    /// Unwraps a put, delete or compaction from its envelopes. Other commands keep their own.
    pub fn plain(bytes: &[u8]) -> &[u8] {
        let (_, bytes) = Principal::split(bytes);
        match WriteId::split(bytes) {
            Some((_, write)) if Command::has_format_of(write) => write,
            _ => bytes,
        }
    }

    /// Returns whether the command is a put, delete or compaction, with or without a write ID.
    pub fn is_plain(bytes: &[u8]) -> bool {
        Command::has_format_of(Self::plain(bytes))
    }

    /// Decodes a command from the bytes of a log entry. It borrows keys and values from them,
    /// and skips the [principal](Principal::split).
    ///
    /// # Errors
    ///
    /// [`LogCommandError`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, LogCommandError> {
        let (_, bytes) = Principal::split(bytes);
        let Some((&ENVELOPE, rest)) = bytes.split_first() else {
            // Nodes of level 0 do not know the writes of later levels. So every node must reject
            // such a write if it has no envelope.
            let command = Command::decode(bytes)?;
            return Ok(Self::Write(Write::Command(command)));
        };

        match WriteId::split(bytes) {
            Some((write_id, write)) => Ok(Self::Identified(write_id, Write::decode(write)?)),
            None => Self::open_envelope(rest),
        }
    }

    /// Not inlined, to keep its code off the hot path of puts.
    #[inline(never)]
    fn open_envelope(rest: &'a [u8]) -> Result<Self, LogCommandError> {
        let (level, body) = rest.split_first_chunk().ok_or_else(malformed)?;
        let level = u32::from_le_bytes(*level);
        if level > FEATURE_LEVEL {
            return Err(LogCommandError::NeedsLevel(level));
        }

        let (kind, write) = codec::decode(body).map_err(RpcError::from)?;
        let command = match (kind, write) {
            (Kind::RaiseFeatureLevel(level), []) => ClusterCommand::RaiseFeatureLevel(level),
            (Kind::BeginTimeline { id, revision }, []) => {
                ClusterCommand::BeginTimeline { id, revision }
            }
            (Kind::Members(command), []) => ClusterCommand::Members(command),
            (Kind::Tick { millis }, []) => ClusterCommand::Tick { millis },
            (Kind::Settings(change), []) => ClusterCommand::Settings(change),
            // A kind is valid only from its own level: releases of lower levels reject it too.
            (Kind::NameTimeline { id, is_founding }, []) if level >= TIMELINE_LEVEL => {
                ClusterCommand::NameTimeline { id, is_founding }
            }
            (Kind::Auth(command), []) if level >= AUTH_LEVEL => ClusterCommand::Auth(command),
            (Kind::Describe(id, profile), []) if level >= AUTH_LEVEL => {
                ClusterCommand::Describe(id, profile)
            }
            (Kind::Alarm(command), []) if level >= AUTH_LEVEL => ClusterCommand::Alarm(command),
            (Kind::FreezeLeases, []) if level >= FREEZE_LEVEL => ClusterCommand::FreezeLeases,
            (Kind::ThawLeases, []) if level >= FREEZE_LEVEL => ClusterCommand::ThawLeases,
            (Kind::LimitMemory { member, bytes }, []) if level >= MEMORY_LEVEL => {
                ClusterCommand::LimitMemory { member, bytes }
            }
            (Kind::Standby(mut command), changes) if level >= STANDBY_LEVEL => {
                command.changes = changes.to_vec();
                ClusterCommand::Standby(command)
            }
            (Kind::Quota(command), []) if level >= QUOTA_LEVEL => ClusterCommand::Quota(command),
            (Kind::PrefixStates(states), []) if level >= QUOTA_LEVEL => {
                ClusterCommand::PrefixStates(states)
            }
            (Kind::Write { attributes: 0 }, write) => {
                return Ok(Self::Write(Write::decode(write)?));
            }
            (Kind::Outcome(write_id), []) => return Ok(Self::Outcome(write_id)),
            _ => return Err(malformed()),
        };
        Ok(Self::Cluster(command))
    }
}

impl Write<'_> {
    /// Appends this write's log command to `out`. `bytes` is the write as the client sent it.
    ///
    /// # Errors
    ///
    /// Returns codec errors, which no current write causes.
    pub fn enclose(&self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), RpcError> {
        let level = self.feature_level();
        // Nodes of level 0 read writes of level 0 without an envelope.
        if level > 0 {
            out.reserve(WRITE_ID_PREFIX.len() + bytes.len());
            put_envelope(level, &Kind::Write { attributes: 0 }, out)?;
        }
        out.extend_from_slice(bytes);
        Ok(())
    }
}

impl Origin {
    /// Makes this the origin of the log command that is appended to `out` next. Unless it is the
    /// default, the command then needs [`AUTH_LEVEL`], or level 6 if it has a [`Proof`].
    #[inline]
    pub fn enclose(self, out: &mut Vec<u8>) {
        if self != Self::default() {
            let has_proof = self.principal.proof().is_some();
            out.extend_from_slice(if has_proof { &PROVEN_ORIGIN_PREFIX } else { &ORIGIN_PREFIX });
            self.encode(out);
        }
    }

    /// Returns the origin of a log command, and the command without it.
    #[inline]
    pub fn split(command: &[u8]) -> (Self, &[u8]) {
        let parts = match command.split_first_chunk() {
            Some((&ORIGIN_PREFIX, rest)) => rest.split_at_checked(Self::BYTES),
            Some((&PROVEN_ORIGIN_PREFIX, rest)) => {
                rest.split_at_checked(Self::BYTES + Proof::BYTES)
            }
            _ => None,
        };
        match parts {
            Some((origin, command)) => (Self::from_bytes(origin), command),
            None => (Self::default(), command),
        }
    }
}

impl Principal {
    /// As [`Origin::enclose`], without an address or a time.
    pub fn enclose(self, out: &mut Vec<u8>) {
        Origin::new(self, Source::default(), 0).enclose(out);
    }

    /// As [`Origin::split`], for the principal alone.
    #[inline]
    pub fn split(command: &[u8]) -> (Self, &[u8]) {
        let (origin, command) = Origin::split(command);
        (origin.principal, command)
    }
}

impl WriteId {
    /// The size of an encoded write ID.
    const BYTES: usize = 32;

    /// Appends to `out` the log command that applies the encoded write `bytes` with this ID.
    ///
    /// # Errors
    ///
    /// Returns codec errors, which no write ID causes.
    pub fn enclose(&self, bytes: &[u8], out: &mut Vec<u8>) -> Result<(), RpcError> {
        out.reserve(WRITE_ID_PREFIX.len() + Self::BYTES + bytes.len());
        put_envelope(WRITE_ID_LEVEL, &Kind::Write { attributes: HAS_WRITE_ID }, out)?;
        codec::encode(out, self)?;
        out.extend_from_slice(bytes);
        Ok(())
    }

    /// Returns the write ID and the bytes of the write, if [`enclose`](Self::enclose) has made this
    /// command.
    #[inline]
    fn split(command: &[u8]) -> Option<(Self, &[u8])> {
        let rest = command.strip_prefix(&WRITE_ID_PREFIX)?;
        let (fields, write) = rest.split_first_chunk::<{ Self::BYTES }>()?;
        let [client, number, lowest_unanswered, until] =
            fields.as_chunks().0.first_chunk()?.map(u64::from_le_bytes);
        Some((Self::new(client, number, lowest_unanswered, until), write))
    }

    /// Appends to `out` the log command that queries the outcome of this write.
    ///
    /// # Errors
    ///
    /// Returns codec errors, which no write ID causes.
    pub fn encode_question(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        put_envelope(WRITE_ID_LEVEL, &Kind::Outcome(*self), out)
    }
}

impl ClusterCommand {
    /// Returns the lowest feature level that can apply the command.
    pub fn feature_level(&self) -> u32 {
        // Nested commands are listed too: a new one must not inherit a released level.
        match self {
            Self::RaiseFeatureLevel(_)
            | Self::BeginTimeline { .. }
            | Self::Members(
                MemberCommand::Add { .. }
                | MemberCommand::Promote { .. }
                | MemberCommand::Remove { .. }
                | MemberCommand::Move { .. },
            ) => ENVELOPE_LEVEL,
            Self::Tick { .. } => LEASE_LEVEL,
            Self::Settings(_) => SETTINGS_LEVEL,
            Self::NameTimeline { .. } => TIMELINE_LEVEL,
            Self::Auth(command) => auth_level(command),
            Self::Describe(..)
            | Self::Alarm(AlarmCommand::Raise { .. } | AlarmCommand::Disarm { .. }) => AUTH_LEVEL,
            Self::FreezeLeases | Self::ThawLeases => FREEZE_LEVEL,
            Self::LimitMemory { .. } => MEMORY_LEVEL,
            Self::Standby(command) => standby_level(&command.step),
            Self::Quota(command) => match **command {
                QuotaCommand::Set(_) | QuotaCommand::Remove(_) => QUOTA_LEVEL,
            },
            Self::PrefixStates(_) => QUOTA_LEVEL,
        }
    }

    /// Appends the command in its envelope to `out`.
    ///
    /// # Errors
    ///
    /// Returns codec errors, which no current command causes.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), RpcError> {
        let kind = match self.clone() {
            Self::Settings(change) => Kind::Settings(change),
            Self::RaiseFeatureLevel(level) => Kind::RaiseFeatureLevel(level),
            Self::BeginTimeline { id, revision } => Kind::BeginTimeline { id, revision },
            Self::Members(command) => Kind::Members(command),
            Self::Tick { millis } => Kind::Tick { millis },
            Self::NameTimeline { id, is_founding } => Kind::NameTimeline { id, is_founding },
            Self::Auth(command) => Kind::Auth(command),
            Self::Describe(id, profile) => Kind::Describe(id, profile),
            Self::Alarm(command) => Kind::Alarm(command),
            Self::FreezeLeases => Kind::FreezeLeases,
            Self::ThawLeases => Kind::ThawLeases,
            Self::LimitMemory { member, bytes } => Kind::LimitMemory { member, bytes },
            Self::Standby(command) => Kind::Standby(command),
            Self::Quota(command) => Kind::Quota(command),
            Self::PrefixStates(states) => Kind::PrefixStates(states),
        };
        put_envelope(self.feature_level(), &kind, out)?;

        if let Self::Standby(command) = self {
            out.extend_from_slice(&command.changes);
        }
        Ok(())
    }
}

fn auth_level(command: &AuthCommand) -> u32 {
    match command {
        AuthCommand::Enable
        | AuthCommand::Disable
        | AuthCommand::AddUser { .. }
        | AuthCommand::DeleteUser { .. }
        | AuthCommand::SetPassword { .. }
        | AuthCommand::GrantRole { .. }
        | AuthCommand::RevokeRole { .. }
        | AuthCommand::AddRole { .. }
        | AuthCommand::DeleteRole { .. }
        | AuthCommand::GrantPermission { .. }
        | AuthCommand::RevokePermission { .. }
        | AuthCommand::ProvideTokenKey(_)
        | AuthCommand::ResetRoot { .. } => AUTH_LEVEL,
        AuthCommand::Keyring(change) => match change {
            KeyringCommand::AddJoinToken(_)
            | KeyringCommand::Revoke { .. }
            | KeyringCommand::Rotate
            | KeyringCommand::FinishRotation
            | KeyringCommand::UseJoinToken { .. }
            | KeyringCommand::Publish { .. }
            | KeyringCommand::Confirm { .. }
            | KeyringCommand::Advance { .. }
            | KeyringCommand::Found { .. }
            | KeyringCommand::Provide { .. } => AUTH_LEVEL,
            KeyringCommand::Record(_) | KeyringCommand::RevokeUser { .. } => PROOF_LEVEL,
            KeyringCommand::RecordFor { .. } | KeyringCommand::Extend { .. } => PRIVILEGE_LEVEL,
        },
        AuthCommand::GrantPrivilege { .. }
        | AuthCommand::RevokePrivilege { .. }
        | AuthCommand::ChangePassword(_) => PRIVILEGE_LEVEL,
    }
}

fn standby_level(step: &Step) -> u32 {
    match step {
        Step::Users { commands, .. } => {
            commands.iter().map(auth_level).fold(STANDBY_LEVEL, u32::max)
        }
        Step::Attach(_)
        | Step::Stage { .. }
        | Step::Copy { .. }
        | Step::Follow { .. }
        | Step::Leases { .. }
        | Step::Progress { .. }
        | Step::Problem(_)
        | Step::Compared { .. }
        | Step::Switch
        | Step::Drain { .. }
        | Step::Cancel
        | Step::Open
        | Step::Promote { .. } => STANDBY_LEVEL,
    }
}

/// Returns the feature level of the outermost envelope, or 0 if there is none.
fn envelope_level(bytes: &[u8]) -> u32 {
    match *bytes {
        [ENVELOPE, l0, l1, l2, l3, ..] => u32::from_le_bytes([l0, l1, l2, l3]),
        _ => 0,
    }
}

fn put_envelope(level: u32, kind: &Kind, out: &mut Vec<u8>) -> Result<(), RpcError> {
    out.push(ENVELOPE);
    out.extend_from_slice(&level.to_le_bytes());
    Ok(codec::encode(out, kind)?)
}

fn malformed() -> LogCommandError {
    RpcError::malformed("an envelope in the log holds no command").into()
}

impl From<RpcError> for LogCommandError {
    fn from(error: RpcError) -> Self {
        Self::Refused(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Put;
    use crate::transaction::{Compare, Transaction};

    #[test]
    fn a_write_comes_back_with_its_identity_and_puts_are_found_in_it() {
        let write_id =
            WriteId { client: u64::MAX, number: 7, lowest_unanswered: 6, until_millis: 5 };
        let put = Write::Command(Command::Put(Put::new(b"key", b"value")));
        let transaction = Write::Transaction(Transaction::new([Compare::missing(b"key")], []));
        for write in [put, transaction] {
            let mut bytes = Vec::new();
            let mut command = Vec::new();
            write.encode(&mut bytes).expect("it is short");
            write_id.enclose(&bytes, &mut command).expect("it is short");

            assert!((0..=command.len() - bytes.len()).all(|cut| is_malformed(&command[..cut])));
            let is_plain = matches!(write, Write::Command(_));
            assert_eq!(LogCommand::plain(&command) == bytes, is_plain);
            assert_eq!(LogCommand::is_plain(&command), is_plain);
            let identified = LogCommand::Identified(write_id, write);
            assert_eq!(LogCommand::decode(&command), Ok(identified));
        }

        let mut question = Vec::new();
        write_id.encode_question(&mut question).expect("it is short");
        assert_eq!(LogCommand::decode(&question), Ok(LogCommand::Outcome(write_id)));
        assert!(!LogCommand::is_plain(&question));
    }

    #[test]
    fn an_origin_keeps_its_address_and_time_even_without_a_user() {
        for address in ["10.0.0.9:41522", "[2001:db8::1]:1"].map(|it| it.parse().expect("valid")) {
            let origin = Origin::new(Principal::Anonymous, Source::from(address), 1 << 41);
            let mut bytes = Vec::new();
            origin.enclose(&mut bytes);
            bytes.push(7);

            assert_eq!(Origin::split(&bytes), (origin, &[7][..]));
            assert_eq!(origin.source.address(), Some(address));
        }
        assert_eq!(Source::default().address(), None);
    }

    #[test]
    fn a_principal_wraps_any_command_once() {
        let mut before = Vec::new();
        put_envelope(AUTH_LEVEL, &Kind::Principal, &mut before).expect("it is short");
        assert_eq!(before, ORIGIN_PREFIX);

        let command = ClusterCommand::Members(MemberCommand::Remove { id: 4 });
        let wrapped = |principal: Principal, inner: &[u8]| {
            let mut bytes = Vec::new();
            principal.enclose(&mut bytes);
            [&bytes, inner].concat()
        };
        let user = Principal::User { id: 7, generation: u32::MAX };
        let inner = encoded(&command);

        for principal in [user, Principal::Node, Principal::Invalid] {
            let bytes = wrapped(principal, &inner);
            assert_eq!(Principal::split(&bytes), (principal, &*inner));
            assert_eq!(LogCommand::feature_level(&bytes), AUTH_LEVEL);
            assert_eq!(LogCommand::decode(&bytes), Ok(LogCommand::Cluster(command.clone())));
            assert!(is_malformed(&wrapped(user, &bytes)));
        }
        assert_eq!(wrapped(Principal::Anonymous, &inner), inner);
    }

    #[test]
    fn a_proof_needs_its_level_in_the_log_and_is_optional_in_a_forwarded_request() {
        let user = Principal::User { id: 7, generation: 1 };
        let id = crate::certificates::CertificateId { authority: 1, series: 2, serial: u64::MAX };
        for proof in [Proof::Token { key_id: 9, ends_at: 8 }, Proof::Certificate(id)] {
            let origin = Origin::new(user.with_proof(Some(proof)), Source::default(), 5);
            let mut command = Vec::new();
            let mut forwarded = Vec::new();
            origin.enclose(&mut command);
            command.push(7);

            assert_eq!(Origin::split(&command), (origin, &[7][..]));
            assert_eq!(LogCommand::feature_level(&command), PROOF_LEVEL);

            origin.encode(&mut forwarded);
            assert_eq!(Origin::from_bytes(&forwarded), origin);
            assert_eq!(Origin::from_bytes(&forwarded[..Origin::BYTES]).principal, user);

            forwarded[Origin::BYTES] = 3;
            assert_eq!(Origin::from_bytes(&forwarded).principal, Principal::Invalid);
        }
    }

    fn encoded(command: &ClusterCommand) -> Vec<u8> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).expect("it has an encoding");
        bytes
    }

    fn is_malformed(bytes: &[u8]) -> bool {
        let decoded = LogCommand::decode(bytes);
        matches!(decoded, Err(LogCommandError::Refused(RpcError::Malformed { .. })))
    }

    #[test]
    fn every_byte_is_as_documented() {
        let remove = encoded(&ClusterCommand::Members(MemberCommand::Remove { id: 4 }));
        assert_eq!(remove, *b"\x02\x01\0\0\0\x02\0\0\0\x02\0\0\0\x04\0\0\0\0\0\0\0");
        let raise = encoded(&ClusterCommand::RaiseFeatureLevel(3));
        assert_eq!(raise, *b"\x02\x01\0\0\0\0\0\0\0\x03\0\0\0");
        let begin = ClusterCommand::BeginTimeline { id: 7, revision: Revision::new(9) };
        let expected = b"\x02\x01\0\0\0\x01\0\0\0\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0";
        assert_eq!(encoded(&begin), expected);
        let tick = ClusterCommand::Tick { millis: 9 };
        assert_eq!(encoded(&tick), *b"\x02\x03\0\0\0\x04\0\0\0\x09\0\0\0\0\0\0\0");
        for command in [ClusterCommand::RaiseFeatureLevel(u32::MAX), begin, tick] {
            assert_eq!(LogCommand::decode(&encoded(&command)), Ok(LogCommand::Cluster(command)));
        }
    }

    #[test]
    fn a_later_level_is_told_from_damage_whatever_follows() {
        let later = FEATURE_LEVEL + 1;
        for rest in [b"".as_slice(), b"anything at all"] {
            let bytes = [[2].as_slice(), &later.to_le_bytes(), rest].concat();
            assert_eq!(LogCommand::decode(&bytes), Err(LogCommandError::NeedsLevel(later)));
        }

        let raise = encoded(&ClusterCommand::RaiseFeatureLevel(1));
        for cut in 0..raise.len() {
            assert!(is_malformed(&raise[..cut]), "cut at {cut}");
        }
        assert!(is_malformed(&[raise.as_slice(), &[0]].concat()));
    }

    #[test]
    fn a_write_has_an_envelope_unless_every_release_knows_it() {
        let put = Put::new(b"k", b"v");
        let writes = [
            (Write::Command(Command::Put(put)), [].as_slice()),
            (
                Write::Transaction(Transaction::new([Compare::missing(b"k")], [put.into()])),
                b"\x02\x02\0\0\0\x03\0\0\0\0",
            ),
        ];
        for (write, envelope) in writes {
            let mut bytes = Vec::new();
            let mut command = Vec::new();
            write.encode(&mut bytes).expect("it is short");
            write.enclose(&bytes, &mut command).expect("it is short");

            assert_eq!(command, [envelope, &bytes].concat());
            assert_eq!(LogCommand::feature_level(&command), write.feature_level());
            assert_eq!(LogCommand::decode(&command), Ok(LogCommand::Write(write.clone())));
            assert_eq!(is_malformed(&bytes), write.feature_level() > 0, "without its envelope");
        }
    }
}
