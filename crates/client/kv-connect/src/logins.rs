//! The tokens that `login` has saved, in a file that only its owner can read.
//!
//! A token is used only with the addresses and the timeline of its own cluster: any server that
//! receives it could act as the user. So it also never travels with less protection than it came
//! with.

use std::fs;
use std::path::{self, Path, PathBuf};

use kv_client::Client;
use kv_client::kv_proto::auth::Secret;
use serde::{Deserialize, Serialize};

use crate::tls::TlsArgs;
use crate::{state_directory, state_file};

#[derive(Serialize, Deserialize)]
struct Login {
    endpoints: Vec<String>,
    token: Secret,
    /// Absent from the logins of version 0.3.0 and earlier.
    timeline: Option<u64>,
    protection: Protection,
    /// The client certificate that the login was made with.
    certificate: Option<PathBuf>,
}

/// The protection of a connection, the weakest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Protection {
    Plaintext,
    UnverifiedTls,
    Tls,
}

impl Protection {
    fn of(tls: Option<&TlsArgs>) -> Self {
        match tls {
            None => Self::Plaintext,
            Some(tls) if tls.insecure_skip_tls_verify => Self::UnverifiedTls,
            Some(_) => Self::Tls,
        }
    }
}

/// Returns the token and the timeline of a cluster that has all of these addresses.
/// `tls` is `None` for plaintext.
pub fn find(endpoints: &[String], tls: Option<&TlsArgs>) -> Option<(Secret, Option<u64>)> {
    let mut logins = read(&path()?).into_iter();
    let login =
        logins.find(|login| endpoints.iter().all(|address| login.endpoints.contains(address)))?;

    // A certificate other than the login's may name another user, whom the token must not replace.
    if let Some(tls) = tls
        && tls.cert.is_some()
        && !login.certificate.as_deref().is_some_and(|file| tls.presents(file))
    {
        return None;
    }

    if Protection::of(tls) < login.protection {
        log::warn!(
            "the saved login is not used, because it was made with stricter TLS options: use \
             those, or log in again"
        );
        return None;
    }
    Some((login.token, login.timeline))
}

/// Forgets the tokens for any address of this client, and saves a new one.
pub fn replace(
    client: &Client,
    token: Option<&Secret>,
    tls: Option<&TlsArgs>,
) -> Result<(), String> {
    let path = path().ok_or("cannot save a login: set HOME or XDG_STATE_HOME")?;
    let mut logins = read(&path);

    let endpoints = client.endpoints().all();
    logins.retain(|login| !endpoints.iter().any(|address| login.endpoints.contains(address)));
    if let Some(token) = token {
        logins.push(Login {
            endpoints: endpoints.to_vec(),
            token: token.clone(),
            timeline: client.timeline(),
            protection: Protection::of(tls),
            certificate: tls.and_then(|tls| path::absolute(tls.cert.as_ref()?).ok()),
        });
    }

    state_file::write(&path, &logins).map_err(|why| why.to_string())
}

/// Replaces a token, unless another process has logged in or out meanwhile.
pub fn renew(old: &Secret, new: &Secret) {
    let Some(path) = path() else { return };
    let mut logins = read(&path);
    let Some(login) = logins.iter_mut().find(|login| login.token == *old) else { return };

    login.token = new.clone();
    // The old token stays valid for a while, so the next command can try again.
    let _ = state_file::write(&path, &logins);
}

fn path() -> Option<PathBuf> {
    Some(state_directory()?.join("logins.json"))
}

/// Reads the saved logins. A missing or damaged file only means that the user has to log in.
fn read(path: &Path) -> Vec<Login> {
    fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}
