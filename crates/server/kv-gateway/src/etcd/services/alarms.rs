//! `Alarm`: the alarms of the cluster, and the conditions of this node that etcd reports as such.
//!
//! A full disk or a corrupt state concerns one node, and its alarm ends with its cause.

use std::collections::BTreeSet;

use etcd_messages::{AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AlarmType};
use kv_node::admission::Action;
use kv_proto::admin::Alarm;
use kv_proto::{AlarmCommand, ClusterCommand, Rpc};

use super::auth::Freshness;
use crate::etcd::basics::status::{Result, Status};
use crate::etcd::state::server::Etcd;
use crate::node::Node;

impl<N: Node> Etcd<N> {
    pub(crate) async fn alarm(&self, request: AlarmRequest) -> Result<AlarmResponse> {
        let header = Some(self.current_header().await?);

        let unknown = |_| Status::invalid("etcdserver: unknown alarm or action");
        let kind = match AlarmType::try_from(request.alarm).map_err(unknown)? {
            AlarmType::None => None,
            AlarmType::Nospace => Some(Alarm::NoSpace),
            AlarmType::Corrupt => Some(Alarm::Corrupt),
        };
        let action = AlarmAction::try_from(request.action).map_err(unknown)?;
        if action != AlarmAction::Get {
            self.authorize(Action::Administer, Freshness::Required).await?;
        }

        // Another node may just have changed the alarms. A failure to catch up is ignored: without
        // a leader, or with a corrupt state, the operator still needs to see what this node knows.
        if self.calls.has_leader().await {
            let _ = self.calls.confirm().await;
        }

        let report = self.node.report().await?;
        let member = self.translate(request.member_id);
        let mut listed = BTreeSet::new();
        match (action, kind) {
            (AlarmAction::Get, _) => {
                listed = report.all_alarms();
                listed.retain(|(other, _)| kind.is_none_or(|kind| *other == kind));
            }
            (AlarmAction::Activate, Some(kind)) => {
                self.change_alarms(AlarmCommand::Raise { kind, member, clears_itself: false })
                    .await?;
                listed.insert((kind, member));
            }
            (_, Some(kind)) if report.alarms.iter().any(|it| it == (kind, member)) => {
                self.change_alarms(AlarmCommand::Disarm { kind, member }).await?;
                listed.insert((kind, member));
            }
            _ => {}
        }

        let alarm = |(kind, id)| {
            let kind = if kind == Alarm::NoSpace { AlarmType::Nospace } else { AlarmType::Corrupt };
            AlarmMember { member_id: self.translate(id), alarm: kind as i32 }
        };
        Ok(AlarmResponse { header, alarms: listed.into_iter().map(alarm).collect() })
    }

    async fn change_alarms(&self, command: AlarmCommand) -> Result<()> {
        let mut bytes = Vec::new();
        ClusterCommand::Alarm(command).encode(&mut bytes)?;
        self.calls.call(&Rpc::Write(&bytes)).await?;

        // From now on, the status and the probes of this node show the change.
        Ok(self.calls.confirm().await.map(drop)?)
    }
}
