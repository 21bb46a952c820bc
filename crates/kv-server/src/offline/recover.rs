//! `recover`: creates a new cluster from one surviving node, if the other members are lost for
//! ever.
//!
//! All entries in the survivor's log are treated as committed, although some may not have been.
//! Entries that only the lost members had are lost. So an operator must confirm, after reading a
//! description of the data.
//!
//! Rules:
//! 1. Nothing of the old node is destroyed: its files move to a directory beside the new ones.
//! 2. The new node is created completely, in its own directory, before the first old file moves.
//! 3. No old revision is removed, whatever a server would keep: the next start has the flags for
//!    that.
//! 4. The later steps can be repeated. After a power failure, the next `recover` finishes them, and
//!    no server starts before that.
//! 5. Only `--skip-damaged` accepts a damaged state. The operator reads what is lost before
//!    confirming, and the list stays with the old files.

use std::io::{BufRead, ErrorKind, Write};
use std::path::{Path, PathBuf};

use kv_node::members::Members;
use kv_node::snapshots::position;
use kv_proto::MemberRecord;
use kv_store::salvage::Salvage;
use kv_store::{
    Position as StorePosition, Retention, Store, StoreError, Timeline, damaged, released,
};
use raft_core::{Index, Payload, Position};
use raft_lifecycle::Marks;
use raft_node::life_cycle::Markers;
use raft_storage::{
    Disk, FileDisk, LOCK_FILE, Log, LogIdentity, META_FILE, OpenError, Options, Recovered, Verified,
};

use super::bootstrap::{ClusterOrigin, record_bump};
use super::losses::Report;
use super::set_aside::is_of_node;
use super::{OfflineError, files};
use crate::config::{RecoverOptions, state_file};
use crate::log_messages;
use crate::secure::copy_keyring;
use crate::timeline::{self, Bump};

/// The directory in which the new node is created. An incomplete one is created again.
const PARTIAL: &str = "recovering.partial";

/// The directory of the complete new node while the old files move into its [`OLD`].
const RECOVERING: &str = "recovering";

/// The same directory after all old files have moved, while the new files move up.
const RECOVERED: &str = "recovered";

/// The directory of the old files within that of the new node.
const OLD: &str = "old";

/// The final directory of the old files, followed by a number.
const SET_ASIDE: &str = "before-recovery";

/// The list of what `--skip-damaged` has lost, among the old files.
const LOSSES_FILE: &str = "lost-keys.txt";

/// The size of a single read from the log.
const READ_BYTES: usize = 4 << 20;

/// Returns true if a recovery of `dir` was interrupted. Then no server may start on it.
pub(crate) fn is_unfinished(dir: &Path) -> bool {
    [RECOVERING, RECOVERED].iter().any(|name| dir.join(name).exists())
}

/// Returns true for a node that has not received any entry or state of its cluster.
pub(crate) fn has_no_data(dir: &Path) -> bool {
    let verified = || raft_storage::verify(&FileDisk::existing(dir).ok()?).ok();
    let is_empty =
        |it: Verified| it.recovered.last.index == Index::ZERO && it.recovered.damage.is_none();
    // A snapshot is installed before the log follows it.
    let has_state = || Store::open(dir, &store_options()).map_or(true, |it| it.applied_index() > 0);
    verified().is_some_and(is_empty) && lock(dir).is_ok_and(|_lock| !has_state())
}

/// Returns true if the node's cluster has added a member that has never started. Errors are left
/// to the start of the node.
pub(crate) fn has_announced_member(dir: &Path) -> bool {
    let has_one = |store: Store| store.member_records().0.values().any(MemberRecord::is_announced);
    !released::is_in(dir)
        && lock(dir).is_ok_and(|_lock| Store::open(dir, &store_options()).is_ok_and(has_one))
}

