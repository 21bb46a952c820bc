//! [`Certificates`]: the replicated table of issued certificates, and which of them are revoked.
//!
//! A user's certificate can be revoked in two ways:
//!
//! * By its serial number. The *keyring*, the table of the cluster's CAs and their private keys,
//!   lists these numbers.
//! * With all others of its user. Each certificate carries a *series* number, and only the user's
//!   current series is valid.

use std::collections::{BTreeMap, BTreeSet};

use kv_proto::RpcError;
use kv_proto::certificates::{
    CLOCK_SKEW_SECONDS, CertificateId, IssuedCertificate, ListedCertificate, MAX_LIFETIME_SECONDS,
};

use super::Auth;
use super::table::list;
use crate::codec::{Cursor, put_number};

/// The maximum number of records. One more displaces the one that expires first. That is safe,
/// because only a renewal depends on a record, and is rejected without one.
const MAX_RECORDS: usize = 4096;

/// A certificate counts as renewed if its user has got another one within its last 90 days. If
/// both last a year, the other one expires at least this much later.
const RENEWED_BY_SECONDS: u64 = 275 * 86_400;

/// A certificate of a short lifetime is due only in the last of this many parts of it.
const DUE_PART: u64 = 4;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Certificates {
    /// By their serial numbers.
    issued: BTreeMap<u64, IssuedCertificate>,
    /// The [series](CertificateId::series) of each user for whom it is not 0.
    pub(crate) series: BTreeMap<u32, u32>,
    /// The revoked serial numbers that a backup has copied here, because it omits the keyring.
    /// [`Auth::revoked`] is the union of these and the keyring's.
    pub(crate) revoked: BTreeSet<u64>,
    /// The lifetime in seconds that root has last chosen for each user's certificates, if any.
    lifetimes: BTreeMap<u32, u64>,
}

impl Certificates {
    pub(crate) fn record(&mut self, certificate: IssuedCertificate) {
        self.issued.entry(certificate.id.serial).or_insert(certificate);

        if self.issued.len() > MAX_RECORDS
            && let Some(&first_to_expire) = self.issued.values().min_by_key(|it| it.expires_at)
        {
            self.issued.remove(&first_to_expire.id.serial);
        }
    }

    pub(crate) fn record_for(&mut self, certificate: IssuedCertificate, lifetime_seconds: u64) {
        self.lifetimes.insert(certificate.user_id, lifetime_seconds);
        self.record(certificate);
    }

    pub(crate) fn extend(&mut self, serial: u64, expires_at: u64) {
        if let Some(record) = self.issued.get_mut(&serial) {
            record.expires_at = record.expires_at.max(expires_at);
        }
    }

    /// Encodes the table. An empty table has no bytes.
    pub(crate) fn encode(&self) -> Vec<u8> {
        if *self == Self::default() {
            return Vec::new();
        }

        let mut numbers = vec![self.issued.len() as u64];
        for &IssuedCertificate { id, user_id, expires_at } in self.issued.values() {
            let CertificateId { authority, series, serial } = id;
            numbers.extend([serial, authority.into(), series.into(), user_id.into(), expires_at]);
        }

        numbers.push(self.series.len() as u64);
        numbers.extend(self.series.iter().flat_map(|(user, it)| [*user, *it].map(u64::from)));
        numbers.push(self.revoked.len() as u64);
        numbers.extend(&self.revoked);
        // Without lifetimes, the table has the format and the digest of feature level 9.
        numbers
            .extend(self.lifetimes.iter().flat_map(|(user, seconds)| [u64::from(*user), *seconds]));

        let mut bytes = Vec::new();
        for number in numbers {
            put_number(number, &mut bytes);
        }
        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        if bytes.is_empty() {
            return Some(Self::default());
        }

        let cursor = &mut Cursor(bytes);
        let record = |cursor: &mut Cursor<'_>| {
            let serial = cursor.number()?;
            let authority = cursor.number_u32()?;
            let series = cursor.number_u32()?;
            let user_id = cursor.number_u32()?;
            let expires_at = cursor.number()?;
            let id = CertificateId { authority, series, serial };
            Some((serial, IssuedCertificate { id, user_id, expires_at }))
        };

        let mut table = Self {
            issued: list(cursor, record)?,
            series: list(cursor, |it| Some((it.number_u32()?, it.number_u32()?)))?,
            revoked: (0..cursor.number()?).map(|_| cursor.number()).collect::<Option<_>>()?,
            lifetimes: BTreeMap::new(),
        };

        while !cursor.is_empty() {
            table.lifetimes.insert(cursor.number_u32()?, cursor.number()?);
        }
        Some(table)
    }
}

impl Auth {
    pub(super) fn has_authority(&self, id: CertificateId) -> bool {
        self.authorities.contains(&id.authority)
    }

    pub(super) fn is_revoked(&self, user_id: u32, id: CertificateId) -> bool {
        id.series != self.series_of(user_id) || self.revoked.contains(&id.serial)
    }

