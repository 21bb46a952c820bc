//! Creates the state and the log of a node from etcd's database.
//!
//! As in a restore, all files are created in a separate directory, and the `meta` file moves up
//! last. So an interrupted conversion starts over.
//!
//! A takeover keeps etcd's revisions. What `etcdutl` has restored lacks the later ones, so it
//! continues at a [higher revision and term](etcd_restore).

use std::collections::BTreeMap;
use std::time::Duration;

use addresses::Address;
use etcd_file::{HighWater, Member, ReadError, Version, WalSummary};
use kv_data_dir::Stage;
use kv_data_dir::names::{self, CONVERTING, Role};
use kv_data_dir::restored_alone::RestoredAlone;
use kv_node::members::Members;
use kv_node::snapshots::write_members;
use kv_proto::auth::AuthCommand;
use kv_proto::lease::MAX_TTL_MILLIS;
use kv_proto::levels::MIN_FEATURE_LEVEL;
use kv_proto::{
    AlarmCommand, ClusterCommand, Import, ImportedChange, ImportedPut, LeaseCommand, LeaseId,
    Limits, MemberCommand, MemberProfile, NewMember, Range, Revision, RpcError, SettingsChange,
    Write,
};
use kv_store::{Position, Store, StoreError};
use log::{error, info};
use raft_storage::{META_FILE, Tree};

use super::{Database, addresses, explain};
use crate::new_cluster::OfflineError;
use crate::new_cluster::bootstrap::ClusterOrigin;
use crate::timeline::{etcd_restore, unix_micros};

/// What a node needs besides etcd's database.
pub(crate) struct Conversion<'a> {
    /// Names the node and its cluster.
    pub(crate) wal: WalSummary,
    /// That of all members. The cluster keeps its id, so it continues from there: Patroni rejects a
    /// member as stale if it has seen a higher term.
    pub(crate) high_water: HighWater,
    pub(crate) timeline: u64,
    /// Each with its Raft address.
    pub(crate) members: &'a [(Member, Address)],
    /// What the node's flags set.
    pub(crate) settings: &'a SettingsChange,
}

impl Conversion<'_> {
    /// The term of all entries of the state. They were in no log of this cluster. It does not
    /// follow etcd's term, so that every node can tell them from the entries of a leader.
    pub(crate) const TERM: u64 = 1;

    /// Removes what an interrupted conversion has left. A node whose log is in place stays.
    pub(crate) fn clean_up(dir: &Tree) -> Result<(), OfflineError> {
        if !dir.has(CONVERTING) {
            return Ok(());
        }

        // If `meta` has just moved up, a power loss must not move it back.
        let stage = Stage::open(dir, CONVERTING)?;
        stage.tree().sync()?;

        if !dir.has(META_FILE) {
            for name in dir.file_names()? {
                if names::role(&name) == Some(Role::Data) {
                    dir.remove_file(name)?;
                }
            }
            // Only the stage shows that those files were incomplete, so it must outlast them.
            dir.sync()?;
        }
        Ok(stage.remove()?)
    }

    /// Creates the files of the node in a stage of `dir`, which the caller must publish. Also
    /// returns the members with which its cluster begins.
    pub(crate) fn stage(
        &self,
        database: &mut Database,
        dir: &Tree,
    ) -> Result<(Stage, Members), OfflineError> {
        let converting = Stage::begin(dir, CONVERTING)?;
        match self.write(database, converting.tree()) {
            Ok(members) => Ok((converting, members)),
            Err(error) => {
                // The operator may return to etcd, and etcdutl restores only into an empty
                // directory. If the removal fails too, the first error says more.
                let _ = converting.remove();
                Err(error)
            }
        }
    }

    fn write(&self, database: &mut Database, tree: &Tree) -> Result<Members, OfflineError> {
        let Self { wal, high_water, timeline, members, settings } = *self;
        let voters = members.iter().filter(|(member, _)| is_initial_member(member));
        let listed: Members = voters.map(|(member, at)| (member.id, at.clone())).collect();

        let store = Store::open_on(tree.clone(), &kv_store::Options::default())?;
        store.on_full_disk(|is_full| {
            if is_full {
                error!(
                    "the disk is almost full: free some space, or the takeover may have to wait"
                );
            }
        });

        let mut state = StateBuilder { store };
        state.cluster(&ClusterCommand::RaiseFeatureLevel(MIN_FEATURE_LEVEL))?;

        // The node announces its settings only once it serves, which is too late for the clients
        // that are waiting to reconnect.
        if settings.values().next().is_some() {
            state.cluster(&ClusterCommand::Settings(settings.clone()))?;
        }

        // Unlike a bootstrap, this leaves the cluster id that clients see as it was.
        state.cluster(&ClusterCommand::NameTimeline { id: timeline, is_founding: false })?;

        let now_micros = unix_micros(Duration::ZERO);
        let compacted = if wal.is_restored && !database.reader.is_bumped()? {
            let current = database.revision().map_err(OfflineError::Rejected)?;
            let first = etcd_restore::first_revision(current, now_micros);
            info!("the restored cluster continues at revision {first}, and is compacted up to it");
            first.get()
        } else {
            database.reader.compacted()?
        };

        state.copy_keys(database, compacted)?;
        state.copy_leases(database)?;
        state.copy_members(members, &listed)?;
        // Alarms follow the leases, because an alarm would reject the grants.
        for (kind, member) in database.reader.alarms()? {
            let raise = AlarmCommand::Raise { kind, member, clears_itself: false };
            state.cluster(&ClusterCommand::Alarm(raise))?;
        }
        state.copy_users(database)?;
        state.copy_counters(database, high_water.index)?;

        let at = state.store.flush()?;
        let (_, state_digest) = state.store.digest();
        drop(state);

        let mut term = high_water.term.max(at.term);
        if wal.is_restored {
            term = term.max(etcd_restore::first_term(now_micros));
            RestoredAlone::default().write(tree).map_err(OfflineError::Disk)?;
        }

        let origin = ClusterOrigin { at, state_digest, term };
        origin.create_log(tree, wal.member_id, &listed, wal.cluster_id)?;
        Ok(listed)
    }
}

