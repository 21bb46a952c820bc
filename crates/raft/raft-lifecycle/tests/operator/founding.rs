//! The oracle's rule for new clusters: all initial members were there, and the operator wanted it.
//!
//! Each permission has a number. A founder holds its own, and those of the founders that were
//! running when it started. Each cluster must be traced to a permission that no other one needs.

use std::collections::{BTreeMap, BTreeSet};

use raft_lifecycle::DirectoryId;

use crate::machine::{Guard, Log, Machine, Process, Volume};
use crate::oracle::Checked;

pub(crate) const PERMITTED: &str = "permitted founders found again";
pub(crate) const ON_LOOPBACK: &str = "undetectable: emptied founders on loopback found again";
pub(crate) const RECORDS_LOST: &str = "undetectable: replaced machines found again";
pub(crate) const OLD_PERMISSION: &str = "undetectable: an old volume brings back its permission";

/// The circumstances in which a node has started as a founder.
#[derive(Clone, Debug, Default)]
pub(crate) struct Founding {
    /// Why it could have known better.
    mistake: Option<&'static str>,
    permissions: BTreeSet<u64>,
    /// Why it, or a founder that it has followed, needed no permission.
    waiver: Option<&'static str>,
}

#[derive(Debug, Default)]
pub(crate) struct Foundings {
    founders: BTreeMap<DirectoryId, Founding>,
    /// For each cluster that needed a permission, those that its founders held.
    clusters: Vec<BTreeSet<u64>>,
    /// The permissions on volumes that were mounted again after an absence.
    returned: BTreeSet<u64>,
}

impl Foundings {
    /// Looks at the world just before the node at `machine_index` creates the log of a founder.
    pub(crate) fn observe(&self, machines: &[Machine], machine_index: usize) -> Founding {
        let own = &machines[machine_index];
        let flags = own.flags();
        let listed =
            || flags.intent.listed.values().map(|it| &machines[it.parse::<usize>().unwrap()]);
        let empty = || listed().chain([own]).filter(|it| it.volume.log.is_none());

        let is_up = |it: &Machine| it.side == own.side && !matches!(it.process, Process::Stopped);
        let has_data = |it: &Machine| it.volume.log.as_ref().is_some_and(|log| !log.is_blank());
        let mistake = if !listed().all(is_up) {
            Some("not all founders were there")
        } else if listed().any(has_data) {
            Some("a listed node with data was running")
        } else if empty().any(|it| it.has_record() && it.volume.past.permission.is_none()) {
            Some("a founder had a record")
        } else {
            None
        };

        let waiver = match flags.guard {
            Guard::Permission => None,
            Guard::Nothing => Some(ON_LOOPBACK),
            Guard::Record if own.has_record() => Some(PERMITTED),
            Guard::Record if own.lost_records.contains(&flags.intent.token) => Some(RECORDS_LOST),
            Guard::Record => Some("a new token or address permits another cluster"),
        };

        let permissions = own.volume.past.permission.into_iter().collect();
        let mut founding = Founding { mistake, permissions, waiver };
        for earlier in listed().filter_map(|it| self.of(&it.volume)) {
            founding.permissions.extend(&earlier.permissions);
            founding.waiver = founding.waiver.or(earlier.waiver);
        }
        founding
    }

    pub(crate) fn note(&mut self, log: &Log, founding: Founding) {
        self.founders.insert(log.directory, founding);
    }

    /// Returns the founding that this volume still waits for.
    fn of(&self, volume: &Volume) -> Option<&Founding> {
        let log = volume.log.as_ref().filter(|log| log.is_blank())?;
        self.founders.get(&log.directory)
    }

    /// Notes that a volume is mounted. It cannot know whether its permission was used meanwhile.
    pub(crate) fn mounts(&mut self, volume: &Volume) {
        let of_log = self.of(volume).map_or_default(|it| it.permissions.clone());
        self.returned.extend(of_log.into_iter().chain(volume.past.permission));
    }

    /// Checks the logs that make the first commit of a cluster. Returns on what ground they may.
    pub(crate) fn check<'a>(
        &mut self,
        logs: impl Iterator<Item = &'a Log>,
    ) -> Checked<&'static str> {
        let founders: Vec<_> = logs.filter_map(|log| self.founders.get(&log.directory)).collect();
        if let Some(mistake) = founders.iter().find_map(|it| it.mistake) {
            return Err(format!("a cluster is founded although {mistake}"));
        }
        if let Some(waiver) = founders.iter().find_map(|it| it.waiver) {
            return Ok(waiver);
        }

        let held: BTreeSet<_> = founders.iter().flat_map(|it| &it.permissions).copied().collect();
        self.clusters.push(held.clone());
        if has_one_permission_each(&self.clusters, &mut Vec::new()) {
            return Ok(PERMITTED);
        }

        self.clusters.pop();
        if held.is_disjoint(&self.returned) {
            return Err(format!("a permission counts once: the founders hold only {held:?}"));
        }
        Ok(OLD_PERMISSION)
    }
}

/// Returns true if each cluster can be given another one of its permissions, apart from the `used`.
fn has_one_permission_each(clusters: &[BTreeSet<u64>], used: &mut Vec<u64>) -> bool {
    let Some((first, rest)) = clusters.split_first() else { return true };
    first.iter().any(|permission| {
        if used.contains(permission) {
            return false;
        }

        used.push(*permission);
        let is_possible = has_one_permission_each(rest, used);
        used.pop();
        is_possible
    })
}
