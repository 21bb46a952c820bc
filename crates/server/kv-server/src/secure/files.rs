//! [`CertificateFiles`]: writes the certificates of a node, and the credentials of root.
//!
//! All of them follow from the keyring, and are recreated at each start. So none is ever read back,
//! and none needs to survive a crash.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kv_data_dir::names::{CREDENTIALS, TLS};
use kv_node::apply::CertificateTerms;
use kv_proto::auth::ROOT;
use kv_proto::keyring::Authority;

use super::issue;
use super::saved::{SavedKeyring, write_derived};
use crate::config::automatic_files as names;

const IDENTITY_FILE: &str = "client.pem";

/// What the files depend on besides the keyring.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct CertificateFacts {
    /// The names under which clients reach this node.
    pub(super) hosts: BTreeSet<String>,
    pub(super) root: Option<issue::Holder>,
    pub(super) endpoints: Vec<String>,
}

#[derive(Debug)]
pub(super) struct CertificateFiles {
    data_dir: PathBuf,
    /// What the files were last made from, and when.
    written: Option<(SavedKeyring, CertificateFacts, u64)>,
}

impl CertificateFiles {
    pub(super) fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.into(), written: None }
    }

    /// Writes the files unless they are up to date. Returns true if it did.
    pub(super) fn update(
        &mut self,
        saved: &SavedKeyring,
        facts: &CertificateFacts,
        now: u64,
    ) -> Result<bool, String> {
        if let Some((before, known, at)) = &self.written
            && gist(before) == gist(saved)
            && known == facts
            && !issue::is_due(*at, now)
        {
            return Ok(false);
        }

        for (path, text) in contents(saved, facts, now).map_err(|why| why.to_string())? {
            write_derived(&self.data_dir.join(path), text.as_bytes())?;
        }
        self.written = Some((saved.clone(), facts.clone(), now));
        Ok(true)
    }
}

/// Returns true if a node has been in a secure cluster with this data directory.
pub(crate) fn has_credentials(data_dir: &Path) -> bool {
    data_dir.join(CREDENTIALS).join(IDENTITY_FILE).exists()
}

/// Returns the parts of a keyring on which the files depend: not its tokens or confirmations.
fn gist(saved: &SavedKeyring) -> impl PartialEq + '_ {
    let keyring = &saved.keyring;
    (&keyring.authorities, &keyring.provisional, saved.signer(), keyring.signer_of_users())
}

/// Returns the files in the order for writing them: trust comes before what needs it.
fn contents(
    saved: &SavedKeyring,
    facts: &CertificateFacts,
    now: u64,
) -> Result<Vec<(PathBuf, String)>, wire_tls::Error> {
    let Some(signer) = saved.signer() else { return Ok(Vec::new()) };
    let all: Vec<&Authority> = saved.keyring.authorities.iter().chain(&saved.own).collect();
    let of_nodes = all.iter().map(|it| &it.nodes.0).chain(saved.keyring.provisional.values());
    let lists = all.iter().map(|it| issue::revocation_list(it));
    let hosts: Vec<_> = facts.hosts.iter().cloned().collect();

    let tls = Path::new(TLS);
    let credentials = Path::new(CREDENTIALS);
    let mut files = vec![
        (tls.join(names::NODE_CA), of_nodes.map(String::as_str).collect()),
        (tls.join(names::CLIENT_CA), all.iter().map(|it| &*it.clients.0).collect()),
        (tls.join(names::CLIENT_CRL), lists.collect::<Result<_, _>>()?),
        (tls.join(names::NODE), issue::for_raft_port(signer, now)?),
    ];

    // Early in a start, the node does not know its addresses yet.
    if !hosts.is_empty() {
        files.push((tls.join(names::SERVER), issue::for_client_port(signer, &hosts, now)?));
    }

    if let Some(holder) = facts.root
        && let Some((root, _)) =
            issue::for_user(&saved.keyring, ROOT, holder, CertificateTerms::default(), now)?
    {
        let endpoints: Vec<_> = facts.endpoints.iter().map(|it| format!("https://{it}")).collect();
        files.extend([
            (credentials.join("endpoints"), endpoints.join(",") + "\n"),
            (credentials.join("ca.crt"), root.authorities),
            (credentials.join(IDENTITY_FILE), root.identity.expose().to_owned()),
        ]);
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificates_are_renewed_when_old_after_a_move_and_when_the_clock_is_set_back() {
        const DAY: u64 = 86_400;
        // 2030-01-01.
        const START: u64 = 1_893_456_000;
        let dir = tempfile::tempdir().unwrap();
        let saved =
            SavedKeyring { own: Some(issue::authority(START).unwrap()), ..SavedKeyring::default() };
        let mut files = CertificateFiles::new(dir.path());
        let mut update = |host: &str, now| {
            let facts =
                CertificateFacts { hosts: [host.into()].into(), ..CertificateFacts::default() };
            let is_new = files.update(&saved, &facts, now).unwrap();
            let server = dir.path().join(TLS).join(names::SERVER);
            let found = wire_tls::inspect(&server, None, None, None).unwrap();
            assert_eq!(found.hosts, [host]);
            is_new.then(|| found.not_after[..10].to_owned())
        };
        assert_eq!(update("a.test", START).as_deref(), Some("2030-04-01"));
        assert_eq!(update("a.test", START + 59 * DAY), None);
        assert_eq!(update("a.test", START + 60 * DAY).as_deref(), Some("2030-05-31"));
        assert_eq!(update("b.test", START + 61 * DAY).as_deref(), Some("2030-06-01"));
        assert_eq!(update("b.test", START).as_deref(), Some("2030-04-01"));
    }
}
