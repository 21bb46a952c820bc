//! A disk that a test can fill.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::{Need, require, run};

/// A small tmpfs. Dropping it unmounts the file system.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    pub fn mount(path: &Path, megabytes: usize) -> Self {
        require(Need::Mounts);
        fs::create_dir_all(path).unwrap();

        let options = format!("size={megabytes}m,mode=0700");
        let (code, _, error) =
            run(Command::new("mount").args(["-t", "tmpfs", "-o", &options, "none"]).arg(path));
        assert_eq!(code, Some(0), "{error}");
        Self(path.to_owned())
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Takes all free space, down to the last byte.
    pub fn fill(&self) {
        let mut ballast = File::options().create(true).append(true).open(self.ballast()).unwrap();

        for chunk_size in [64 << 10, 4 << 10, 1] {
            let chunk = vec![1; chunk_size];
            let error = loop {
                if let Err(error) = ballast.write_all(&chunk) {
                    break error;
                }
            };
            assert_eq!(error.kind(), ErrorKind::StorageFull);
        }
    }

    /// Releases all space that [`fill`](Self::fill) has taken.
    pub fn free(&self) {
        fs::remove_file(self.ballast()).unwrap();
    }

    /// Releases a part of the space that [`fill`](Self::fill) has taken.
    pub fn free_some(&self, bytes: u64) {
        let ballast = File::options().write(true).open(self.ballast()).unwrap();
        let size = ballast.metadata().unwrap().len();
        ballast.set_len(size - bytes).unwrap();
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Lazily, because a node may still have files open.
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
