//! `import --from-etcd` and `import --from-snapshot`: takes over the content of an etcd with its
//! revisions, versions, leases and users.
//!
//! 1. A *round* imports everything that has changed since the last revision that the store has.
//! 2. Rounds repeat until the operator has switched the clients over. The store refuses their
//!    writes until then.
//! 3. After a last round, both contents are compared, and the import ends.
//!
//! No key or lease is written before the first round has read and checked every key.
//!
//! A round compares contents and needs no watch. So an import that was interrupted continues where
//! it stopped, and a compaction of etcd does no harm. For each round, the changed pairs are held in
//! memory.

mod check;
mod etcd;
mod grpc;
mod source;
mod users;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, IsTerminal, Write};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use kv_client::Client;
use kv_client::kv_proto::{
    Import, ImportedChange, LeaseCommand, LeaseId, Limits, Range, Revision, Setting, lease,
};
use serde::Serialize;

use self::etcd::Etcd;
use self::source::{Pair, Selection, Snapshot, Source};
use self::users::Users;
use crate::args::import::TakeoverArgs;
use crate::failure::Failure;
use crate::input::Input;
use crate::output::progress::Progress;
use crate::output::{self, Format, written};

const MOST_CHANGES: usize = 1000;

/// The most bytes of keys and values in one import, unless a single pair is larger.
const MOST_BYTES: usize = 512 << 10;

/// The shortest pause between two rounds. Each round reads all keys of the other store, so a pause
/// is also ten times as long as the last round took.
const PAUSE: Duration = Duration::from_secs(1);

/// Number of attempts for one round. An attempt fails if etcd compacts the revision that it reads.
const ATTEMPTS: usize = 5;

#[derive(Serialize)]
struct TakenOver {
    revision: u64,
    keys: usize,
}

pub(crate) fn run(
    args: &TakeoverArgs,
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
    let mut source: Box<dyn Source> = match (&args.from_etcd, &args.from_snapshot) {
        (Some(address), _) => Box::new(Etcd::new(address, &args.etcd)?),
        (None, Some(path)) => Box::new(Snapshot::read(path)?),
        (None, None) => {
            return Err(Failure::Usage("specify FILE, --from-etcd or --from-snapshot".into()));
        }
    };
    // A user that cannot be imported is named before anything is written.
    Users::plan(&source.auth()?)?.check(client)?;
    let mut takeover = Takeover::begin(client)?;
    let users = match takeover.run(&mut *source, args) {
        Ok(users) => users,
        Err(failure) if takeover.has_started => return Err(Failure::Unfinished(Box::new(failure))),
        Err(failure) => return Err(failure),
    };
    users.enable(takeover.client)?;
    let revision = takeover.revision;
    if let Some(latest) = check::missed_writes(&takeover.keys, revision, &mut *source)? {
        return Err(Failure::Source(format!(
            "the import finished at revision {revision} and the cluster is serving clients, but \
             etcd is still receiving writes and is at revision {latest}: those changes were not \
             imported"
        )));
    }
    let keys = takeover.keys.len();
    written(match format {
        Format::Json => output::json(out, &TakenOver { revision, keys }),
        Format::Text | Format::Table => writeln!(
            out,
            "{keys} keys imported at revision {revision}; both stores have the same content"
        ),
    })
}

#[derive(Serialize)]
struct Aborted {
    deleted: usize,
}

/// Runs `import --abort`: deletes what an unfinished import has copied, and ends it.
fn abort(client: &mut Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let mut takeover = Takeover::begin(client)?;
    // This is only for the message. The store itself rejects the deletions outside an import.
    let health = takeover.client.health(takeover.client.endpoints().current())?.reply;
    if health.is_some_and(|health| !health.is_importing) {
        return Err(Failure::Usage("no import is in progress, so nothing was changed".into()));
    }
    let keys = std::mem::take(&mut takeover.keys);
    // A key cannot change twice in one revision.
    let revision = takeover.revision + u64::from(!keys.is_empty());
    takeover.import(revision, keys.keys().map(|key| (revision, key.as_slice(), None)))?;
    takeover
        .client
        .import(&Import::new([], Revision::new(revision)).last())
        .map_err(Failure::Write)?;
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

struct Takeover<'a> {
    client: &'a mut Client,
    revision: u64,
    /// The keys of the store, each with its lease or 0.
    keys: BTreeMap<Vec<u8>, u64>,
    /// The keys that changed at that revision, because an import can end in the middle of one.
    last_keys: BTreeSet<Vec<u8>>,
    /// The leases of the store that come from the other one.
    leases: BTreeSet<u64>,
    /// The place of the next change within the revision.
    sub: u32,
    /// Whether this process has put the store into the importing state.
    has_started: bool,
}

