//! The certificates that a cluster has issued to its users.

use serde::{Deserialize, Serialize};

/// How long a user's certificate is valid unless root chooses less: a year, in seconds.
pub const MAX_LIFETIME_SECONDS: u64 = 365 * 86_400;

/// The shortest lifetime that root can choose: an hour, in seconds.
pub const MIN_LIFETIME_SECONDS: u64 = 3600;

/// By how much the clocks of the nodes that issue and record a renewal may differ, in seconds.
pub const CLOCK_SKEW_SECONDS: u64 = 3600;

/// How long before its expiry a user's certificate is due for renewal: 30 days, in seconds.
pub const RENEWAL_WARNING_SECONDS: u64 = 30 * 86_400;

/// How long before their expiry the authorities are due for a rotation: a year, in seconds.
pub const ROTATION_WARNING_SECONDS: u64 = 365 * 86_400;

/// All that decides whether a certificate is revoked. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct CertificateId {
    /// The [number](crate::keyring::Authority::number) of its authority.
    pub authority: u32,
    /// The same for all certificates of a user. It is 0 until all of them are revoked together.
    pub series: u32,
    /// The serial number.
    pub serial: u64,
}

/// What the cluster records of a certificate. The order of the fields is the wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IssuedCertificate {
    /// Identifies the certificate.
    pub id: CertificateId,
    /// The number of its user.
    pub user_id: u32,
    /// When it expires, in seconds since 1970.
    pub expires_at: u64,
}

/// The recorded certificates of existing users. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateList {
    /// In the order of their expiry.
    pub certificates: Vec<ListedCertificate>,
    /// Always true. It remains because it is part of the wire format.
    pub is_recording: bool,
}

/// A line of a [`CertificateList`]. The order of the fields is the wire format.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedCertificate {
    /// The serial number.
    pub serial: u64,
    /// The name of its user.
    pub user: String,
    /// When it expires, in seconds since 1970.
    pub expires_at: u64,
    /// Whether it was revoked, by itself or with all certificates of its user.
    pub is_revoked: bool,
    /// Whether its user has got a successor for it, so that its expiry is no cause for a warning.
    pub is_renewed: bool,
}
