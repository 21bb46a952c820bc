//! The simulated operator, who changes settings, quotas and members: new nodes join, take over the
//! votes of others, and leave.
//!
//! The operator requests one change after the other, and leaves their completion to the leaders.
//! The member records in the ledger decide which nodes run.

use std::time::Duration;

use kv_proto::{Setting, Wanted};

use super::node::End;
use super::request::ClientRequest;
use super::world::World;
use crate::server::schedule::ScheduledEvent;
use crate::violation::Checked;

/// The timeout of the operator's requests.
const TIMEOUT: Duration = Duration::from_secs(2);

impl World {
    /// Requests a membership change from the leader, and schedules the next one.
    pub(super) fn operate(&mut self) -> Checked {
        if self.recovery.is_some() {
            return Ok(());
        }
        let pause = self.operator.around(2 * self.plan.gap);
        self.schedule_after(pause, ScheduledEvent::Operate);

        self.follow_records()?;
        let Some((leader, what)) = self.next_change() else { return Ok(()) };
        if let ClientRequest::AddMember { id, .. } = what {
            // The node starts before it is a member, as with `kv-server --join`.
            let node_index = place(id);
            self.nodes[node_index].is_used = true;
            self.start(node_index)?;
        }
        self.request_from(leader, what, TIMEOUT).map(drop)
    }

    /// Requests a change of a cluster setting from the leader, and schedules the next one.
    pub(super) fn configure(&mut self) -> Checked {
        let pause = self.operator.around(Duration::from_secs(2));
        self.schedule_after(pause, ScheduledEvent::Configure);

        let Some(leader) = self.leader().filter(|_| self.recovery.is_none()) else { return Ok(()) };
        let (setting, values) = self.operator.pick(&[
            (Setting::KeepRevisions, [5, 10_000]),
            (Setting::KeepTime, [2000, 0]),
            (Setting::Quota, [8 << 10, 1 << 40]),
        ]);
        let what = ClientRequest::Set(setting, self.operator.pick(&values));
        self.request_from(leader, what, TIMEOUT).map(drop)
    }

    /// Requests a change of a quota by prefix from the leader, and schedules the next one.
    pub(super) fn change_quota(&mut self) -> Checked {
        if self.recovery.is_some() {
            return Ok(());
        }
        let pause = self.operator.around(Duration::from_millis(700));
        self.schedule_after(pause, ScheduledEvent::ChangeQuota);

        let Some(leader) = self.leader() else { return Ok(()) };
        let what = ClientRequest::Quota {
            key: self.operator.pick(&[None, None, None, Some(0), Some(1)]),
            max_bytes: self.operator.pick(&[None, Some(150), Some(600)]),
            max_keys: self.operator.pick(&[None, None, Some(2), Some(4)]),
        };
        self.request_from(leader, what, TIMEOUT).map(drop)
    }

    /// Draws a membership change. Also returns the leader, which must receive it.
    fn next_change(&mut self) -> Option<(usize, ClientRequest)> {
        let leader = self.leader()?;
        let members = self.process(leader)?.replica.raft().cluster().clone();
        let voters: Vec<u64> = members.voters.iter().map(|id| id.get()).collect();
        let records = self.ledger.member_records();
        // A node whose addition has failed has no record, and is tried again.
        let mut spares = (self.plan.nodes..self.nodes.len()).map(|at| at as u64 + 1);
        let new = spares.find(|id| !records.0.contains_key(id));

        let leaves = self.operator.chance(400);
        let other = self.operator.pick(&voters);
        let what = match new {
            Some(id) if !leaves || voters.len() < 3 => {
                let replaces = self.operator.coin().then_some(other);
                ClientRequest::AddMember { id, replaces }
            }
            // A removal could take away the last intact copy.
            _ if self.damaged().is_some() => return None,
            _ => ClientRequest::RemoveMember { id: other },
        };
        Some((leader, what))
    }

    /// Starts the nodes that were added, and kills those that have left.
    pub(super) fn follow_records(&mut self) -> Checked {
        for node_index in 0..self.nodes.len() {
            let id = self.nodes[node_index].id;
            let is_member = self.ledger.members(&self.plan).is_member(id);
            let record = self.ledger.member_records().0.get(&id.get());
            let is_wanted = record.is_some_and(|record| record.wanted != Wanted::Removed);
            let is_new = record.is_none() && node_index >= self.plan.nodes;

            if self.nodes[node_index].is_used && !is_member && !is_wanted {
                // A node that is not a member yet may still be added, until the faults end.
                if !is_new || self.recovery.is_some() {
                    self.note(|| format!("{id} is no member: it ends"));
                    self.tally.reach(if is_new {
                        "members never added"
                    } else {
                        "members removed"
                    });
                    self.nodes[node_index].is_used = false;
                    self.end(node_index, End::Kill)?;
                }
            } else if !self.nodes[node_index].is_used && is_wanted {
                self.nodes[node_index].is_used = true;
                self.start(node_index)?;
            }
        }
        Ok(())
    }
}

fn place(id: u64) -> usize {
    usize::try_from(id - 1).unwrap_or(usize::MAX)
}
