//! [`Dates`]: when the certificates, CAs and revocation lists in a server's files expire.
//!
//! A bundle often keeps a CA long after its last certificate was replaced, so only the CAs in use
//! count. A CA is in use if:
//!
//! 1. one of the server's own certificates descends from it;
//! 2. a [recent client](crate::usage) was verified with it; or
//! 3. it is the last trusted CA to expire, after which nobody can connect.
//!
//! A revocation list counts if its CA does. The certificates that the other side presents never
//! count: an open connection does not show that they were renewed.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;

use crate::certificate::{AuthorityId, Certificate};
use crate::revocation::Revocations;

/// Something in a server's files that is in use, and expires.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Expiry {
    /// What expires.
    pub kind: ExpiryKind,
    /// The Common Name of the certificate, or of the issuer of the revocation list.
    pub common_name: Option<String>,
    /// The file that contains it.
    pub path: PathBuf,
    /// When it expires, in seconds since 1970.
    pub unix_seconds: u64,
    /// The whole period of validity, if a renewal can be routine. It is `None` for a root CA, which
    /// must be replaced on every client, and for a revocation list.
    pub lifetime_seconds: Option<u64>,
}

/// What an [`Expiry`] is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ExpiryKind {
    /// A certificate that the server presents as its own.
    Certificate,
    /// A root or an intermediate CA.
    Authority,
    /// A revocation list. It stays in force after the date of its next update.
    RevocationList,
}

/// A certificate, and the file that contains it.
pub(crate) struct Stored<'a> {
    path: &'a Path,
    bytes: &'a [u8],
    certificate: Certificate<'a>,
}

impl<'a> Stored<'a> {
    pub(crate) fn all(path: &'a Path, certificates: &'a [CertificateDer<'_>]) -> Vec<Self> {
        certificates
            .iter()
            .filter_map(|bytes| Some(Self { path, bytes, certificate: Certificate::parse(bytes)? }))
            .collect()
    }

    fn unix_seconds(&self) -> u64 {
        self.certificate.not_after.unix_seconds()
    }

    fn expiry(&self, kind: ExpiryKind) -> Expiry {
        let is_root = kind == ExpiryKind::Authority && self.certificate.is_self_issued();
        let start = self.certificate.not_before.unix_seconds();

        Expiry {
            kind,
            common_name: self.certificate.subject.common_name(),
            path: self.path.to_owned(),
            unix_seconds: self.unix_seconds(),
            lifetime_seconds: (!is_root).then(|| self.unix_seconds().saturating_sub(start)),
        }
    }

    fn has_issued(&self, other: &Self, provider: &CryptoProvider) -> bool {
        self.certificate.subject == other.certificate.issuer
            && self.certificate.has_signed(other.bytes, provider)
    }
}

/// The dates in one version of the files. Finding them takes signature checks, so they are kept.
#[derive(Default)]
pub(crate) struct Dates {
    /// Those of the server's own certificates and their issuers.
    own: Vec<Expiry>,
    /// Each of these counts only while its CA is in use.
    conditional: Vec<(AuthorityId, Expiry)>,
    /// The CAs that are in use even without a client.
    always_used: BTreeSet<AuthorityId>,
}

impl Dates {
    /// Adds one of the server's certificates, which is the first of `chain`, and its issuers.
    pub(crate) fn add_chain(
        &mut self,
        chain: &[Stored<'_>],
        trusted: &[Stored<'_>],
        provider: &CryptoProvider,
    ) {
        let Some((leaf, presented)) = chain.split_first() else { return };
        self.own.push(leaf.expiry(ExpiryKind::Certificate));

        // Two CAs may have signed each other.
        let mut visited = BTreeSet::from([leaf.certificate.authority_id()]);
        let mut below = leaf;
        while let Some(issuer) = find_issuer(below, presented, trusted, provider)
            && visited.insert(issuer.certificate.authority_id())
        {
            self.own.push(issuer.expiry(ExpiryKind::Authority));
            self.always_used.insert(issuer.certificate.authority_id());
            below = issuer;
        }
    }

    /// Adds the contents of the trusted CA file.
    pub(crate) fn add_trusted(&mut self, trusted: &[Stored<'_>]) {
        let mut by_date: Vec<_> = trusted.iter().collect();
        by_date.sort_by_key(|ca| ca.unix_seconds());
        self.always_used.extend(by_date.last().map(|ca| ca.certificate.authority_id()));

        // A renewed CA verifies everything that its earlier certificates did.
        let mut seen = BTreeSet::new();
        for ca in by_date.into_iter().rev() {
            let id = ca.certificate.authority_id();
            if seen.insert(id.clone()) {
                self.conditional.push((id, ca.expiry(ExpiryKind::Authority)));
            }
        }
    }

    /// Adds the newest revocation list of each trusted CA.
    pub(crate) fn add_lists(&mut self, path: &Path, lists: &Revocations, trusted: &[Stored<'_>]) {
        for Stored { certificate: ca, .. } in trusted {
            let Some(unix_seconds) = lists.next_update_unix_seconds(ca.public_key) else {
                continue;
            };

            let expiry = Expiry {
                kind: ExpiryKind::RevocationList,
                common_name: ca.subject.common_name(),
                path: path.to_owned(),
                unix_seconds,
                lifetime_seconds: None,
            };
            self.conditional.push((ca.authority_id(), expiry));
        }
    }

    /// Returns the dates that count, by kind and then by date, given the CAs of the recent clients.
    pub(crate) fn in_use(&self, used_by_clients: &BTreeSet<AuthorityId>) -> Vec<Expiry> {
        let is_used = |ca| self.always_used.contains(ca) || used_by_clients.contains(ca);
        let used = self.conditional.iter().filter(|(ca, _)| is_used(ca)).map(|(_, expiry)| expiry);

        let mut all: Vec<_> = self.own.iter().chain(used).cloned().collect();
        all.sort_by_key(|expiry| (expiry.kind, expiry.unix_seconds));
        all.dedup();
        all
    }
}

/// Returns the certificate of the issuer that the other side most likely relies on.
///
/// A trusted root ends its search, even if the chain continues with a cross-signed copy. It takes
/// an intermediate CA from the chain, even if this side's bundle has a newer one. A root in the
/// chain is only a hint at what it trusts.
fn find_issuer<'s, 'a>(
    below: &Stored<'a>,
    presented: &'s [Stored<'a>],
    trusted: &'s [Stored<'a>],
    provider: &CryptoProvider,
) -> Option<&'s Stored<'a>> {
    let latest = |candidates: &'s [Stored<'a>], is_root: bool| {
        candidates
            .iter()
            .filter(|ca| ca.certificate.is_self_issued() == is_root)
            .filter(|ca| ca.has_issued(below, provider))
            .max_by_key(|ca| ca.unix_seconds())
    };

    latest(trusted, true)
        .or_else(|| latest(presented, false))
        .or_else(|| latest(trusted, false))
        .or_else(|| latest(presented, true))
}
