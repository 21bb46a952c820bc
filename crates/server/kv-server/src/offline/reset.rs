//! `reset-root-password` and `reset-authority`: ask the running node in a data directory to let an
//! operator back in.

use std::fs::{File, TryLockError};
use std::io::{ErrorKind, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use kv_data_dir::names::CREDENTIALS;
use kv_node::auth::hash;
use kv_proto::auth::Secret;
use raft_storage::META_FILE;
use signal_hook::consts::{SIGHUP, SIGINT, SIGQUIT, SIGTERM};

use super::OfflineError;
use crate::secure::newest_authority;
use crate::secure::reset::Request;
use crate::system::random_key;

/// How long the node may take. It looks for a request every few seconds.
const PASSWORD_TIMEOUT: Duration = Duration::from_secs(15);
const AUTHORITY_TIMEOUT: Duration = Duration::from_mins(1);

/// Sets a random password, and prints it.
///
/// # Errors
///
/// If `dir` is no data directory or cannot be written, or its node does not take the request.
pub fn root_password(dir: &Path, out: &mut impl Write) -> Result<(), OfflineError> {
    let _lock = lock_resets(dir)?;

    let password = random_key().map_err(|error| OfflineError::Rejected(error.to_string()))?;
    let hash = hash(&password).map_err(|error| OfflineError::Rejected(error.to_string()))?;
    if !submit_and_wait(&Request::for_root_password(dir), &hash, PASSWORD_TIMEOUT)? {
        return Err(OfflineError::Rejected(format!(
            "the node in {} did not confirm a new password, and the old one may stop working: \
             check that the node is running, that its cluster has a leader, and that the user \
             root exists, and run this command again",
            dir.display()
        )));
    }

    Ok(writeln!(out, "{}", password.expose())?)
}

/// Replaces the authorities of a secure cluster, in one rotation that waits for no client.
///
/// # Errors
///
/// If `dir` is not that of a secure node or cannot be written, or the rotation does not finish.
pub fn authority(dir: &Path, out: &mut impl Write) -> Result<(), OfflineError> {
    let _lock = lock_resets(dir)?;

    let old = newest_authority(dir).map_err(OfflineError::Rejected)?;
    if !submit_and_wait(&Request::for_authority(dir), &old.into(), AUTHORITY_TIMEOUT)? {
        return Err(OfflineError::Rejected(format!(
            "the node in {} did not finish replacing the authorities: check that every member is \
             running, and run this command again",
            dir.display()
        )));
    }

    Ok(writeln!(
        out,
        "replaced the authorities; connect with: kv-cli --credentials {}\n\
         Every other client needs new credentials from 'kv-cli cert client'.",
        flags::shell_path(dir.join(CREDENTIALS))
    )?)
}

/// Excludes other resets until the result is dropped. A request counts as done when its file is
/// gone, so no other command may replace or withdraw it.
fn lock_resets(dir: &Path) -> Result<File, OfflineError> {
    let path = dir.join(META_FILE);
    let file = File::options().write(true).open(&path);
    let file = file.map_err(|error| match error.kind() {
        ErrorKind::NotFound => OfflineError::io("find a data directory at", dir, error),
        _ => OfflineError::io("open", &path, error),
    })?;

    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(OfflineError::Rejected(format!(
            "another reset is waiting for the node in {}: let it finish, or interrupt it",
            dir.display()
        ))),
        Err(TryLockError::Error(error)) => Err(OfflineError::io("lock", &path, error)),
    }
}

/// Makes a request, and returns true when the node has executed it. After the timeout or a signal,
/// withdraws the request and returns false.
fn submit_and_wait(
    request: &Request,
    content: &Secret,
    timeout: Duration,
) -> Result<bool, OfflineError> {
    // A request has a password or keys, so an interruption must not leave it behind.
    let is_interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGQUIT, SIGTERM, SIGHUP] {
        signal_hook::flag::register(signal, Arc::clone(&is_interrupted))?;
    }

    let _lock =
        request.write(content).map_err(|error| OfflineError::Rejected(error.to_string()))?;
    let started = Instant::now();
    while request.path().exists() {
        let is_over = started.elapsed() > timeout || is_interrupted.load(Ordering::Relaxed);
        if is_over && request.remove().is_ok() {
            return Ok(false);
        }
        sleep(Duration::from_millis(100));
    }
    Ok(true)
}
