//! The commands of a standby. [`kv_proto::standby`] has the phases and the rules.
//!
//! Each step makes all its checks before its first change. A step edits a copy of the [`Standby`]
//! state, which is stored only if the step succeeds.
//!
//! The store does not verify that the source is frozen or gone. `etcd-migrate` does that.

use std::collections::BTreeSet;

use kv_proto::auth::AuthCommand;
use kv_proto::lease::MAX_TTL_MILLIS;
use kv_proto::standby::{
    Comparison, PART_BYTES, Phase, SourceCluster, Standby, StandbyCommand, Step,
};
use kv_proto::{
    ClusterCommand, Command, Import, ImportedChange, LeaseId, Limits, LogCommand, Part, Revision,
    RpcError, Write,
};

use crate::store::Store;
use crate::tables::STANDBY;
use crate::tables::cluster::ClusterState;
use crate::tables::leases::Lease;
use crate::tables::timed::TableChange;

/// The maximum size of a state with a new description of the source. Every step encodes the state.
const MAX_STATE_BYTES: usize = 64 << 10;

impl Store {
    /// Returns `None` if the cluster has never been a standby.
    pub fn standby(&self) -> Option<&Standby> {
        self.replicated.standby.as_ref()
    }

    #[inline]
    pub(crate) fn is_closed_standby(&self) -> bool {
        self.standby().is_some_and(Standby::is_closed)
    }

