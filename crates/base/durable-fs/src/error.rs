//! I/O errors that name their path.

use std::io;
use std::path::{Path, PathBuf};

/// Returns an error of the same kind as `cause` that reads "cannot `operation` `path`: `cause`".
pub fn path_error(operation: &str, path: impl AsRef<Path>, cause: io::Error) -> io::Error {
    let path = path.as_ref().to_owned();
    io::Error::new(cause.kind(), PathError { operation: operation.to_owned(), path, cause })
}

/// Like [`io::Error::raw_os_error`], but also finds the code inside a [`path_error`].
pub fn os_error(error: &io::Error) -> Option<i32> {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<PathError>()) {
        Some(inner) => os_error(&inner.cause),
        None => error.raw_os_error(),
    }
}

/// The message includes `cause`, which is therefore not also the error's `source`.
#[derive(Debug, thiserror::Error)]
#[error("cannot {operation} {path}: {cause}")]
struct PathError {
    operation: String,
    path: PathBuf,
    cause: io::Error,
}
