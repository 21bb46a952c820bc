//! Backups, archives, restores and recovery.

mod archives;
mod backups;
mod destinations;
pub(crate) mod recover;
pub(crate) mod restore;
mod restored_alone;