    /// Rejects a command that would make a closed standby differ from its source.
    #[cold]
    pub(super) fn check_closed_standby(&self, command: &LogCommand<'_>) -> Result<(), RpcError> {
        let Some(standby) = self.standby() else { return Ok(()) };

        match command {
            LogCommand::Write(Write::Command(Command::Compact(_))) => Ok(()),
            // An import must not wait for the opening.
            LogCommand::Write(Write::Import(_)) => Err(RpcError::Standby),
            // Renewals too: the source may expire a lease that its holder renews only here.
            LogCommand::Write(_) | LogCommand::Identified(..) => match standby.phase {
                // The opening is imminent, and every client waits for an election.
                Phase::Drained => Err(RpcError::NoLeader),
                _ => Err(RpcError::Standby),
            },
            LogCommand::Cluster(ClusterCommand::Auth(AuthCommand::Disable))
                if standby.source_auth.is_enabled =>
            {
                Err(RpcError::Standby)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn command_standby(&mut self, command: &StandbyCommand) -> Result<(), RpcError> {
        let mut standby = self.standby().cloned().unwrap_or_default();
        check_turn(&standby, command)?;

        self.take_step(&mut standby, command)?;

        standby.position += 1;
        standby.writer = command.writer;
        standby.written_unix_millis = command.unix_millis;
        standby.is_copying = self.replicated.cluster.is_importing;

        let bytes = standby.encode()?;
        self.replicated.digest.bytes(&bytes);
        self.set_table(STANDBY, bytes);
        self.replicated.standby = Some(standby);
        Ok(())
    }

    fn take_step(
        &mut self,
        standby: &mut Standby,
        command: &StandbyCommand,
    ) -> Result<(), RpcError> {
        let now = command.unix_millis;

        match command.step {
            Step::Attach(ref source) => self.attach(standby, source, now)?,
            Step::Stage { part } => self.stage(part, &command.changes)?,
            Step::Follow { part } => {
                let bytes = self.assemble(part, &command.changes)?;
                self.follow_source(standby, ImportedChange::decode_all(&bytes)?)?;
            }
            Step::Copy { part, revision, is_last } => {
                let bytes = self.assemble(part, &command.changes)?;
                let mut import = Import::new(ImportedChange::decode_all(&bytes)?, revision);
                import.is_last = is_last;
                self.copy_source(standby, &import)?;
                note_revisions(standby, &import);
            }
            Step::Leases { ref granted, ref ended } => self.mirror_leases(granted, ended)?,
            Step::Users { ref commands, source } => {
                self.mirror_auth(commands, source)?;
                standby.source_auth = source;
            }
            Step::Progress { source_revision, lag_millis } => {
                standby.source_revision = standby.source_revision.max(source_revision);
                standby.problem = None;
                if let Some(lag_millis) = lag_millis {
                    standby.current_unix_millis = Some(now.saturating_sub(lag_millis));
                }
            }
            Step::Problem(problem) => standby.problem = Some(problem),
            Step::Compared { revision, differences } => {
                let comparison = standby.comparison.insert(Comparison::default());
                comparison.revision = revision;
                comparison.differences = differences;
                comparison.unix_millis = now;
            }
            Step::Switch => standby.phase = Phase::Switching,
            Step::Drain { revision } => {
                if standby.is_copying || revision != self.replicated.revision {
                    let reason = format!("the standby does not equal revision {revision}");
                    return Err(RpcError::invalid(reason));
                }
                standby.phase = Phase::Drained;
                standby.current_unix_millis = Some(now);
                standby.problem = None;
            }
            Step::Cancel => standby.phase = Phase::Mirroring,
            Step::Open => self.open_standby(standby),
            Step::Promote { revision } => {
                if revision <= standby.source_revision.max(self.replicated.revision) {
                    let reason = format!("the source has already used revision {revision}");
                    return Err(RpcError::invalid(reason));
                }
                self.copy_source(standby, &Import::new([], revision).last())?;
                self.open_standby(standby);
            }
        }
        Ok(())
    }

    fn attach(
        &mut self,
        standby: &mut Standby,
        source: &SourceCluster,
        now: u64,
    ) -> Result<(), RpcError> {
        let is_first = standby.position == 0;
        let is_new_cluster =
            self.replicated.revision == Revision::FRESH && !self.replicated.cluster.is_importing;
        if is_first && !is_new_cluster {
            return Err(RpcError::invalid("only a cluster without any write can become a standby"));
        }
        if !is_first && source.cluster_id != standby.source.cluster_id {
            return Err(RpcError::invalid("this cluster is the standby of another source"));
        }

        standby.source.clone_from(source);
        if standby.encode()?.len() > MAX_STATE_BYTES {
            return Err(RpcError::invalid("the names and URLs of the source exceed 64 KiB"));
        }

        if is_first {
            standby.attached_unix_millis = now;
            self.set_cluster(ClusterState { is_importing: true, ..self.replicated.cluster });
        }
        Ok(())
    }

    fn stage(&mut self, part: u32, changes: &[u8]) -> Result<(), RpcError> {
        self.check_part(part)?;
        if changes.len() > PART_BYTES {
            let size_bytes = changes.len() as u64;
            let limit_bytes = PART_BYTES as u64;
            return Err(RpcError::TooLarge { part: Part::Request, size_bytes, limit_bytes });
        }

        if part == 0 {
            self.discard_staged();
        }
        self.change_table(TableChange::Staged(part, changes.into()));
        Ok(())
    }

    /// Returns the staged parts before `part`, followed by `last`.
    fn assemble(&self, part: u32, last: &[u8]) -> Result<Vec<u8>, RpcError> {
        self.check_part(part)?;

        let staged = self.replicated.timed.staged.range(..part).map(|(_, bytes)| &**bytes);
        let parts: Vec<&[u8]> = staged.chain([last]).collect();
        Ok(parts.concat())
    }

    fn check_part(&self, part: u32) -> Result<(), RpcError> {
        if let Some((kind, _)) = self.replicated.alarms.iter().next_back() {
            return Err(RpcError::Alarm(kind));
        }

        let staged = self.replicated.timed.staged.len();
        if part != 0 && part as usize != staged {
            return Err(RpcError::invalid(format!("part {part} follows {staged} staged parts")));
        }
        Ok(())
    }

    pub(super) fn discard_staged(&mut self) {
        if !self.replicated.timed.staged.is_empty() {
            self.change_table(TableChange::StagedCleared);
        }
    }

    /// Applies the next revisions of the source, and keeps their history.
    fn follow_source(
        &mut self,
        standby: &mut Standby,
        changes: Vec<ImportedChange<'_>>,
    ) -> Result<(), RpcError> {
        if standby.is_copying {
            return Err(RpcError::invalid("the standby must complete its copy first"));
        }

        // Every revision has a change, so a gap means that the mirror's watch has lost events.
        let mut last = self.replicated.revision;
        for changes in by_revision(&changes) {
            last = last.next();
            if changes[0].revision != last {
                return Err(RpcError::invalid(format!("the standby expects revision {last}")));
            }
        }

        let import = Import::new(changes, last);
        import.validate(&Limits::highest())?;
        self.check_import(&import)?;

        let before = self.replicated.revision;
        for changes in by_revision(&import.changes) {
            let reached = self.replicated.revision;
            if reached > before && self.local.final_revision == Some(reached) {
                self.local.is_cut_short = true;
                break;
            }

            self.replicated.revision = reached.next();
            for change in changes {
                self.copy(change);
            }
        }

        self.discard_staged();
        note_revisions(standby, &import);
        Ok(())
    }

    /// Jumps to a later state, whose history is unknown.
    fn copy_source(&mut self, standby: &mut Standby, import: &Import<'_>) -> Result<(), RpcError> {
        // Clients may have read the current revision, unless a copy is in progress.
        let first = import.changes.first().map_or(import.revision, |change| change.revision);
        if !standby.is_copying && first <= self.replicated.revision {
            return Err(RpcError::invalid(format!("the standby has completed revision {first}")));
        }
        import.validate(&Limits::highest())?;
        self.check_import(import)?;

        self.copy_without_history(import);
        self.discard_staged();

        // The first revision has no changes that a watch could miss.
        if import.revision > Revision::FRESH {
            standby.history_from = import.revision.next();
        }
        Ok(())
    }

    fn mirror_leases(
        &mut self,
        granted: &[(LeaseId, u64)],
        ended: &[LeaseId],
    ) -> Result<(), RpcError> {
        if granted.iter().any(|(id, _)| id.get() == 0) {
            return Err(RpcError::ZeroLeaseId);
        }

        // The deletions of a lease's keys may still be on their way.
        let mut ended: BTreeSet<LeaseId> = ended.iter().copied().collect();
        ended.retain(|id| self.count_keys_of_lease(*id) == 0);

        let exists = |id: &LeaseId| self.replicated.timed.leases.get(*id).is_some();
        ended.retain(exists);
        let added = granted.iter().filter(|(id, _)| !exists(id) || ended.contains(id)).count();
        if added > ended.len() {
            self.check_lease_limit(added - ended.len())?;
        }

        for id in ended {
            self.change_table(TableChange::LeaseEnded(id));
        }

        let now = self.replicated.timed.now;
        for &(id, ttl_millis) in granted {
            let lease = Lease::renewed(ttl_millis.clamp(1, MAX_TTL_MILLIS), now);
            self.change_table(TableChange::Lease(id, lease));
        }
        Ok(())
    }

    fn open_standby(&mut self, standby: &mut Standby) {
        // The holders have renewed their leases at the source, and have yet to find this cluster.
        self.change_table(TableChange::AllRenewed);
        self.discard_staged();

        standby.phase = Phase::Open;
        standby.problem = None;
    }
}

/// Checks that a command names the standby's position, and suits its phase.
fn check_turn(standby: &Standby, command: &StandbyCommand) -> Result<(), RpcError> {
    let step = &command.step;
    let interrupts = matches!(step, Step::Switch | Step::Cancel);
    let is_at_position = interrupts || command.position == standby.position;

    let suits_phase = match standby.phase {
        _ if standby.position == 0 => matches!(step, Step::Attach(_)),
        Phase::Mirroring => !matches!(step, Step::Drain { .. } | Step::Open),
        Phase::Switching => !matches!(step, Step::Open),
        Phase::Drained => matches!(step, Step::Cancel | Step::Open | Step::Promote { .. }),
        Phase::Open => false,
    };

    if is_at_position && suits_phase { Ok(()) } else { Err(RpcError::StandbyMoved) }
}

fn by_revision<'a, 'b>(
    changes: &'a [ImportedChange<'b>],
) -> impl Iterator<Item = &'a [ImportedChange<'b>]> {
    changes.chunk_by(|one, other| one.revision == other.revision)
}

/// Records how large the applications' writes are, so that a switch can check the request limits.
fn note_revisions(standby: &mut Standby, import: &Import<'_>) {
    standby.source_revision = standby.source_revision.max(import.revision);

    for changes in by_revision(&import.changes) {
        let sizes = changes.iter().filter_map(|it| Some(it.key.len() + it.put?.value.len()));
        let puts = sizes.clone().count();
        let bytes: usize = sizes.sum();

        standby.most_puts = standby.most_puts.max(puts as u64);
        standby.largest_write_bytes = standby.largest_write_bytes.max(bytes as u64);
    }
}