impl<'a> Takeover<'a> {
    /// Learns what the store has already, which is nothing unless an import was interrupted.
    fn begin(client: &'a mut Client) -> Result<Self, Failure> {
        let (mut keys, mut last_keys, mut revision) = (BTreeMap::new(), BTreeSet::new(), 0);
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
        // Behind all changes of an earlier process.
        let sub = if last_keys.is_empty() { 0 } else { 1 << 20 };
        let leases = keys.values().copied().filter(|lease| *lease != 0).collect();
        Ok(Self { client, revision, keys, last_keys, leases, sub, has_started: false })
    }

    /// Returns the users, which exist by then.
    fn run(&mut self, source: &mut dyn Source, args: &TakeoverArgs) -> Result<Users, Failure> {
        if args.from_etcd.is_some() {
            // Reading a running etcd takes a while, and one stray write in that time would make the
            // cluster unusable for the import. An etcd that cannot be read leaves it untouched.
            source.revision()?;
            self.start()?;
        }
        self.round(source)?;
        if args.from_etcd.is_some() && !args.now {
            self.follow(source)?;
        }
        self.compare(source)?;
        // A cluster that is in use must not get them, and only this step rejects an empty import.
        self.start()?;
        // They may have changed while the keys were mirrored.
        let users = Users::plan(&source.auth()?)?;
        users.create(self.client)?;
        self.end(source).map(|()| users)
    }

    /// Repeats rounds until the operator switches the clients over.
    fn follow(&mut self, source: &mut dyn Source) -> Result<(), Failure> {
        let is_shown = io::stderr().is_terminal();
        let (switch, switched) = mpsc::channel();
        thread::Builder::new()
            .name("switch".into())
            .spawn(move || {
                let mut line = Vec::new();
                let _ = io::stdin().lock().read_until(b'\n', &mut line);
                // Finishing cannot be undone, so a closed input, as under nohup, does not count.
                if line.ends_with(b"\n") {
                    let _ = switch.send(());
                }
            })
            .map_err(Failure::Input)?;
        eprintln!(
            "The cluster is now mirroring etcd. Stop the applications that write to etcd, press \
             Enter, and restart them with the new address."
        );
        let mut is_unattended = false;
        loop {
            let started = Instant::now();
            self.round(source)?;
            if is_shown {
                eprint!("\rat revision {} with {} keys ", self.revision, self.keys.len());
            }
            let pause = PAUSE.max(started.elapsed() * 10);
            match switched.recv_timeout(pause) {
                Err(RecvTimeoutError::Timeout) => {}
                Ok(()) => break,
                Err(RecvTimeoutError::Disconnected) => {
                    if !std::mem::replace(&mut is_unattended, true) {
                        output::warn(
                            "standard input is closed, so the import keeps mirroring etcd; to \
                             finish, stop this command and run it again with --now",
                        );
                    }
                    thread::sleep(pause);
                }
            }
        }
        if is_shown {
            eprintln!();
        }
        self.round(source)
    }

    /// Imports everything up to the current revision of the other store.
    fn round(&mut self, source: &mut dyn Source) -> Result<(), Failure> {
        for _ in 0..ATTEMPTS {
            let revision = source.revision()?;
            if revision < self.revision {
                return Err(Failure::Source(format!(
                    "this cluster is at revision {}, ahead of the source at {revision}, so it \
                     holds other data: import into a new cluster",
                    self.revision
                )));
            }
            if revision == self.revision && self.last_keys.is_empty() {
                return Ok(());
            }
            if self.take(revision, source)?.is_some() {
                return Ok(());
            }
        }
        Err(Failure::Source(
            "etcd compacts faster than its keys can be read: compact it less often, or import a \
             snapshot"
                .into(),
        ))
    }

