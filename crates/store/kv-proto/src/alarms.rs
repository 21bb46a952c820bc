//! The alarms of a cluster. Since feature level 5.
//!
//! While one is raised, the store rejects every write that [may grow](crate::Write::may_grow) it.
//! The leader raises `NOSPACE` when the store exceeds its [quota](crate::Setting::Quota) or
//! the memory limit of a voter, and clients of etcd's API may raise either kind.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::admin::Alarm;
use crate::error::RpcError;
use crate::table;

/// The maximum number of raised alarms. A client may name any number as a member.
const MAX_RAISED: usize = 256;

/// A change of the alarms. The order of the variants and fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AlarmCommand {
    /// Raises an alarm.
    Raise {
        /// Its kind.
        kind: Alarm,
        /// The member that the alarm names. The alarm applies to all members.
        member: u64,
        /// Whether the leader disarms the alarm as soon as the store is below its quota.
        clears_itself: bool,
    },
    /// Disarms an alarm, if it is raised.
    Disarm {
        /// Its kind.
        kind: Alarm,
        /// The member that it names.
        member: u64,
    },
}

/// The raised alarms by kind and member, each with whether it clears itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Alarms(BTreeMap<(Alarm, u64), bool>);

impl Alarms {
    /// Applies a change.
    ///
    /// # Errors
    ///
    /// Fails, and changes nothing, if too many alarms are raised.
    pub fn apply(&mut self, command: AlarmCommand) -> Result<(), RpcError> {
        match command {
            AlarmCommand::Raise { .. } if self.0.len() >= MAX_RAISED => {
                return Err(RpcError::invalid("too many alarms are raised: disarm some"));
            }
            // An operator's alarm stays, even if the quota raises the same one.
            AlarmCommand::Raise { kind, member, clears_itself } => {
                *self.0.entry((kind, member)).or_insert(true) &= clears_itself;
            }
            AlarmCommand::Disarm { kind, member } => _ = self.0.remove(&(kind, member)),
        }
        Ok(())
    }

    /// Returns the kind and the member of each alarm, with the gravest kind last.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (Alarm, u64)> {
        self.0.keys().copied()
    }

    /// Returns true if no alarm is raised.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns true if an alarm of this kind is raised.
    pub fn has(&self, kind: Alarm) -> bool {
        self.iter().any(|(other, _)| other == kind)
    }

    /// Returns the command that disarms one of the alarms that clear themselves.
    pub fn clearing(&self) -> Option<AlarmCommand> {
        let (&(kind, member), _) = self.0.iter().find(|(_, clears_itself)| **clears_itself)?;
        Some(AlarmCommand::Disarm { kind, member })
    }

    /// Encodes the alarms. An empty set encodes to no bytes.
    ///
    /// # Errors
    ///
    /// Returns codec errors, which cannot occur with at most 256 alarms.
    pub fn encode(&self) -> Result<Vec<u8>, RpcError> {
        table::encode(self)
    }

    /// Decodes the alarms. Returns `None` if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        table::decode(bytes)
    }
}
