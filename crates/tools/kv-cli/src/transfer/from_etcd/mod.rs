//! `import --from-etcd` and `import --from-snapshot`: copy the content of an etcd, the *source*,
//! with its revisions, versions, leases and users.
//!
//! 1. A *round* imports everything that has changed since the last revision that the cluster has.
//! 2. Rounds repeat until the operator has switched the clients over. The cluster rejects their
//!    writes until then.
//! 3. After a last round, both contents are compared. If clients still use etcd, the rounds go on.
//!    Otherwise the import finishes.
//!
//! No key or lease is written before the first round has read and checked every key.
//!
//! A round compares contents and needs no watch. So an import that was interrupted continues where
//! it stopped, and a compaction of etcd does no harm. For each round, the changed pairs are held in
//! memory.

mod check;
mod renewals;
mod snapshot;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use etcd_migrate::source::{Pair, Scan, Selection, Source};
use etcd_migrate::{Etcd, checks, compare};
use kv_client::Client;
use kv_client::kv_proto::{
    Import, ImportedChange, LeaseCommand, LeaseId, Limits, Range, Revision, Setting, lease,
};
use serde::Serialize;

use self::snapshot::Snapshot;
use self::users::Users;
use crate::args::import::{EtcdCheck, MigrationArgs};
use crate::auth::password::etcd_access;
use crate::failure::Failure;
use crate::input::Input;
use crate::output::progress::{ProgressBar, status_line};
use crate::output::{self, Format, written};

/// The maximum number of changes in one request.
const MAX_BATCH_CHANGES: usize = 1000;

/// The maximum size of the keys and values in one request, unless a single pair is larger.
const MAX_BATCH_BYTES: usize = 512 << 10;

/// The minimum pause between two rounds. Each round reads all keys of the source, so a pause is
/// also at least ten times as long as the last round took.
const MIN_PAUSE: Duration = Duration::from_secs(1);

/// Number of attempts for one round. An attempt fails if etcd compacts the revision that it reads.
const MAX_ATTEMPTS: usize = 5;

#[derive(Serialize)]
struct Migrated {
    revision: u64,
    keys: usize,
}

pub(crate) fn run(
    args: &MigrationArgs,
    client: &mut Client,
    format: Format,
    input: Input,
    out: &mut impl Write,
) -> Result<(), Failure> {
    if args.abort {
        return abort(client, format, out);
    }
    if args.from_etcd.is_some() && !args.now && !io::stdin().is_terminal() {
        input.expect_free("the final Enter", "kv-cli import --from-etcd HOST:PORT")?;
    }

    let mut observer = None;
    let mut source: Box<dyn Source> = match (&args.from_etcd, &args.from_snapshot) {
        (Some(address), _) => {
            let etcd = Etcd::new(std::slice::from_ref(address), &etcd_access(&args.etcd)?)?;
            observer = Some(etcd.another());
            Box::new(etcd)
        }
        (None, Some(path)) => Box::new(Snapshot::read(path)?),
        (None, None) => {
            return Err(Failure::Usage("specify FILE, --from-etcd or --from-snapshot".into()));
        }
    };

    // A user that cannot be imported is named before anything is written.
    Users::plan(&source.auth()?)?.check(client)?;
    if !args.skip_check.contains(&EtcdCheck::ApiV2)
        && let Some(concern) = observer.as_mut().and_then(checks::api_v2)
    {
        let remedy = "Only if no application is affected, add --skip-check api-v2";
        return Err(Failure::Usage(format!("{}\n{remedy}", concern.text)));
    }

    let mut migration = Migration::begin(client)?;
    let users = match migration.run(&mut *source, observer, args) {
        Ok(users) => users,
        Err(failure) if migration.has_started => {
            return Err(Failure::Unfinished(Box::new(failure)));
        }
        Err(failure) => return Err(failure),
    };
    users.enable(migration.client)?;

    let revision = migration.revision;
    if let Some(latest) = check::missed_writes(&migration.keys, revision, &mut *source)? {
        return Err(Failure::Source(format!(
            "the import finished at revision {revision} and the cluster is serving clients, but \
             etcd is still receiving writes and is at revision {latest}: those changes were not \
             imported"
        )));
    }

    let keys = migration.keys.len();
    let text =
        format!("{keys} keys imported at revision {revision}; both stores have the same content");
    output::result(out, format, &text, &Migrated { revision, keys })
}

