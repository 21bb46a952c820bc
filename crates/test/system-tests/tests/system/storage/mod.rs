//! Snapshots, and disks that are damaged, full or failing.

mod compaction;
pub(crate) mod damage;
mod divergence;
mod failing_disk;
mod full_disk;
mod history;
mod interrupted;
mod lagging_state;
mod large_reads;
mod log_cleaners;
mod long_log;
mod memory;
mod names;
mod ownership;
mod removed_files;
mod repairs;
mod reserved_blocks;
pub(crate) mod snapshots;
mod values;
