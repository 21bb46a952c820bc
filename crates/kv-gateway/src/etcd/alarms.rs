//! `Alarm`: the alarms of this node, and those that a client has raised on it.
//!
//! The node's own alarms end when their reason does. A raised one lasts until it is disarmed or
//! the node stops, and meanwhile the node refuses the requests of this API that need space.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kv_proto::admin::Alarm;

use super::Etcd;
use super::messages::{AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use super::status::{CORRUPT, NO_SPACE, Result, Status, TOO_MANY_REQUESTS};
use crate::node::Node;
use crate::report::Report;

/// The most raised alarms. A client may name any number as a member.
const MAX_RAISED: usize = 256;

/// The alarms that clients have raised, each with the member that it names. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct RaisedAlarms(Arc<Mutex<BTreeSet<(AlarmType, u64)>>>);

impl RaisedAlarms {
    /// Returns each kind of alarm that is raised.
    pub fn kinds(&self) -> Vec<Alarm> {
        let kind = |(kind, _): &(AlarmType, u64)| match kind {
            AlarmType::Corrupt => Alarm::Corrupt,
            _ => Alarm::NoSpace,
        };
        let mut kinds: Vec<Alarm> = self.lock().iter().map(kind).collect();
        kinds.dedup();
        kinds
    }

    /// Checks that a request may add to the store.
    pub(super) fn check(&self) -> Result<()> {
        match self.lock().last() {
            None => Ok(()),
            Some((AlarmType::Corrupt, _)) => Err(CORRUPT),
            Some(_) => Err(NO_SPACE),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<(AlarmType, u64)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<N: Node> Etcd<N> {
    pub(super) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse> {
        let header = Some(self.current_header().await?);
        let unknown = |_| Status::invalid("etcdserver: unknown alarm or action");
        let kind = AlarmType::try_from(request.alarm).map_err(unknown)?;
        let named = (kind, request.member_id);
        let action = AlarmAction::try_from(request.action).map_err(unknown)?;
        if action != AlarmAction::Get {
            self.administer("alarm").await?;
        }
        let alarms = match action {
            AlarmAction::Get => {
                let all = self.alarms(&self.node.report().await?).into_iter();
                all.filter(|(other, _)| kind == AlarmType::None || *other == kind).collect()
            }
            AlarmAction::Activate if kind == AlarmType::None => Vec::new(),
            AlarmAction::Activate => {
                let mut raised = self.raised.lock();
                if raised.len() >= MAX_RAISED {
                    return Err(TOO_MANY_REQUESTS);
                }
                raised.insert(named);
                vec![named]
            }
            AlarmAction::Deactivate => self.raised.lock().take(&named).into_iter().collect(),
        };
        let alarm = |(kind, member_id)| AlarmMember { member_id, alarm: kind as i32 };
        Ok(AlarmResponse { header, alarms: alarms.into_iter().map(alarm).collect() })
    }

    /// Returns all alarms, each with its member.
    pub(super) fn alarms(&self, report: &Report) -> BTreeSet<(AlarmType, u64)> {
        let mut all = self.raised.lock().clone();
        all.extend(report.store.is_disk_full.then_some((AlarmType::Nospace, self.member_id)));
        all.extend(report.store.is_corrupt.then_some((AlarmType::Corrupt, self.member_id)));
        all
    }
}
