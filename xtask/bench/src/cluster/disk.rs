//! Measures the disk itself.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Instant;

use xtask::failure::{Context, Failure};

const ROUNDS: usize = 400;
const BLOCK_BYTES: usize = 4096;

/// Returns the median duration of writing 4 KiB with `fdatasync`, in microseconds. The file was
/// written before, so this is the cheapest possible durable write.
pub(super) fn sync_micros(directory: &Path) -> Result<u64, Failure> {
    let path = directory.join("sync");
    let failed = || format!("cannot measure the disk with {}", path.display());

    let file = OpenOptions::new().create_new(true).write(true).open(&path).context(failed)?;
    file.write_all_at(&vec![0; ROUNDS * BLOCK_BYTES], 0).context(failed)?;
    file.sync_all().context(failed)?;

    let block = [0x5a; BLOCK_BYTES];
    let mut micros = Vec::with_capacity(ROUNDS);
    for round in 0..ROUNDS {
        let began = Instant::now();
        file.write_all_at(&block, (round * BLOCK_BYTES) as u64).context(failed)?;
        file.sync_data().context(failed)?;
        micros.push(u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX));
    }

    drop(file);
    std::fs::remove_file(&path).context(failed)?;

    micros.sort_unstable();
    Ok(micros[ROUNDS / 2])
}