#[derive(Serialize)]
struct Aborted {
    deleted: usize,
}

/// Runs `import --abort`: deletes what an unfinished import has copied, and ends it.
fn abort(client: &mut Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let mut migration = Migration::begin(client)?;

    // This check only improves the message. The cluster rejects the deletions outside an import.
    let health = migration.client.health(migration.client.endpoints().current())?.reply;
    if !health.is_importing {
        return Err(Failure::Usage("no import is in progress, so nothing was changed".into()));
    }

    let keys = std::mem::take(&mut migration.keys);
    // A key cannot change twice in one revision.
    let revision = migration.revision + u64::from(!keys.is_empty());
    let deletions = keys.keys().map(|key| Change::deletion(key, revision));
    migration.import(revision, deletions)?;

    let last = Import::new([], Revision::new(revision)).last();
    migration.client.import(&last).map_err(Failure::Write)?;

    let deleted = keys.len();
    written(match format {
        Format::Json => output::json(out, &Aborted { deleted }),
        Format::Text | Format::Table if revision == Revision::FRESH.get() => {
            writeln!(out, "import aborted; the cluster is empty and accepts writes")
        }
        Format::Text | Format::Table => writeln!(
            out,
            "import aborted and {deleted} keys deleted; the cluster accepts writes, but another \
             migration needs a new cluster"
        ),
    })
}

/// A put or a deletion to import.
struct Change<'a> {
    revision: u64,
    key: &'a [u8],
    /// `None` for a deletion.
    pair: Option<&'a Pair>,
}

impl<'a> Change<'a> {
    fn put(pair: &'a Pair) -> Self {
        Self { revision: pair.modified, key: &pair.key, pair: Some(pair) }
    }

    fn deletion(key: &'a [u8], revision: u64) -> Self {
        Self { revision, key, pair: None }
    }
}

/// A migration in progress, with what the cluster has received so far.
struct Migration<'a> {
    client: &'a mut Client,
    /// The revision that the cluster has reached.
    revision: u64,
    /// The keys of the cluster, each with its lease or 0.
    keys: BTreeMap<Vec<u8>, u64>,
    /// The keys that an interrupted import has written at `revision`, which it may have left
    /// incomplete. `None` once that revision is known to be complete.
    last_keys: Option<BTreeSet<Vec<u8>>>,
    /// The leases that have been copied from the source.
    leases: BTreeSet<u64>,
    /// The position of the next change within `revision`. A resumed import cannot count the earlier
    /// deletions, and reuses their positions. The store orders changes by their arrival.
    sub_revision: u32,
    /// Whether this process has put the cluster into the importing state.
    has_started: bool,
}

impl<'a> Migration<'a> {
    /// Reads what the cluster has already, which is nothing unless an import was interrupted.
    fn begin(client: &'a mut Client) -> Result<Self, Failure> {
        let mut keys = BTreeMap::new();
        let mut last_keys = BTreeSet::new();
        let mut revision = 0;

        let mut range = Range::prefix(b"");
        range.options.keys_only = true;
        for page in client.pages(range) {
            let page = page?;
            revision = page.header.revision.get();
            for pair in page.reply.kvs {
                if pair.mod_revision.get() == revision {
                    last_keys.insert(pair.key.to_vec());
                }
                keys.insert(pair.key.to_vec(), pair.lease.map_or(0, LeaseId::get));
            }
        }

        let sub_revision = u32::try_from(last_keys.len()).unwrap_or_default();
        let last_keys = Some(last_keys);
        let leases = keys.values().copied().filter(|lease| *lease != 0).collect();
        Ok(Self { client, revision, keys, last_keys, leases, sub_revision, has_started: false })
    }

