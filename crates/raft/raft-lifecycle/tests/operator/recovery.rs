//! Executes recoveries, and what follows from them, as `kv-server` does.

use std::collections::BTreeMap;

use raft_lifecycle::{
    Plan, PreviousStart, RecoveryPoint, Resolution, Response, Survey, decide, find_successor,
};

use crate::machine::{ClusterState, Log, Origin, Process, Volume, address};
use crate::oracle::Checked;
use crate::world::World;

impl World {
    /// `kv-server recover`. It rejects a directory without data.
    pub(crate) fn recover(&mut self, machine_index: usize) {
        let old = self.machines[machine_index].volume.clone();
        let Some(log) = old.log.filter(|log| !log.is_blank()) else { return };
        self.trace(machine_index, || "is recovered".into());
        self.stop(machine_index);

        let mut volume = Volume { recovered_from: old.recovered_from, ..Volume::default() };
        volume.marks.lineage = old.marks.lineage;
        volume.marks.lineage.succeed(log.cluster_id);
        volume.past.ancestors = old.past.ancestors;
        if let Some(timeline) = log.state.timeline {
            volume.recovered_from.push(RecoveryPoint::new(timeline, log.directory, log.state.at));
            volume.past.ancestors.push((timeline, log.directory));
        }

        let mut state = ClusterState::of_initial_members([log.id].into_iter());
        state.at = log.state.at;
        state.writes = log.state.writes;
        state.history = Some(self.oracle.begin(&state, volume.marks.lineage.token));

        let cluster_id = self.unique();
        volume.log = Some(Log {
            first: BTreeMap::from([(log.id, address(machine_index))]),
            term: state.at.term.get(),
            state,
            ..self.new_log(log.id, cluster_id, Origin::Restored)
        });
        self.machines[machine_index].volume = volume;
    }

    /// Decides about `--force-new-cluster` for a node that starts with its log, and records it.
    pub(crate) fn heed_flag(&mut self, machine_index: usize) {
        let machine = &self.machines[machine_index];
        let volume = &machine.volume;
        let mut intent = machine.flags().intent.clone();
        intent.recovers = machine.is_forced;
        intent.previous_start = volume.previous_start;

        let plan = decide(&intent, volume.contents(), &volume.marks, &Survey::default()).plan;
        self.oracle.plans_with_log(machine, &plan);
        if plan == Plan::Recover {
            self.recover(machine_index);
        }

        let volume = &mut self.machines[machine_index].volume;
        volume.past.was_forced = intent.recovers;
        volume.previous_start =
            if intent.recovers { PreviousStart::WithFlag } else { PreviousStart::WithoutFlag };
    }

    /// Returns the machine of a recovered member that supersedes the node at `machine_index`.
    pub(crate) fn find_successor<'a>(
        &self,
        machine_index: usize,
        responses: impl Iterator<Item = &'a Response>,
    ) -> Option<(usize, RecoveryPoint)> {
        let rosters = responses.filter_map(|response| match response {
            Response::Running(roster) => Some(roster),
            _ => None,
        });
        let rosters: Vec<_> = rosters.collect();

        // A node runs after a suspension only if the operator has lifted it.
        let dismissed = &self.machines[machine_index].volume.superseded_by;
        let recorded = self.machines[machine_index].recorded_peers();
        let (roster, point) =
            find_successor(&self.roster(machine_index), &recorded, dismissed, &rosters)?;
        Some((roster.address.parse().unwrap(), point))
    }

    pub(crate) fn suspend(
        &mut self,
        machine_index: usize,
        successor: usize,
        point: RecoveryPoint,
    ) -> Checked {
        self.trace(machine_index, || format!("is superseded by the recovery at {successor}"));
        self.oracle.is_superseded(&mut self.machines, machine_index, successor)?;

        let volume = &mut self.machines[machine_index].volume;
        volume.superseded_by.push(point);
        volume.superseded = Some(address(successor));
        self.start(machine_index);
        Ok(())
    }

    /// `kv-server resolve`, for a node that a recovery has suspended.
    pub(crate) fn resolve(&mut self, machine_index: usize, resolution: Resolution) {
        let machine = &mut self.machines[machine_index];
        let is_waiting = matches!(machine.process, Process::Starting { .. });
        if !is_waiting || machine.volume.superseded_by.points().is_empty() {
            return;
        }

        machine.volume.marks.resolution = Some(resolution);
        if resolution == Resolution::Separate {
            machine.volume.superseded = None;
            self.oracle.reach("a suspension is lifted");
            self.start(machine_index);
        } else {
            self.oracle.confirmed.insert(machine_index);
        }
        self.trace(machine_index, || format!("is resolved: {resolution:?}"));
    }
}