    /// Makes the store reject other writes. A cluster that is in use rejects this instead.
    fn start(&mut self) -> Result<(), Failure> {
        if !self.has_started {
            self.send(&mut Vec::new(), None)?;
            self.has_started = true;
        }
        Ok(())
    }

    /// Creates the leases that `pairs` or the other store have.
    fn prepare(&mut self, pairs: &[Pair], source: &mut dyn Source) -> Result<(), Failure> {
        let mut ttls: BTreeMap<u64, u64> = BTreeMap::new();
        // A lease may have expired since the revision that was read. Its keys still need it, until
        // a later round deletes them or `end` revokes it.
        ttls.extend(pairs.iter().filter(|pair| pair.lease != 0).map(|pair| (pair.lease, 1)));
        ttls.extend(source.leases()?.iter().map(|lease| (lease.id, lease.ttl_seconds)));
        let [_, settings] = self.client.settings()?.reply;
        let (count, limit) = (ttls.len(), settings.limit(Setting::MaxLeases));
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
                // An earlier process may have created it already.
                let grant = LeaseCommand::Grant { id: Some(LeaseId::new(id)), ttl_millis };
                self.client.change_leases(&grant).map_err(Failure::Write)?;
            }
        }
        Ok(())
    }

    /// Imports the changes up to `revision`. `None` if that can no longer be read.
    fn take(&mut self, revision: u64, source: &mut dyn Source) -> Result<Option<()>, Failure> {
        let mut pairs = Vec::new();
        let newer = Selection { at: revision, since: self.revision, keys_only: false };
        let is_read = source.pairs(newer, &mut |pair| {
            // Without such keys, nothing of the last revision is missing.
            let is_missing = !self.last_keys.is_empty() && !self.last_keys.contains(&pair.key);
            if pair.modified > self.revision || is_missing {
                pairs.push(pair);
            }
            Ok(())
        })?;
        let mut deleted: BTreeSet<_> = self.keys.keys().cloned().collect();
        let is_listed = if deleted.is_empty() {
            Some(())
        } else {
            let all = Selection { at: revision, since: 0, keys_only: true };
            source.pairs(all, &mut |pair| {
                deleted.remove(&pair.key);
                Ok(())
            })?
        };
        let (Some(()), Some(())) = (is_read, is_listed) else { return Ok(None) };
        let [_, settings] = self.client.settings()?.reply;
        check::sizes(&pairs, &Limits::of(&settings))?;
        self.prepare(&pairs, source)?;
        // The order of changes within a revision is not known; that of their keys is as good.
        pairs.sort_by(|one, other| (one.modified, &one.key).cmp(&(other.modified, &other.key)));
        // Nor is it known when a key was deleted. It was not changed at this revision otherwise.
        let deletions = deleted.iter().map(|key| (revision, key.as_slice(), None));
        let changes = pairs.iter().map(|pair| (pair.modified, pair.key.as_slice(), Some(pair)));
        self.import(revision, changes.chain(deletions))?;
        for key in &deleted {
            self.keys.remove(key);
        }
        self.keys.extend(pairs.into_iter().map(|pair| (pair.key, pair.lease)));
        Ok(Some(()))
    }

    fn import<'b>(
        &mut self,
        revision: u64,
        changes: impl Iterator<Item = (u64, &'b [u8], Option<&'b Pair>)>,
    ) -> Result<(), Failure> {
        let mut progress = Progress::new(io::stderr().is_terminal());
        let total = changes.size_hint().1.unwrap_or_default() as u64;
        let (mut batch, mut batch_bytes, mut done, mut done_bytes) = (Vec::new(), 0, 0, 0);
        for (modified, key, pair) in changes {
            let bytes = key.len() + pair.map_or(0, |pair| pair.value.len());
            if batch.len() == MOST_CHANGES || !batch.is_empty() && batch_bytes + bytes > MOST_BYTES
            {
                self.send(&mut batch, None)?;
                batch_bytes = 0;
                progress.show(done_bytes, done, total);
            }
            if modified > self.revision {
                (self.revision, self.sub) = (modified, 0);
            }
            let put = pair.map(Pair::imported);
            batch.push(ImportedChange::new(Revision::new(modified), self.sub, key, put));
            self.sub += 1;
            batch_bytes += bytes;
            done += 1;
            done_bytes += bytes as u64;
        }
        self.send(&mut batch, Some(revision))?;
        // Everything of this revision is there.
        self.last_keys.clear();
        Ok(())
    }

    /// Imports a batch. The store is at `revision` afterwards, or at that of the last change.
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
        let selected = Selection { at: self.revision, since: 0, keys_only: false };
        let mut differences = Vec::new();
        let mut ours = Pairs::new(self.client);
        let is_read = source.pairs(selected, &mut |theirs| {
            while let Some(pair) = ours.next_up_to(&theirs.key)? {
                if pair.key != theirs.key {
                    differences.push((pair.key, "present only in the new store"));
                } else if pair == theirs {
                    return Ok(());
                } else {
                    differences.push((pair.key, "its value or its metadata differs"));
                    return Ok(());
                }
            }
            differences.push((theirs.key, "missing from the new store"));
            Ok(())
        })?;
        if is_read.is_none() {
            // Too much time has passed since the last round: another one shows what is missing.
            return self.round(source).and_then(|()| self.compare(source));
        }
        while let Some(pair) = ours.next()? {
            differences.push((pair.key, "present only in the new store"));
        }
        if differences.is_empty() {
            return Ok(());
        }
        Err(Failure::Source(format!(
            "{} keys differ, so the import is incomplete; run the command again, or start over \
             with an empty cluster:{}",
            differences.len(),
            check::list(&differences)
        )))
    }

    /// Ends the import: from now on, the store accepts the writes of all clients.
    fn end(&mut self, source: &mut dyn Source) -> Result<(), Failure> {
        // Leases without keys are created without a new revision, so no round has noticed them.
        self.prepare(&[], source)?;
        let living: BTreeSet<u64> = source.leases()?.iter().map(|lease| lease.id).collect();
        let import = Import::new([], Revision::new(self.revision)).last();
        self.client.import(&import).map_err(Failure::Write)?;
        for id in self.leases.difference(&living) {
            // It has ended in the other store. If this fails, it ends here by itself.
            let _ = self.client.change_leases(&LeaseCommand::Revoke { id: LeaseId::new(*id) });
        }
        Ok(())
    }
}

