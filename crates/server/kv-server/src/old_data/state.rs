//! The state of version 0.1.1 or earlier, which is one database file.

use std::path::Path;
use std::time::{Duration, Instant};

use kv_store::{StoreError, old_data};
use log::info;

/// The time between two log lines about the progress of a conversion.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// Converts the state in this data directory, and logs the progress.
pub(crate) fn convert(dir: &Path) -> Result<(), StoreError> {
    let begun = Instant::now();
    info!("converting {} to this release's format", dir.join(old_data::FILE).display());

    let mut logged_at = begun;
    old_data::convert(dir, |percent| {
        if logged_at.elapsed() >= PROGRESS_INTERVAL {
            logged_at = Instant::now();
            info!("converting the state: {percent} % done");
        }
    })?;

    info!("converted the state in {:.1} s", begun.elapsed().as_secs_f64());
    Ok(())
}