/// Describes the data of the survivor, asks for confirmation, and creates the new cluster.
///
/// # Errors
///
/// If the directory is in use or has no node, if the operator does not confirm, or if a file cannot
/// be read or written.
pub fn run(
    options: &RecoverOptions,
    answers: &mut impl BufRead,
    out: &mut impl Write,
) -> Result<(), OfflineError> {
    let dir = &options.data_dir;
    if !is_unfinished(dir) {
        if has_no_data(dir) {
            return Err(OfflineError::Refused(format!(
                "the node in {} has never received its cluster's data: recover another one, or \
                 restore a backup",
                dir.display()
            )));
        }
        let mut survivor = Survivor::open(dir)?;
        let mut ask = |survivor: &Survivor<'_>, losses: &str| {
            survivor.describe(out)?;
            out.write_all(losses.as_bytes())?;
            if options.yes { Ok(()) } else { confirm(answers, out) }
        };
        // The file of an earlier release has no records that could be read one by one.
        let store = if options.skip_damaged && !released::is_in(dir) {
            let salvaged = survivor.salvage_state();
            let confirmed = salvaged.and_then(|(it, losses)| ask(&survivor, &losses).map(|()| it));
            confirmed.inspect_err(|_| _ = files::remove(&dir.join(PARTIAL)))?
        } else {
            survivor.check_state()?;
            ask(&survivor, "")?;
            survivor.copy_state()?
        };
        survivor.complete_partial(store, options.revision.bump_revision)?;
    }
    let aside = finish(dir)?;
    // The run that has shown the list may have been interrupted.
    let losses = Path::new(&aside).join(LOSSES_FILE);
    if losses.exists() {
        writeln!(out, "the list of what the damage has cost is in {}", losses.display())?;
    }
    let new = raft_storage::verify(&FileDisk::existing(dir)?)?;
    let node = new.identity.node_id.get();
    let address = new.identity.description.split_once('=').map_or("", |(_, address)| address);
    writeln!(
        out,
        "node {node} is now the only member of the new cluster {:016x}, which begins after {}; the \
         old files are in {aside}\n\
         start it with: kv-server --node-id {node} --bind {address} --data-dir {}\n\
         Its usual flags work too. Never start the other members on their old data: with their \
         usual flags, this release and empty data directories, they join the new cluster. If this \
         node was no founder, first give it the addresses of the founders in --join.",
        new.identity.cluster_id,
        new.recovered.last,
        dir.display(),
    )?;
    Ok(())
}

fn confirm(answers: &mut impl BufRead, out: &mut impl Write) -> Result<(), OfflineError> {
    writeln!(out, "Type yes to turn it into a single-node cluster:")?;
    out.flush()?;
    let mut answer = String::new();
    answers.read_line(&mut answer)?;
    if answer.trim() == "yes" {
        return Ok(());
    }
    Err(OfflineError::Refused(
        "not confirmed, so nothing was changed: type yes, or pass --yes".to_owned(),
    ))
}

fn log_options(identity: &LogIdentity) -> Options {
    let LogIdentity { node_id, cluster_id, description, .. } = identity;
    Options { background: false, ..Options::new(*node_id, *cluster_id, description.clone()) }
}

/// Opens the end of a damaged log for reading, if the state has all entries before that.
pub(crate) fn after_harmless_damage(
    disk: &FileDisk,
    identity: &LogIdentity,
) -> Result<Option<(Log<FileDisk>, Recovered)>, OpenError> {
    raft_storage::skip_damage(disk, &log_options(identity), stored_position(disk))
}

/// Returns the position of a state that may be damaged, or the origin if that is lost.
pub(crate) fn stored_position(disk: &FileDisk) -> Position {
    position(corrected_remains(disk).position())
}

