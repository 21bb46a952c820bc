//! [`Recorder`]: keeps a recent [`RevisionTime`] in the data directory, for `recover` and for stale
//! backups.
//!
//! A node may have been cut off for any time, while the others went on. So neither the present time
//! nor the times of its files date its state. Only a linearizable read does: when it began, the
//! cluster had not passed the revision that it returns.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crossbeam_channel::{RecvTimeoutError, Sender, bounded};
use durable_fs::AtomicWrite;
use kv_data_dir::names::REVISION_TIME;
use kv_proto::Revision;
use kv_store::RevisionTime;
use log::debug;

use super::{Bump, unix_micros};

/// The time between two records. An old one stays valid, and only makes the bump larger.
const INTERVAL: Duration = Duration::from_mins(10);

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The timeout of a read. It is long enough for the slowest timing preset.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the last record in a data directory, if it has one.
pub(crate) fn last_recorded(dir: &Path) -> Option<RevisionTime> {
    // A new cluster that has not recorded anything yet is bounded by its own origin.
    match Bump::read_file(&dir.join(REVISION_TIME)).or_else(|| Bump::read(dir))? {
        Bump::Since(time) => Some(time),
        Bump::By(_) => None,
    }
}

/// A handle to the thread that records. The thread ends when this is dropped.
#[derive(Debug)]
#[must_use = "the thread ends when this is dropped"]
pub(crate) struct Recorder {
    _until_dropped: Sender<()>,
}

impl Recorder {
    /// Starts the thread. `read` returns the revision of a linearizable read, within its timeout.
    pub(crate) fn start(
        dir: PathBuf,
        read: impl Fn(Duration) -> Option<Revision> + Send + 'static,
    ) -> io::Result<Self> {
        let (until_dropped, stop) = bounded::<()>(0);
        let run = move || {
            let mut pause = RETRY_INTERVAL;
            while stop.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
                // The time is taken before the read, for the reason in the module's comment.
                let unix_micros = unix_micros(Duration::ZERO);
                let Some(revision) = read(READ_TIMEOUT) else {
                    pause = RETRY_INTERVAL;
                    continue;
                };

                pause = INTERVAL;
                if let Err(error) = record(&dir, RevisionTime { revision, unix_micros }) {
                    debug!("{error}");
                }
            }
        };

        std::thread::Builder::new().name("revision-time".into()).spawn(run)?;
        Ok(Self { _until_dropped: until_dropped })
    }
}

/// Replaces the file. It is not synced: after a power failure, an older record is as valid, and an
/// incomplete one is ignored.
fn record(dir: &Path, time: RevisionTime) -> io::Result<()> {
    let line = format!("{}\n", Bump::Since(time));
    AtomicWrite::new(dir.join(REVISION_TIME), 0o600).unsynced().write(line).map(drop)
}