/// The pairs of the new store, in the order of their keys.
struct Pairs<'a> {
    pages: kv_client::Pages<'a>,
    page: std::vec::IntoIter<kv_client::kv_proto::KeyValue>,
    next: Option<Pair>,
}

impl<'a> Pairs<'a> {
    fn new(client: &'a mut Client) -> Self {
        Self { pages: client.list(b""), page: Vec::new().into_iter(), next: None }
    }

    fn next(&mut self) -> Result<Option<Pair>, Failure> {
        if let Some(pair) = self.next.take() {
            return Ok(Some(pair));
        }
        loop {
            if let Some(pair) = self.page.next() {
                return Ok(Some(Pair {
                    key: pair.key.to_vec(),
                    value: pair.value.to_vec(),
                    created: pair.create_revision.get(),
                    modified: pair.mod_revision.get(),
                    version: pair.version,
                    lease: pair.lease.map_or(0, LeaseId::get),
                }));
            }
            let Some(page) = self.pages.next() else { return Ok(None) };
            self.page = page?.reply.kvs.into_iter();
        }
    }

    /// Returns the next pair, unless its key is behind `key`.
    fn next_up_to(&mut self, key: &[u8]) -> Result<Option<Pair>, Failure> {
        let pair = self.next()?;
        if pair.as_ref().is_some_and(|pair| *pair.key > *key) {
            self.next = pair;
            return Ok(None);
        }
        Ok(pair)
    }
}
