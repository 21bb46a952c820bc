//! The authorities and the certificates that a cluster issues, and their lifetimes.
//!
//! The *keyring* holds the certificate authorities of a secure cluster, with their private keys.

use std::ops::Range;
use std::time::SystemTime;

use kv_node::apply::CertificateTerms;
use kv_proto::auth::Secret;
use kv_proto::certificates::{CertificateId, IssuedCertificate};
use kv_proto::keyring::{Authority, Keyring, UserCertificate};
use kv_store::Auth;
use wire_tls::{Error, Stream, Subject};

use crate::config::NODE_HOST;

pub(super) const DAY: u64 = 86_400;

/// How far the validity begins in the past, for machines whose clocks are behind.
const BACKDATED_SECONDS: u64 = 3600;

const AUTHORITY_SECONDS: u64 = 3650 * DAY;
const NODE_SECONDS: u64 = 90 * DAY;

/// The age at which a node replaces its certificates.
const RENEWAL_SECONDS: u64 = 60 * DAY;

/// Returns the time in seconds since 1970.
pub(crate) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns true if certificates from `issued_at` are old, or the clock was set back before them.
pub(super) fn is_due(issued_at: u64, now_unix_seconds: u64) -> bool {
    !validity(issued_at, RENEWAL_SECONDS).contains(&now_unix_seconds)
}

fn validity(now_unix_seconds: u64, seconds: u64) -> Range<u64> {
    now_unix_seconds.saturating_sub(BACKDATED_SECONDS)..now_unix_seconds.saturating_add(seconds)
}

/// Creates a pair of authorities. They are separate, so that no user's certificate opens the Raft
/// port.
pub(super) fn authority(now_unix_seconds: u64) -> Result<Authority, String> {
    let id = format!("{:08x}", getrandom::u32().map_err(|why| why.to_string())?);
    let create = |kind: &str| {
        let name = format!("Quorate {kind} {id}");
        // Valid from the beginning, so that nothing is lost if this clock turns out to be ahead.
        let created = wire_tls::Authority::create(
            &name,
            0..now_unix_seconds.saturating_add(AUTHORITY_SECONDS),
        );
        let (certificate, key) = created.map_err(|why| why.to_string())?.to_pem();
        Ok::<_, String>((certificate, Secret::from(key)))
    };

    Ok(Authority { nodes: create("nodes")?, clients: create("clients")?, revoked: [].into(), id })
}

fn open((certificate, key): &(String, Secret)) -> Result<wire_tls::Authority, Error> {
    wire_tls::Authority::from_pem(certificate, key.expose())
}

/// Issues the certificate and the key for a Raft port.
pub(super) fn for_raft_port(signer: &Authority, now_unix_seconds: u64) -> Result<String, Error> {
    let hosts = [NODE_HOST.to_owned()];
    let mut subject = Subject::default();
    subject.name = "Quorate node";
    subject.hosts = &hosts;
    subject.is_client = true;

    let (_serial, identity) =
        open(&signer.nodes)?.issue(subject, validity(now_unix_seconds, NODE_SECONDS))?;
    Ok(identity)
}

/// Issues the certificate and the key for a client port.
pub(super) fn for_client_port(
    signer: &Authority,
    hosts: &[String],
    now_unix_seconds: u64,
) -> Result<String, Error> {
    let mut subject = Subject::default();
    subject.name = "Quorate server";
    subject.hosts = hosts;

    let (_serial, identity) =
        open(&signer.clients)?.issue(subject, validity(now_unix_seconds, NODE_SECONDS))?;
    Ok(identity)
}

/// What a certificate says of its user besides the name, in its Organizational Unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Holder {
    /// Makes the certificate worthless for a later user of the same name.
    id: u32,
    series: u32,
}

impl Holder {
    pub(super) fn of(auth: &Auth, user: &str) -> Option<Self> {
        let id = auth.user(user)?.0.user_id()?;
        Some(Self { id, series: auth.series_of(id) })
    }

    /// The first series is left out, as in the certificates of version 0.1.2.
    fn to_text(self) -> String {
        let Self { id, series } = self;
        if series == 0 { id.to_string() } else { format!("{id}.{series}") }
    }

    fn parse(text: &str) -> Option<Self> {
        let (id, series) = text.split_once('.').unwrap_or((text, "0"));
        Some(Self { id: id.parse().ok()?, series: series.parse().ok()? })
    }

    fn record(self, authority: u32, serial: u64, expires_at: u64) -> IssuedCertificate {
        let id = CertificateId { authority, series: self.series, serial };
        IssuedCertificate { id, user_id: self.id, expires_at }
    }
}

/// Issues a certificate for a user, if the keyring has an authority.
pub(super) fn for_user(
    keyring: &Keyring,
    name: &str,
    holder: Holder,
    terms: CertificateTerms,
    now_unix_seconds: u64,
) -> Result<Option<(UserCertificate, IssuedCertificate)>, Error> {
    let Some(signer) = keyring.signer_of_users() else { return Ok(None) };

    let unit = holder.to_text();
    let mut subject = Subject::default();
    subject.name = name;
    subject.unit = Some(&*unit);
    subject.is_client = true;
    subject.serial = terms.serial;
    let validity = validity(now_unix_seconds, terms.lifetime_seconds);
    let (serial, identity) = open(&signer.clients)?.issue(subject, validity.clone())?;

    let authorities = keyring.authorities.iter().map(|it| &*it.clients.0).collect();
    let record = holder.record(signer.number().unwrap_or(0), serial, validity.end);
    Ok(Some((UserCertificate { identity: identity.into(), authorities, serial }, record)))
}

/// Reads the certificate that [`for_user`] has issued to the other side of a connection.
pub(crate) fn presented(stream: &Stream) -> Option<IssuedCertificate> {
    let found = stream.peer_certificate()?;
    // The name of a CA ends with its id.
    let authority = u32::from_str_radix(found.issuer?.rsplit(' ').next()?, 16).ok()?;
    let serial = u64::from_be_bytes(found.serial.try_into().ok()?);
    let holder = Holder::parse(&stream.peer_unit()?)?;
    Some(holder.record(authority, serial, found.validity.end))
}

/// Returns the time in which clients accept all the authorities of a keyring, if it has any.
pub(crate) fn validity_of(keyring: &Keyring) -> Option<Range<u64>> {
    let all = keyring.authorities.iter().filter_map(|it| wire_tls::summary(&it.clients.0));
    all.map(|it| it.validity)
        .reduce(|one, other| one.start.max(other.start)..one.end.min(other.end))
}

/// Returns the list of the users' certificates that an authority has revoked.
pub(super) fn revocation_list(authority: &Authority) -> Result<String, Error> {
    open(&authority.clients)?.revoke(authority.revoked.iter().copied())
}