    /// Copies and verifies everything. Returns the users, so that authentication can be enabled.
    /// `observer` is another client of a source that is running.
    fn run(
        &mut self,
        source: &mut dyn Source,
        observer: Option<Etcd>,
        args: &MigrationArgs,
    ) -> Result<Users, Failure> {
        if observer.is_some() {
            // Reading a running etcd takes a while, and one stray write in that time would make the
            // cluster unusable for the import. An etcd that cannot be read leaves it untouched.
            source.revision()?;
            self.start()?;
        }

        self.round(source)?;
        match observer {
            Some(mut etcd) => self.follow_until_unused(&mut etcd, args)?,
            None => self.compare(source)?,
        }

        // A cluster that is in use must not get the users. If no round had anything to write, only
        // this step detects such a cluster.
        self.start()?;
        // The users are read again, because they may have changed while the keys were mirrored.
        let mut users = Users::plan(&source.auth()?)?;
        users.create(self.client)?;

        self.finish(source)?;
        Ok(users)
    }

    /// Mirrors until the operator has pressed Enter, both stores are equal, and no client is seen.
    fn follow_until_unused(
        &mut self,
        etcd: &mut Etcd,
        args: &MigrationArgs,
    ) -> Result<(), Failure> {
        if !args.now {
            eprintln!(
                "The cluster is now mirroring etcd. Stop the applications that write to etcd, \
                 press Enter, and restart them with the new address."
            );
        }

        let mut finding = None;
        loop {
            if args.now {
                self.round(etcd)?;
            } else {
                self.follow(etcd, finding.as_deref())?;
            }
            self.compare(etcd)?;
            if args.skip_check.contains(&EtcdCheck::Clients) {
                return Ok(());
            }

            finding = self.find_client(etcd)?;
            let Some(finding) = &finding else { return Ok(()) };
            if args.now {
                return Err(Failure::Source(format!(
                    "{finding}: stop that client. Only if its writes and locks do not matter, add \
                     --skip-check clients"
                )));
            }
            output::warn(&format!(
                "{finding}, so the import has not finished: stop that client, and press Enter again"
            ));
        }
    }

    /// Returns the evidence that a client still uses etcd.
    fn find_client(&self, etcd: &mut Etcd) -> Result<Option<String>, Failure> {
        if let Some(lease) = renewals::find(etcd)? {
            return Ok(Some(format!("a client still renews the lease {lease:x} in etcd")));
        }

        // This comes last, so that it includes the writes during the search for renewals.
        let latest = check::missed_writes(&self.keys, self.revision, etcd)?;
        Ok(latest.map(|latest| format!("a client still writes to etcd, now at revision {latest}")))
    }

    /// Repeats rounds until the operator presses Enter. `finding` is why the last Enter has failed.
    fn follow(&mut self, source: &mut dyn Source, finding: Option<&str>) -> Result<(), Failure> {
        let line = status_line();
        let switched = listen_for_enter().map_err(Failure::Input)?;

        let mut has_warned = false;
        loop {
            let started = Instant::now();
            // A round shows a bar of its own.
            line.suspend(|| self.round(source))?;
            line.set_message(format!(
                "at revision {} with {} keys",
                self.revision,
                self.keys.len()
            ));

            let pause = MIN_PAUSE.max(started.elapsed() * 10);
            match switched.recv_timeout(pause) {
                Err(RecvTimeoutError::Timeout) => {}
                Ok(()) => break,
                Err(RecvTimeoutError::Disconnected) => {
                    // A script has sent its only Enter, and waits for the result.
                    if let Some(finding) = finding {
                        return Err(Failure::Source(finding.into()));
                    }
                    if !has_warned {
                        has_warned = true;
                        line.suspend(|| {
                            output::warn(
                                "standard input is closed, so the import keeps mirroring etcd; to \
                                 finish, stop this command and run it again with --now",
                            );
                        });
                    }
                    thread::sleep(pause);
                }
            }
        }
        line.finish_and_clear();

        // The applications have stopped by now, so this round copies their last writes.
        self.round(source)
    }

