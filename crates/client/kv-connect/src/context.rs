//! Named contexts: the addresses of a cluster, with the options that connect to it.
//!
//! A context counts only as a whole, and only if nothing else names a cluster. So the credentials
//! of one cluster never go to the addresses of another.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::{state_directory, state_file};

/// How to reach a cluster. The saved ones have paths of files, but never a password.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Context {
    pub endpoints: String,
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub insecure_skip_tls_verify: bool,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
}

/// The file of all contexts.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct SavedContexts {
    /// The name of the context in use.
    pub current: Option<String>,
    pub contexts: BTreeMap<String, Context>,
}

impl SavedContexts {
    /// Reads the file. A damaged one is an error: ignoring it would send commands to another
    /// cluster.
    pub fn read() -> Result<Self, String> {
        let Some(path) = file() else { return Ok(Self::default()) };
        let read = match text_file::read(&path) {
            // Scripts that use no context must work with any home directory.
            Err(why) if why.kind() == ErrorKind::NotFound || !path.exists() => {
                return Ok(Self::default());
            }
            read => read.and_then(|text| Ok(serde_json::from_str(&text)?)),
        };

        read.map_err(|why| format!("cannot read {}: {why}; fix or remove it", path.display()))
    }

    pub fn write(&self) -> Result<(), String> {
        let path = file().ok_or("cannot save a context: set HOME or XDG_STATE_HOME")?;
        state_file::write(&path, self).map_err(|why| why.to_string())
    }

    pub fn get(&self, name: &str) -> Result<&Context, String> {
        self.contexts
            .get(name)
            .ok_or_else(|| format!("there is no context {name:?}: see 'kv-cli context list'"))
    }
}

fn file() -> Option<PathBuf> {
    Some(state_directory()?.join("contexts.json"))
}

/// Returns the context with this name, or else the one in use.
pub(crate) fn find(name: Option<&str>) -> Result<Option<(String, Context)>, String> {
    let saved = SavedContexts::read()?;
    let Some(name) = name.or(saved.current.as_deref()) else { return Ok(None) };

    let context = saved.get(name)?.clone();
    Ok(Some((name.to_owned(), context)))
}
