//! [`NewPath`]: the check for every path that a user asks a binary to create.
//!
//! To the file system, `user@host:/srv` and `~/backups` are relative paths, so creating them
//! succeeds, in a place where nobody looks. What exists is always accepted, because it may hold
//! data. For the same reason, `~` is not expanded.
//!
//! What this does not do: reject every name with a colon, as `scp` would. Times, ports and user
//! names have colons too, so a name that can be either, such as `prod:daily`, is local.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use clap::builder::{PathBufValueParser, TypedValueParser};

const TILDE: &str = "'~' is expanded only by a shell: write the full path";

const QUOTES: &str = "the quotes would be part of the name: remove them";

const VARIABLE: &str = "environment variables are expanded only by a shell: write the full path";

const REMOTE: &str = "this looks like a remote location, but would be created on this machine: use \
    a local or mounted path, or put ./ in front if you mean this name";

/// What a binary creates at a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NewPath {
    /// A file or socket, in a directory that must exist.
    File,
    /// A directory, with its missing parents.
    Directory,
}

impl NewPath {
    /// Rejects a new path that looks remote, or that a shell should have processed. The error names
    /// the remedy, but not the path, which may be a URL with a password.
    pub fn check(self, path: &Path) -> Result<(), &'static str> {
        let Some(mistake) = self.mistake(&path.to_string_lossy()) else { return Ok(()) };

        let has_directory = self == Self::File && path.parent().is_some_and(Path::is_dir);
        let is_missing = path.symlink_metadata().is_err_and(|it| it.kind() == ErrorKind::NotFound);
        if is_missing && !has_directory { Err(mistake) } else { Ok(()) }
    }

    /// Returns a parser that applies [`check`](Self::check).
    pub fn parser(self) -> impl TypedValueParser<Value = PathBuf> {
        PathBufValueParser::new().try_map(move |path| self.check(&path).map(|()| path))
    }

    /// Returns what is wrong with a name, whether or not it exists.
    pub fn mistake(self, text: &str) -> Option<&'static str> {
        // A lone `~NAME` would expand to a directory, so a file of that name is meant literally.
        let is_file_name = self == Self::File && text != "~" && !text.contains('/');

        // Config files, unit files and `docker --env-file` pass `~`, quotes and variables on.
        if looks_remote(text, self) {
            Some(REMOTE)
        } else if is_file_name {
            None
        } else if text.starts_with('~') {
            Some(TILDE)
        } else if text.starts_with(['"', '\'']) || text.ends_with(['"', '\'']) {
            Some(QUOTES)
        } else if text.split('/').any(|part| part.starts_with('$')) || text.contains("${") {
            Some(VARIABLE)
        } else {
            None
        }
    }
}

/// Recognises URLs, and the `[USER@]HOST:PATH` of `scp`, `rsync`, `rclone` and NFS.
fn looks_remote(path: &str, kind: NewPath) -> bool {
    let first = path.split('/').next().unwrap_or_default();
    // The colons inside the brackets of an IPv6 address separate nothing.
    let Some((host, rest)) = first.split_once("]:").or_else(|| first.split_once(':')) else {
        return false;
    };
    if host.is_empty() || first.contains(char::is_whitespace) {
        return false;
    }

    // `SCHEME://`, `HOST:/PATH`, `HOST:PORT:/PATH` and `HOST:~`.
    if first.ends_with(':') || rest.starts_with('~') {
        return true;
    }

    // A dot suggests a domain or an IP address, but a script may name a file after its host.
    let is_host = host.contains('@') || (kind == NewPath::Directory && host.contains('.'));
    let is_time_or_port = rest.starts_with(|it: char| it.is_ascii_digit());
    !is_time_or_port && (is_host || path.trim_end_matches('/').contains('/'))
}