/// Returns the [remains](damaged::remains) of a state, even if bits of its manifest have flipped.
pub(crate) fn corrected_remains(disk: &FileDisk) -> Store {
    let intact = damaged::remains(disk.clone(), 0);
    if intact.applied_index() > 0 {
        return intact;
    }
    let corrected_in = |parent: PathBuf| {
        let scratch = tempfile::tempdir_in(parent).ok()?;
        Salvage::last_commit(disk.clone(), FileDisk::existing(scratch.path()).ok()?).ok()
    };
    // A container may have nothing else that can be written.
    corrected_in(std::env::temp_dir())
        .or_else(|| corrected_in(disk.directory().into()))
        .unwrap_or(intact)
}

/// The only remaining node of the old cluster.
struct Survivor<'a> {
    dir: &'a Path,
    identity: LogIdentity,
    log: Log<FileDisk>,
    recovered: Recovered,
    /// The position of the state, once that was checked or salvaged.
    stored: StorePosition,
}

impl<'a> Survivor<'a> {
    /// Opens the log, which locks the directory.
    fn open(dir: &'a Path) -> Result<Self, OfflineError> {
        let disk = FileDisk::existing(dir)?;
        let Verified { identity, recovered, .. } = raft_storage::verify(&disk)?;
        let rest = recovered.damage.map(|_| after_harmless_damage(&disk, &identity)).transpose()?;
        let (log, recovered) = match rest.flatten() {
            Some(rest) => rest,
            None => Log::open(disk, &log_options(&identity))?,
        };
        Ok(Self { dir, identity, log, recovered, stored: StorePosition::default() })
    }

    /// Reads the position of the state, and verifies every value.
    fn check_state(&mut self) -> Result<(), OfflineError> {
        let (dir, state) = (self.dir, state_file(self.dir));
        let is_there = state.try_exists().map_err(|e| OfflineError::io("find", &state, e))?;
        self.stored = if state.ends_with(released::FILE) {
            // Opening it would convert it, before the operator has confirmed anything.
            released::position(dir)?
        } else if is_there {
            let log_start = self.recovered.start.index.get();
            let store = Store::open(dir, &kv_store::Options { log_start, ..store_options() });
            store.and_then(|it| it.scrub().map(|_| it.position())).map_err(explain_damage)?
        } else {
            StorePosition::default()
        };
        self.check_no_gap()
    }

    /// Checks that no entry is missing between the state and the log.
    fn check_no_gap(&self) -> Result<(), OfflineError> {
        let start = self.recovered.start;
        if self.stored.index >= start.index.get() {
            return Ok(());
        }
        Err(OfflineError::Refused(format!(
            "the state in {} ends at index {}, but the log begins after {start}: the entries \
             between them are lost, so this node cannot be recovered; restore a backup instead",
            self.dir.display(),
            self.stored.index
        )))
    }

    /// Returns the last index of the state or the log.
    fn last_index(&self) -> u64 {
        self.recovered.last.index.get().max(self.stored.index)
    }

    fn describe(&self, out: &mut impl Write) -> Result<(), OfflineError> {
        let Self { dir, identity, recovered, stored, .. } = self;
        let known = recovered.commit.get().max(stored.index);
        let last = self.last_index();
        let behind = match last.saturating_sub(known) {
            0 => "and nothing follows it".to_owned(),
            count => format!(
                "and the rest of the log ({}) will be treated as committed, although the old \
                 cluster may never have acknowledged it",
                log_messages::entries(count)
            ),
        };
        writeln!(
            out,
            "{} holds node {} of the cluster {}.\n\
             - The state is stored up to index {}; the log ends at {} (term/index), in term {}.\n\
             - Index {known} is known to be committed, {behind}.\n\
             - Any writes that the other members acknowledged after index {last} are lost.",
            dir.display(),
            identity.node_id.get(),
            identity.description,
            stored.index,
            recovered.last,
            recovered.hard_state.term,
        )?;
        if let Some(damage) = &recovered.damage {
            writeln!(out, "- Everything after the damage is lost as well: {damage}.")?;
        }
        if recovered.hard_state.recovering {
            writeln!(
                out,
                "- This node has lost the end of its log earlier, and has not got it back: writes \
                 that it had acknowledged may be missing."
            )?;
        }
        Ok(())
    }

