//! [`Alarms`]: the `CORRUPT` alarms with which the switches of one standby freeze its source.
//!
//! An alarm belongs to a member ID, which need not exist. Each switch uses its own, so that a slow
//! cancellation cannot thaw the source of a later switch. In decimal, as `etcdctl` lists it:
//!
//! ```text
//! 9080 TTTT PPPPPPPPPPP    T: from the standby's timeline    P: the position of the switch
//! ```

use etcd_messages::{AlarmAction, AlarmRequest, AlarmResponse, AlarmType};

use crate::{Error, Etcd, Result};

/// Quorate's default port.
const PREFIX: u64 = 9080;
const TIMELINES: u64 = 10_u64.pow(4);
const POSITIONS: u64 = 10_u64.pow(11);

#[derive(Clone, Copy, Debug)]
pub(super) struct Alarms {
    /// The member ID for position 0.
    first: u64,
}

impl Alarms {
    pub(super) fn of(timeline: u64) -> Self {
        Self { first: (PREFIX * TIMELINES + timeline % TIMELINES) * POSITIONS }
    }

    pub(super) fn raise(self, source: &mut Etcd, position: u64) -> Result<()> {
        call(source, AlarmAction::Activate, self.member(position)).map(drop)
    }

    pub(super) fn disarm(self, source: &mut Etcd, position: u64) -> Result<()> {
        call(source, AlarmAction::Deactivate, self.member(position)).map(drop)
    }

    /// Disarms the alarms of all switches that began at `position` or before. Returns whether
    /// another alarm keeps the source frozen.
    pub(super) fn disarm_up_to(self, source: &mut Etcd, position: u64) -> Result<bool> {
        let mut stays_frozen = false;
        for member in list(source)? {
            if (self.first..=self.member(position)).contains(&member) {
                call(source, AlarmAction::Deactivate, member)?;
            } else {
                stays_frozen = true;
            }
        }
        Ok(stays_frozen)
    }

    /// Returns whether a switch of this standby keeps the source frozen.
    pub(super) fn is_raised(self, source: &mut Etcd) -> Result<bool> {
        Ok(list(source)?.into_iter().any(|member| self.is_own(member)))
    }

    /// Fails if the source is really corrupt, or if another standby is about to replace it.
    pub(super) fn expect_no_other(self, source: &mut Etcd) -> Result<()> {
        let Some(member) = list(source)?.into_iter().find(|member| !self.is_own(*member)) else {
            return Ok(());
        };

        let remedy = if member / POSITIONS / TIMELINES == PREFIX {
            "cancel the switch of the other standby that has raised it"
        } else {
            "repair the source first"
        };
        Err(Error::other(format!("the source has a CORRUPT alarm for member {member}: {remedy}")))
    }

    fn is_own(self, member: u64) -> bool {
        (self.first..self.first + POSITIONS).contains(&member)
    }

    fn member(self, position: u64) -> u64 {
        self.first + position % POSITIONS
    }
}

/// Returns the member IDs of all `CORRUPT` alarms.
pub(super) fn list(source: &mut Etcd) -> Result<Vec<u64>> {
    let response = call(source, AlarmAction::Get, 0)?;
    Ok(response.alarms.iter().map(|alarm| alarm.member_id).collect())
}

fn call(source: &mut Etcd, action: AlarmAction, member_id: u64) -> Result<AlarmResponse> {
    let request =
        AlarmRequest { action: action as i32, member_id, alarm: AlarmType::Corrupt as i32 };
    source.ask("Maintenance/Alarm", &request)
}
