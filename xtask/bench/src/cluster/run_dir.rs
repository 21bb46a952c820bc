//! The temporary directory of a run, which survives a failure because it has the nodes' logs.

use std::path::Path;

use tempfile::TempDir;
use xtask::failure::{Context, Failure};

pub(super) fn create(parent: &Path) -> Result<TempDir, Failure> {
    tempfile::Builder::new()
        .prefix("kv-bench-")
        .tempdir_in(parent)
        .context(|| format!("cannot make a folder in {}", parent.display()))
}

/// Deletes the directory after a success. After a failure, `describe` adds its path to the error.
pub(super) fn keep_on_failure<T>(
    outcome: Result<T, Failure>,
    directory: TempDir,
    describe: impl FnOnce(&Path) -> String,
) -> Result<T, Failure> {
    outcome.context(|| describe(&directory.keep()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_folder_of_a_run_stays_if_the_run_failed() {
        let home = tempfile::tempdir().expect("a folder");
        let inside = || TempDir::new_in(home.path()).expect("a folder");
        let left = || std::fs::read_dir(home.path()).expect("a folder").count();
        let doing = |kept: &Path| format!("kept: {}", kept.display());

        keep_on_failure(Ok(()), inside(), doing).expect("it was fine");
        assert_eq!(left(), 0);

        let failed = keep_on_failure::<()>(Err(Failure::new("no leader")), inside(), doing);
        let failed = failed.expect_err("it failed").to_string();
        assert!(failed.contains(&home.path().display().to_string()), "{failed}");
        assert!(failed.ends_with("no leader"), "{failed}");
        assert_eq!(left(), 1);
    }
}