    /// Creates the directory of the new node beside the old one.
    fn begin_partial(&self) -> Result<PathBuf, OfflineError> {
        let partial = self.dir.join(PARTIAL);
        files::remove(&partial)?;
        FileDisk::create(partial.join(OLD))?;
        Ok(partial)
    }

    /// Gives the new node a copy of the state, with the rest of the log applied.
    fn copy_state(&mut self) -> Result<Store, OfflineError> {
        let partial = self.begin_partial()?;
        // Segments are of no use without their manifest, and the log then has every entry.
        if state_file(self.dir).exists() {
            files::copy_all(self.dir, &partial, kv_store::is_state_file)?;
        }
        let mut store = Store::open(&partial, &store_options())?;
        self.apply_after(store.applied_index(), |at, command| match command {
            // The result is dropped, because no client waits for it.
            Some(command) => store.apply(at, command).map(drop),
            None => store.skip(at),
        })?;
        Ok(store)
    }

    /// The same for a state that may be damaged. Also returns the list of what is lost.
    fn salvage_state(&mut self) -> Result<(Store, String), OfflineError> {
        let (partial, start) = (self.begin_partial()?, self.recovered.start.index.get());
        let (from, to) = (FileDisk::existing(self.dir)?, FileDisk::existing(&partial)?);
        let log = start..=self.recovered.last.index.get();
        let mut salvage = Salvage::begin(from, to, log, &store_options())?.ok_or_else(|| {
            OfflineError::Refused(format!(
                "{} is missing, outdated or damaged before index {start}, after which the log \
                 begins. Only that file says which records belong to the state, so --skip-damaged \
                 cannot save them. Nothing was changed: restore a backup instead",
                state_file(self.dir).display()
            ))
        })?;
        self.stored = salvage.position();
        self.apply_after(self.stored.index, |at, command| salvage.apply(at, command))?;
        let (store, losses) = salvage.finish()?;
        let losses = Report(&losses).to_string();
        files::create(&partial.join(OLD).join(LOSSES_FILE), &losses)?;
        files::sync(&partial.join(OLD))?;
        Ok((store, losses))
    }

    /// Makes the new node with this store complete and durable.
    fn complete_partial(
        self,
        mut store: Store,
        bump_revision: Option<u64>,
    ) -> Result<(), OfflineError> {
        let partial = self.dir.join(PARTIAL);
        let members = self.new_members(&store)?;
        let bump = bump_revision.map(Bump::By).or_else(|| match store.cluster().timeline {
            // The survivor has not made the jump of its own restore yet.
            Timeline::Awaited => Bump::read(self.dir),
            _ => timeline::last_recorded(self.dir).map(Bump::Since),
        });
        record_bump(&partial, bump, store.revision())?;
        store.begin_cluster()?;
        let (at, (_, state_digest)) = (store.position(), store.digest());
        drop(store);
        let term = self.recovered.hard_state.term.get().max(at.term);
        let origin = ClusterOrigin { at, state_digest, term };
        let node = self.identity.node_id.get();
        let cluster_id = origin.cluster_id(&members, "");
        origin.create_log(&partial, node, &members, cluster_id)?;
        let mut marks = Marks::default();
        let unwritable = |error| OfflineError::io("copy the marks of", self.dir, error);
        marks.lineage = Markers::new(self.dir).marks().map_err(unwritable)?.lineage;
        marks.lineage.succeed(self.identity.cluster_id);
        Markers::new(&partial).store(&marks).map_err(unwritable)?;
        // Without its keyring, a secure node would start in plaintext.
        copy_keyring(self.dir, &partial).map_err(OfflineError::Refused)?;
        files::sync(&partial)?;
        files::rename(&partial, &self.dir.join(RECOVERING))?;
        files::sync(self.dir)
    }