    /// Imports everything up to the current revision of the source.
    fn round(&mut self, source: &mut dyn Source) -> Result<(), Failure> {
        for _ in 0..MAX_ATTEMPTS {
            let revision = source.revision()?;
            if revision < self.revision {
                return Err(Failure::Source(format!(
                    "this cluster is at revision {}, ahead of the source at {revision}, so it \
                     holds other data: import into a new cluster",
                    self.revision
                )));
            }

            let is_up_to_date = revision == self.revision && self.last_keys.is_none();
            if is_up_to_date || self.copy_up_to(revision, source)? == Scan::Complete {
                return Ok(());
            }
        }

        Err(Failure::Source(
            "etcd compacts faster than its keys can be read: compact it less often, or import a \
             snapshot"
                .into(),
        ))
    }

    /// Makes the cluster reject other writes, with an empty import. Fails if the cluster is in use.
    fn start(&mut self) -> Result<(), Failure> {
        if !self.has_started {
            self.send(&mut Vec::new(), None)?;
            self.has_started = true;
        }
        Ok(())
    }

    /// Grants the leases of `pairs` and of the source that the cluster lacks.
    fn grant_leases(&mut self, pairs: &[Pair], source: &mut dyn Source) -> Result<(), Failure> {
        let mut ttls: BTreeMap<u64, u64> = BTreeMap::new();
        // A lease may have expired since the revision that was read. Its keys still need it, until
        // a later round deletes them or `finish` revokes it.
        ttls.extend(pairs.iter().filter(|pair| pair.lease != 0).map(|pair| (pair.lease, 1)));
        ttls.extend(source.leases()?.iter().map(|lease| (lease.id, lease.ttl_seconds)));

        let [_, settings] = self.client.settings()?.reply;
        let count = ttls.len();
        let limit = settings.limit(Setting::MaxLeases);
        if count as u64 > limit {
            return Err(Failure::Usage(format!(
                "etcd has {count} leases, and this cluster allows {limit}: raise the limit with \
                 'kv-cli config set max-leases'"
            )));
        }

        // Outside an import, a short lease could expire before its keys arrive.
        self.start()?;
        for (id, ttl_seconds) in ttls {
            if self.leases.insert(id) {
                let ttl_millis = ttl_seconds.saturating_mul(1000).min(lease::MAX_TTL_MILLIS);
                // An earlier process may have granted the lease already, which is not an error.
                let grant = LeaseCommand::Grant { id: Some(LeaseId::new(id)), ttl_millis };
                self.client.change_leases(&grant).map_err(Failure::Write)?;
            }
        }
        Ok(())
    }

    /// Imports the changes up to `revision`, unless the source has compacted that revision.
    fn copy_up_to(&mut self, revision: u64, source: &mut dyn Source) -> Result<Scan, Failure> {
        let mut pairs = Vec::new();
        let newer = Selection { at: revision, since: self.revision, keys_only: false };
        let changes_scan = source.pairs(newer, &mut |pair| {
            // An interrupted import may have missed some keys of its last revision.
            let is_missing = self.last_keys.as_ref().is_some_and(|keys| !keys.contains(&pair.key));
            if pair.modified > self.revision || is_missing {
                pairs.push(pair);
            }
            Ok(())
        })?;

        // The source does not report deletions, so they are the keys that only the cluster has.
        let mut deleted: BTreeSet<_> = self.keys.keys().cloned().collect();
        let keys_scan = if deleted.is_empty() {
            Scan::Complete
        } else {
            source.pairs(Selection::all_keys(revision), &mut |pair| {
                deleted.remove(&pair.key);
                Ok(())
            })?
        };
        if changes_scan == Scan::Compacted || keys_scan == Scan::Compacted {
            return Ok(Scan::Compacted);
        }

        let [_, settings] = self.client.settings()?.reply;
        check::sizes(&pairs, &Limits::of(&settings))?;
        self.grant_leases(&pairs, source)?;

        // The order of changes within a revision is unknown, so they are ordered by key.
        pairs.sort_by(|one, other| (one.modified, &one.key).cmp(&(other.modified, &other.key)));
        let puts = pairs.iter().map(Change::put);
        // The revision of a deletion is unknown too. At `revision`, the key has no other change.
        let deletions = deleted.iter().map(|key| Change::deletion(key, revision));
        self.import(revision, puts.chain(deletions))?;

        for key in &deleted {
            self.keys.remove(key);
        }
        self.keys.extend(pairs.into_iter().map(|pair| (pair.key, pair.lease)));
        Ok(Scan::Complete)
    }

