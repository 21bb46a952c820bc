//! The authorities and the certificates that a cluster issues, and their lifetimes.

use std::ops::Range;
use std::time::SystemTime;

use kv_proto::auth::Secret;
use kv_proto::keyring::{Authority, Keyring, UserCertificate};
use wire_tls::{Error, Subject};

use crate::config::NODE_HOST;

const DAY: u64 = 86_400;

/// How far the validity begins in the past, for machines whose clocks are behind.
const BACKDATED_SECONDS: u64 = 3600;

const AUTHORITY_SECONDS: u64 = 3650 * DAY;
const USER_SECONDS: u64 = 365 * DAY;
const NODE_SECONDS: u64 = 90 * DAY;

/// The age at which a node replaces its certificates.
const RENEWAL_SECONDS: u64 = 60 * DAY;

/// Returns the time in seconds since 1970.
pub(super) fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs()
}

/// Returns true if certificates from `issued_at` are old, or the clock was set back before them.
pub(super) fn is_due(issued_at: u64, now: u64) -> bool {
    !validity(issued_at, RENEWAL_SECONDS).contains(&now)
}

fn validity(now: u64, seconds: u64) -> Range<u64> {
    now.saturating_sub(BACKDATED_SECONDS)..now.saturating_add(seconds)
}

/// Creates a pair of authorities. They are separate, so that no user's certificate opens the Raft
/// port.
pub(super) fn authority(now: u64) -> Result<Authority, String> {
    let id = format!("{:08x}", getrandom::u32().map_err(|why| why.to_string())?);
    let create = |kind: &str| {
        let name = format!("Quorate {kind} {id}");
        let created = wire_tls::Authority::create(&name, validity(now, AUTHORITY_SECONDS));
        let (certificate, key) = created.map_err(|why| why.to_string())?.to_pem();
        Ok::<_, String>((certificate, Secret::from(key)))
    };
    Ok(Authority { nodes: create("nodes")?, clients: create("clients")?, revoked: [].into(), id })
}

fn open((certificate, key): &(String, Secret)) -> Result<wire_tls::Authority, Error> {
    wire_tls::Authority::from_pem(certificate, key.expose())
}

/// Issues the certificate and the key for a Raft port.
pub(super) fn for_raft_port(signer: &Authority, now: u64) -> Result<String, Error> {
    let (mut subject, hosts) = (Subject::default(), [NODE_HOST.to_owned()]);
    (subject.name, subject.hosts, subject.is_client) = ("Quorate node", &hosts, true);
    Ok(open(&signer.nodes)?.issue(subject, validity(now, NODE_SECONDS))?.1)
}

/// Issues the certificate and the key for a client port.
pub(super) fn for_client_port(
    signer: &Authority,
    hosts: &[String],
    now: u64,
) -> Result<String, Error> {
    let mut subject = Subject::default();
    (subject.name, subject.hosts) = ("Quorate server", hosts);
    Ok(open(&signer.clients)?.issue(subject, validity(now, NODE_SECONDS))?.1)
}

/// Issues a certificate for a user, if the keyring has an authority. It holds the user's number, so
/// that it is worthless for a later user of the same name.
pub(super) fn for_user(
    keyring: &Keyring,
    (name, id): (&str, u32),
    now: u64,
) -> Result<Option<UserCertificate>, Error> {
    let Some(signer) = keyring.signer_of_users() else { return Ok(None) };
    let (mut subject, id) = (Subject::default(), id.to_string());
    (subject.name, subject.unit, subject.is_client) = (name, Some(&*id), true);
    let (serial, identity) = open(&signer.clients)?.issue(subject, validity(now, USER_SECONDS))?;
    let authorities = keyring.authorities.iter().map(|it| &*it.clients.0).collect();
    Ok(Some(UserCertificate { identity: identity.into(), authorities, serial }))
}

/// Returns the list of the users' certificates that an authority has revoked.
pub(super) fn revocation_list(authority: &Authority) -> Result<String, Error> {
    open(&authority.clients)?.revoke(authority.revoked.iter().copied())
}