    /// Returns the members of the new cluster: this node, at its last address.
    fn new_members(&self, store: &Store) -> Result<Members, OfflineError> {
        let LogIdentity { node_id, description, .. } = &self.identity;
        // The log has the address with which the node began; the state knows if it has moved.
        let record = store.member_records().0.get(&node_id.get());
        if let Some(address) = record.and_then(|record| record.raft_address.parse().ok()) {
            return Ok(Members::single(node_id.get(), address));
        }
        let members: Members = description.parse().map_err(OfflineError::Refused)?;
        let address = members.address(node_id.get()).ok_or_else(|| {
            let node = node_id.get();
            let what = format!("node {node} is not among the members {description}");
            OfflineError::Refused(format!("{what}: restore a backup instead"))
        })?;
        Ok(Members::single(node_id.get(), address.clone()))
    }

    /// Passes the entries after the index `applied` to `apply`, each with its command.
    fn apply_after(
        &mut self,
        mut applied: u64,
        mut apply: impl FnMut(StorePosition, Option<&[u8]>) -> Result<(), StoreError>,
    ) -> Result<(), OfflineError> {
        let last = self.recovered.last.index;
        while applied < last.get() {
            let next = Index::new(applied).next();
            for entry in self.log.read(next, last, READ_BYTES)?.iter() {
                let at = StorePosition { term: entry.at.term.get(), index: entry.at.index.get() };
                match &entry.payload {
                    Payload::Command(command) => apply(at, Some(command))?,
                    Payload::Noop | Payload::Config(_) => apply(at, None)?,
                }
                applied = at.index;
            }
        }
        Ok(())
    }
}

/// Adds the remedies to an error that reports damage.
fn explain_damage(error: StoreError) -> OfflineError {
    if !error.is_damage() {
        return error.into();
    }
    OfflineError::Refused(format!(
        "{error}. Recover another node, or restore a backup. As a last resort, 'kv-server recover \
         --skip-damaged' saves what is intact, and lists what is lost"
    ))
}

/// Returns options with which the store removes no revisions.
fn store_options() -> kv_store::Options {
    let retention = Retention { revisions: u64::MAX, history_bytes: u64::MAX };
    kv_store::Options { retention, ..kv_store::Options::default() }
}

/// Replaces the old node with the new one, and returns the directory of the old files. Each step
/// can be repeated after a crash.
fn finish(dir: &Path) -> Result<String, OfflineError> {
    let _lock = lock(dir)?;
    let (recovering, recovered) = (dir.join(RECOVERING), dir.join(RECOVERED));
    if !recovered.exists() {
        // The `meta` file makes a directory a log. The old one moves first and the new one last, so
        // that no server starts on a mixture of files.
        files::move_all(dir, &recovering.join(OLD), |name| name == META_FILE)?;
        files::move_all(dir, &recovering.join(OLD), is_of_node)?;
        files::rename(&recovering, &recovered)?;
        files::sync(dir)?;
    }
    if recovered.join(OLD).exists() {
        files::rename(&recovered.join(OLD), &set_aside(dir, recoveries(dir) + 1))?;
        files::sync(dir)?;
    }
    files::move_up(&recovered, dir)?;
    Ok(set_aside(dir, recoveries(dir)).display().to_string())
}

/// Returns the directory of the old files of recovery `number`.
fn set_aside(dir: &Path, number: usize) -> PathBuf {
    dir.join(format!("{SET_ASIDE}-{number}"))
}

fn recoveries(dir: &Path) -> usize {
    (1..usize::MAX).take_while(|number| set_aside(dir, *number).exists()).count()
}

pub(super) fn lock(dir: &Path) -> Result<impl Sized + use<>, OfflineError> {
    let disk = FileDisk::existing(dir)?;
    disk.lock(LOCK_FILE).map_err(|error| match error.kind() {
        ErrorKind::WouldBlock => OpenError::Locked { directory: dir.display().to_string() }.into(),
        _ => OfflineError::io("lock", &dir.join(LOCK_FILE), error),
    })
}
