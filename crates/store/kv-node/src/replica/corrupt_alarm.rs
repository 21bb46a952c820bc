//! [`CorruptAlarm`]: keeps the keys unchanged behind a `CORRUPT` alarm, which only clients raise.
//!
//! Under any alarm, the store rejects the writes that add data. It applies the others, and must do
//! so in every release. So the leader keeps them out of the log: deletions, revocations,
//! compactions, and the ticks that expire leases.
//!
//! The log may have an alarm that the state does not show yet: one from an earlier term, or one
//! that this leader has just accepted. Until those entries are applied, clients must retry such
//! writes, and no time counts for leases.
//!
//! A node whose own state is corrupt raises no alarm in the log: see `divergence`.

use kv_proto::admin::Alarm;
use kv_proto::{LeaseCommand, LogCommand, RpcError, Write};
use raft_core::Index;
use raft_driver::replica::NodeStatus;

use super::KvApplication;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CorruptAlarm {
    /// Whether the state has the alarm.
    is_raised: bool,
    /// The last alarm that this leader has accepted, until it is applied.
    pending: Option<Pending>,
    is_leader: bool,
}

#[derive(Clone, Copy, Debug)]
struct Pending {
    /// The end of the log after the alarm was proposed. Its entry, if any, is not beyond that.
    log_end: Option<Index>,
}

impl CorruptAlarm {
    pub(super) fn learn_role(&mut self, is_leader: bool) {
        self.is_leader = is_leader;
        // The log may be truncated now. The first entry of the next term decides the alarm.
        self.pending.take_if(|_| !is_leader);
    }

    pub(super) fn note_accepted(&mut self) {
        self.pending = Some(Pending { log_end: None });
    }

    /// Notes that every accepted command is rejected or in the log up to `last`.
    pub(super) fn follow_log(&mut self, last: Index) {
        if let Some(pending) = &mut self.pending {
            pending.log_end.get_or_insert(last);
        }
    }

    pub(super) fn learn(&mut self, is_raised: bool, applied: Index) {
        self.is_raised = is_raised;
        self.learn_applied_index(applied);
    }

    pub(super) fn learn_applied_index(&mut self, applied: Index) {
        self.pending.take_if(|pending| pending.log_end.is_some_and(|end| end <= applied));
    }
}

impl KvApplication {
    /// Returns true if this node leads, and knows that the alarm is off at the end of its log.
    #[inline]
    pub(super) fn may_remove_data(&self) -> bool {
        self.knows_alarm() && !self.corrupt_alarm.is_raised
    }

    #[inline]
    fn knows_alarm(&self) -> bool {
        let alarm = &self.corrupt_alarm;
        alarm.is_leader && alarm.pending.is_none() && self.changes.is_current()
    }

    /// Checks a command while this node [may not remove data](Self::may_remove_data).
    #[cold]
    pub(super) fn check_alarm(
        &self,
        command: &[u8],
        status: &dyn Fn() -> NodeStatus,
    ) -> Result<(), RpcError> {
        let Ok(LogCommand::Write(write) | LogCommand::Identified(_, write)) =
            LogCommand::decode(command)
        else {
            return Ok(());
        };

        match write {
            Write::Lease(LeaseCommand::Renew { .. }) => Ok(()),
            // Puts too: with its clock stopped, the store would never forget their outcomes.
            _ if self.knows_alarm() => Err(RpcError::Alarm(Alarm::Corrupt)),
            // The store decides, so these need not wait after an election.
            _ if write.may_grow() => Ok(()),
            _ => {
                self.require_leadership(&status())?;
                // Every client retries `NoLeader`.
                Err(RpcError::NoLeader)
            }
        }
    }
}