/// Returns true for a voter that has started. The first leader adds the other members, as after
/// `member add`.
fn is_initial_member(member: &Member) -> bool {
    !member.is_learner && !member.name.is_empty()
}

impl From<ReadError> for OfflineError {
    fn from(error: ReadError) -> Self {
        Self::Rejected(explain(error))
    }
}

/// Builds the node's state, by applying commands to an empty store.
struct StateBuilder {
    store: Store,
}

/// The changes of one revision, by their keys: the place of each within it, and its value.
type Changes = BTreeMap<Vec<u8>, (u32, Option<Pair>)>;

struct Pair {
    created: Revision,
    version: u64,
    lease: Option<LeaseId>,
    value: Vec<u8>,
}

impl StateBuilder {
    fn next(&self) -> Position {
        Position { term: Conversion::TERM, index: self.store.applied_index() + 1 }
    }

    fn apply(&mut self, command: &[u8]) -> Result<Result<(), RpcError>, StoreError> {
        Ok(self.store.apply(self.next(), command)?.result.map(drop))
    }

    fn cluster(&mut self, command: &ClusterCommand) -> Result<(), OfflineError> {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).map_err(|why| rejected("its users or members", why))?;
        self.apply(&bytes)?.map_err(|why| rejected("its users or members", why))
    }

    /// Copies all versions, so that watches resume where they were, unless that is `compacted`.
    fn copy_keys(&mut self, database: &mut Database, compacted: u64) -> Result<(), OfflineError> {
        let mut revision = Revision::FRESH.get();
        let mut changes = Changes::new();

        database.reader.versions::<OfflineError>(|Version { revision: at, sub, key, put }| {
            if *at != revision {
                self.seed(revision, &std::mem::take(&mut changes), compacted)?;
                revision = *at;
            }

            let pair = put.map(|put| Pair {
                created: Revision::new(put.create_revision),
                version: put.version,
                lease: (put.lease != 0).then_some(LeaseId::new(put.lease)),
                value: put.value.to_vec(),
            });

            // A record without a key only marks a revision. And etcd lets some transactions change
            // a key twice, of which the last change counts.
            if !key.is_empty() {
                changes.insert(key.to_vec(), (u32::try_from(*sub).unwrap_or(u32::MAX), pair));
            }
            Ok(())
        })?;

        self.seed(revision, &changes, compacted)?;
        // The last revisions may have been deletions, which a compaction has removed.
        self.seed(revision.max(compacted), &Changes::new(), compacted)
    }

    /// Stores the changes of one revision.
    fn seed(
        &mut self,
        revision: u64,
        changes: &Changes,
        compacted: u64,
    ) -> Result<(), OfflineError> {
        let revision = Revision::new(revision);
        if revision < self.store.revision() {
            return Err(ReadError::Damaged("its revisions are out of order").into());
        }
        if revision.get() == compacted {
            self.revive(changes, revision)?;
        }

        let mut import = Import::new([], revision);
        for (key, (sub, pair)) in changes {
            let put = pair
                .as_ref()
                .map(|it| ImportedPut::new(it.created, it.version, it.lease, &it.value));
            let change = ImportedChange::new(revision, *sub, key, put);
            Import::new([change], revision).validate(&Limits::highest()).map_err(|why| {
                OfflineError::Rejected(format!(
                    "the key \"{}\" at revision {revision} is not supported ({why}): delete it \
                     with etcd, and compact",
                    key[..key.len().min(200)].escape_ascii(),
                ))
            })?;

            import.changes.push(change);
        }

        import.changes.sort_by_key(|change| change.sub);
        Ok(self.store.seed(self.next(), &import, Revision::new(compacted))?)
    }

    /// etcd keeps the deletions of the compacted revision for watches, but not the versions that
    /// they deleted. The store needs those, so this makes them up, where no read can reach them.
    fn revive(&mut self, changes: &Changes, compacted: Revision) -> Result<(), StoreError> {
        let before = Revision::new(compacted.get() - 1);
        let is_missing =
            |key: &[u8]| self.store.range(&Range::key(key)).is_ok_and(|it| it.kvs.is_empty());
        let deleted = changes.iter().filter(|(key, (_, pair))| pair.is_none() && is_missing(key));
        let put = Some(ImportedPut::new(before, 1, None, b""));

        // The high positions put these changes after the real ones of that revision.
        let puts = deleted
            .zip(1 << 30..)
            .map(|((key, _), sub)| ImportedChange::new(before, sub, key, put));
        let import = Import::new(puts.collect::<Vec<_>>(), before);
        if import.changes.is_empty() {
            Ok(())
        } else {
            self.store.seed(self.next(), &import, compacted)
        }
    }

    /// Copies the leases. Each lease gets its full TTL, as after a restart of etcd.
    fn copy_leases(&mut self, database: &mut Database) -> Result<(), OfflineError> {
        for lease in database.reader.leases()? {
            let ttl_millis = lease.ttl_seconds.max(1).saturating_mul(1000).min(MAX_TTL_MILLIS);
            let grant =
                Write::Lease(LeaseCommand::Grant { id: Some(LeaseId::new(lease.id)), ttl_millis });

            let mut bytes = Vec::new();
            let mut command = Vec::new();
            let encoded =
                grant.encode(&mut bytes).and_then(|()| grant.enclose(&bytes, &mut command));
            encoded.map_err(|why| rejected("its leases", why))?;
            self.apply(&command)?.map_err(|why| rejected("its leases", why))?;
        }
        Ok(())
    }

    fn copy_members(
        &mut self,
        members: &[(Member, Address)],
        voters: &Members,
    ) -> Result<(), OfflineError> {
        // The other nodes learn the members from the state alone.
        self.store.set_members(self.next(), &write_members(&voters.to_config()))?;

        for (member, address) in members {
            let Member { id, name, peer_urls, client_urls, is_learner } = member.clone();
            if !is_initial_member(member) {
                let raft_address = address.to_string();
                // An empty client address marks a member that has never started.
                let known =
                    addresses(&client_urls).next().unwrap_or_else(|| address.clone()).to_string();
                let client_address = if name.is_empty() { String::new() } else { known };
                let role = if is_learner { NewMember::Learner } else { NewMember::Voter };
                let add = MemberCommand::Add { id, raft_address, client_address, role };
                self.cluster(&ClusterCommand::Members(add))?;
            }

            let profile = MemberProfile::new(name, peer_urls, client_urls);
            self.cluster(&ClusterCommand::Describe(id, Box::new(profile)))?;
        }
        Ok(())
    }

    /// These are the last commands, because commands need a user once authentication is enabled.
    fn copy_users(&mut self, database: &mut Database) -> Result<(), OfflineError> {
        let auth = database.reader.auth()?;
        let commands = auth
            .commands()
            .map_err(|it| rejected(&format!("the {} {:?}", it.kind, it.name), it.why))?;

        for command in commands {
            self.cluster(&ClusterCommand::Auth(command))?;
        }
        if auth.is_enabled {
            self.cluster(&ClusterCommand::Auth(AuthCommand::Enable))?;
        }
        Ok(())
    }

    /// The copy has usually taken fewer steps than etcd's history, but clients see the counts.
    fn copy_counters(&mut self, database: &mut Database, index: u64) -> Result<(), OfflineError> {
        let auth_revision = database.reader.auth()?.revision;
        if i64::try_from(index.max(auth_revision)).is_err() {
            return Err(ReadError::Damaged("a counter is about to overflow").into());
        }

        let next = self.next();
        let at = Position { index: index.max(next.index), ..next };
        Ok(self.store.seed_counters(at, auth_revision)?)
    }
}

fn rejected(what: &str, why: impl Into<RpcError>) -> OfflineError {
    let why = why.into();
    OfflineError::Rejected(format!("{what} cannot be copied ({why}): change that with etcd first"))
}