    /// Sends changes, which are sorted by revision, in batches. The cluster ends up at `revision`.
    fn import<'b>(
        &mut self,
        revision: u64,
        changes: impl Iterator<Item = Change<'b>>,
    ) -> Result<(), Failure> {
        let mut progress = ProgressBar::on_terminal();
        let total = changes.size_hint().1.unwrap_or_default() as u64;
        let mut done_bytes = 0;

        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        for (done, Change { revision: modified, key, pair }) in (0..).zip(changes) {
            let bytes = key.len() + pair.map_or(0, |pair| pair.value.len());
            let is_full = batch.len() == MAX_BATCH_CHANGES || batch_bytes + bytes > MAX_BATCH_BYTES;
            if is_full && !batch.is_empty() {
                self.send(&mut batch, None)?;
                batch_bytes = 0;
                progress.show(done_bytes, done, total);
            }

            if modified > self.revision {
                self.revision = modified;
                self.sub_revision = 0;
            }
            let put = pair.map(Pair::imported);
            batch.push(ImportedChange::new(Revision::new(modified), self.sub_revision, key, put));

            self.sub_revision += 1;
            batch_bytes += bytes;
            done_bytes += bytes as u64;
        }

        self.send(&mut batch, Some(revision))?;
        // The cluster now has every change of its latest revision.
        self.last_keys = None;
        Ok(())
    }

    /// Imports a batch. The cluster is at `revision` afterwards, or at that of the last change.
    fn send(
        &mut self,
        batch: &mut Vec<ImportedChange<'_>>,
        revision: Option<u64>,
    ) -> Result<(), Failure> {
        let revision = revision.unwrap_or(self.revision);
        let import = Import::new(&**batch, Revision::new(revision));
        self.client.import(&import).map_err(Failure::Write)?;

        self.revision = revision;
        batch.clear();
        Ok(())
    }

    /// Fails unless both stores have the same content.
    fn compare(&mut self, source: &mut dyn Source) -> Result<(), Failure> {
        let Some(differences) = compare::differences(self.client, source, self.revision)? else {
            // The source has compacted the revision of the last round, so a newer one is needed.
            self.round(source)?;
            return self.compare(source);
        };

        if differences.count == 0 {
            return Ok(());
        }
        Err(Failure::Source(format!(
            "{} keys differ, so the import is incomplete; run the command again, or start over \
             with an empty cluster:{}",
            differences.count,
            check::list(&differences.examples)
        )))
    }

    /// Finishes the import: from now on, the cluster accepts the writes of all clients.
    fn finish(&mut self, source: &mut dyn Source) -> Result<(), Failure> {
        // Leases without keys are created without a new revision, so no round has noticed them.
        self.grant_leases(&[], source)?;
        let living: BTreeSet<u64> = source.leases()?.iter().map(|lease| lease.id).collect();

        let import = Import::new([], Revision::new(self.revision)).last();
        self.client.import(&import).map_err(Failure::Write)?;

        for id in self.leases.difference(&living) {
            // The lease is gone from the source. If revoking it fails, it expires by itself.
            let _ = self.client.change_leases(&LeaseCommand::Revoke { id: LeaseId::new(*id) });
        }
        Ok(())
    }
}

/// Returns a channel that receives a message when the operator presses Enter. It disconnects
/// without one if standard input closes first.
fn listen_for_enter() -> io::Result<mpsc::Receiver<()>> {
    let (sender, receiver) = mpsc::channel();

    thread::Builder::new().name("switch".into()).spawn(move || {
        let mut line = Vec::new();
        let _ = io::stdin().lock().read_until(b'\n', &mut line);
        // Finishing cannot be undone, so a closed input, as under nohup, does not count.
        if line.ends_with(b"\n") {
            let _ = sender.send(());
        }
    })?;
    Ok(receiver)
}
