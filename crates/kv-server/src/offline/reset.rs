//! `reset-root-password`: asks the running node in a data directory to set a new password for root.

use std::io::Write;
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_node::auth::hash;
use raft_storage::META_FILE;

use super::OfflineError;
use crate::secure::reset::Request;
use crate::system::random_key;

/// How long the node may take. It looks for a request every two seconds.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Sets a random password, and prints it.
///
/// # Errors
///
/// If `dir` is no data directory or cannot be written, or its node does not take the request.
pub fn run(dir: &Path, out: &mut impl Write) -> Result<(), OfflineError> {
    let meta = dir.join(META_FILE);
    meta.metadata().map_err(|error| OfflineError::io("find a data directory at", dir, error))?;
    let password = random_key().map_err(|error| OfflineError::Refused(error.to_string()))?;
    let hash = hash(&password).map_err(|error| OfflineError::Refused(error.to_string()))?;
    let request = Request::of(dir);
    request.write(&hash).map_err(|error| OfflineError::io("write", request.path(), error))?;
    let started = Instant::now();
    while request.path().exists() {
        if started.elapsed() > TIMEOUT && request.remove().is_ok() {
            return Err(OfflineError::Refused(format!(
                "the node in {} did not change the password: check that it is running, that its \
                 cluster has a leader, and that the user root exists",
                dir.display()
            )));
        }
        sleep(Duration::from_millis(100));
    }
    Ok(writeln!(out, "{}", password.expose())?)
}