    /// Returns the [series](CertificateId::series) of the valid certificates of a user.
    pub fn series_of(&self, user_id: u32) -> u32 {
        self.certificates.series.get(&user_id).copied().unwrap_or(0)
    }

    /// Returns the serial numbers that were revoked one by one.
    pub fn revoked(&self) -> &BTreeSet<u64> {
        &self.revoked
    }

    pub fn has_record_of(&self, serial: u64) -> bool {
        self.certificates.issued.contains_key(&serial)
    }

    /// Returns how long a user's next certificate is valid.
    pub fn certificate_lifetime_seconds(&self, user_id: u32) -> u64 {
        self.certificates.lifetimes.get(&user_id).copied().unwrap_or(MAX_LIFETIME_SECONDS)
    }

    /// Returns the lifetime in seconds of a renewal of this certificate.
    ///
    /// # Errors
    ///
    /// If only root can replace the certificate.
    pub fn renewal_of(&self, id: CertificateId, now_unix_seconds: u64) -> Result<u64, RpcError> {
        let rejected = |why| {
            RpcError::invalid(format!(
                "this certificate cannot be renewed, because {why}: ask root for a new one, from \
                 'kv-cli cert client'"
            ))
        };

        // The CA that is being replaced may have been stolen.
        if self.authorities.last() != Some(&id.authority) {
            return Err(rejected("its CA is being rotated"));
        }
        let record = self.certificates.issued.get(&id.serial);
        let record = record.ok_or_else(|| rejected("the cluster has no record of it"))?;
        // A connection can outlast its certificate.
        if record.expires_at <= now_unix_seconds {
            return Err(rejected("it has expired"));
        }

        // Both share one record, whose expiry would hide that of the successor.
        let lifetime_seconds = self.certificate_lifetime_seconds(record.user_id);
        if record.expires_at > now_unix_seconds + lifetime_seconds + CLOCK_SKEW_SECONDS {
            return Err(RpcError::invalid(
                "a renewal would expire earlier than this certificate, because root has chosen a \
                 shorter lifetime: renew it later",
            ));
        }
        Ok(lifetime_seconds)
    }

    pub(crate) fn certificates(&self) -> &Certificates {
        &self.certificates
    }

    /// Returns the recorded certificates of existing users and authorities, by their expiry.
    pub fn list_certificates(&self) -> Vec<ListedCertificate> {
        let mut records: Vec<_> = self.certificates.issued.values().collect();
        records.retain(|it| self.has_authority(it.id));
        records.sort_by_key(|it| it.expires_at);

        // The records are sorted, so the map keeps the latest expiry of each user.
        let valid = records.iter().filter(|it| !self.is_revoked(it.user_id, it.id));
        let latest: BTreeMap<u32, u64> = valid.map(|it| (it.user_id, it.expires_at)).collect();

        let listed = |&IssuedCertificate { id, user_id, expires_at }: &IssuedCertificate| {
            let later_by = latest.get(&user_id).map_or(0, |it| it.saturating_sub(expires_at));
            let lifetime_seconds = self.certificate_lifetime_seconds(user_id);
            let successor_seconds = if lifetime_seconds < MAX_LIFETIME_SECONDS {
                lifetime_seconds / 2
            } else {
                RENEWED_BY_SECONDS
            };
            Some(ListedCertificate {
                serial: id.serial,
                user: self.rights.get(&user_id)?.name.clone(),
                expires_at,
                is_revoked: self.is_revoked(user_id, id),
                is_renewed: later_by >= successor_seconds,
            })
        };
        records.into_iter().filter_map(listed).collect()
    }

    /// Returns the serial numbers of the valid certificates whose users have none from `authority`.
    pub fn certificates_not_replaced_by(&self, authority: u32, now_unix_seconds: u64) -> Vec<u64> {
        let valid = self.certificates.issued.values().filter(|it| {
            self.has_authority(it.id)
                && self.rights.contains_key(&it.user_id)
                && !self.is_revoked(it.user_id, it.id)
                && it.expires_at > now_unix_seconds
        });
        let (new, old): (Vec<&IssuedCertificate>, Vec<_>) =
            valid.partition(|it| it.id.authority == authority);

        let moved: BTreeSet<u32> = new.iter().map(|it| it.user_id).collect();
        old.iter().filter(|it| !moved.contains(&it.user_id)).map(|it| it.id.serial).collect()
    }

    /// Returns the certificates whose users will be locked out when they expire, the next first.
    pub fn unrenewed_certificates(&self, now_unix_seconds: u64) -> Vec<ListedCertificate> {
        let mut all = self.list_certificates();
        all.retain(|it| !it.is_revoked && !it.is_renewed && it.expires_at > now_unix_seconds);

        // Otherwise, a certificate of a week would cause a warning from its first day on.
        all.retain(|it| {
            let record = self.certificates.issued.get(&it.serial);
            let lifetime_seconds =
                record.and_then(|it| self.certificates.lifetimes.get(&it.user_id));
            lifetime_seconds.is_none_or(|all| it.expires_at - now_unix_seconds <= all / DUE_PART)
        });
        all
    }
}
