//! [`Certificate`]: the fields of an X.509 certificate (RFC 5280, 4.1) that webpki does not expose.
//!
//! They name users, explain rejections, and say what an issuer may do. Signatures are verified by
//! webpki alone.
//!
//! `x509-cert` cannot do this job. With any profile, it rejects a date before 1970 and an object
//! identifier with a number above 32 bits. webpki accepts both in a trusted CA, whose clients would
//! be locked out. The tests in `comparison` show where the two parsers agree and differ.

use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{SubjectPublicKeyInfoDer, UnixTime};
use webpki::RawPublicKeyEntity;

use crate::der::{
    BIT_STRING, BMP_STRING, BOOLEAN, Der, INTEGER, OCTET_STRING, OID, SEQUENCE, Signed, UTC_TIME,
};

// The tags of a certificate's optional fields, and of two kinds of subject alternative name.
const VERSION_TAG: u8 = 0xa0;
const EXTENSIONS_TAG: u8 = 0xa3;
const DNS_NAME_TAG: u8 = 0x82;
const IP_ADDRESS_TAG: u8 = 0x87;

// Object identifiers, as DER encodes them.
const COMMON_NAME: &[u8] = &[0x55, 4, 3];
const ORGANIZATION: &[u8] = &[0x55, 4, 10];
const ORGANIZATIONAL_UNIT: &[u8] = &[0x55, 4, 11];
const KEY_USAGE: &[u8] = &[0x55, 29, 15];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 29, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 29, 37];
const ANY_USAGE: &[u8] = &[0x55, 29, 37, 0];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];
const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 1];
const SHA1_WITH_RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 5];
const SHA1_WITH_ECDSA: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 1];

/// The extensions that Go knows, by the last number of 2.5.29.N: the key identifiers, usages, names
/// and constraints, the policies, and the CRL distribution points.
pub(crate) const KNOWN_EXTENSIONS: [u8; 12] = [14, 15, 17, 19, 30, 31, 32, 33, 35, 36, 37, 54];

/// The shortest RSA key whose signatures the provider verifies.
pub(crate) const MIN_RSA_BITS: usize = 2048;

/// The bit `keyCertSign` in the first byte of the key usage.
const KEY_CERT_SIGN: u8 = 0x04;

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Server,
    Client,
}

impl Purpose {
    /// Returns the extended key usage that allows this purpose.
    fn oid(self) -> &'static [u8] {
        match self {
            Self::Server => SERVER_AUTH,
            Self::Client => CLIENT_AUTH,
        }
    }

    /// Returns OpenSSL's name for that extended key usage.
    pub(crate) fn usage(self) -> &'static str {
        match self {
            Self::Server => "serverAuth",
            Self::Client => "clientAuth",
        }
    }
}

/// A certificate that is parsed, but not verified.
#[derive(Clone, Debug)]
pub(crate) struct Certificate<'a> {
    pub(crate) is_version_1: bool,
    pub(crate) serial: &'a [u8],
    pub(crate) issuer: Name<'a>,
    pub(crate) subject: Name<'a>,
    pub(crate) not_before: Time,
    pub(crate) not_after: Time,
    /// The `SubjectPublicKeyInfo`, with its tag and length.
    pub(crate) public_key: &'a [u8],
    signature_algorithm: &'a [u8],
    extensions: Der<'a>,
}

impl<'a> Certificate<'a> {
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        let signed = Signed::parse(bytes)?;
        let signature_algorithm = Der(signed.algorithm).read(OID)?;

        // The fields of `TBSCertificate`, in their order. Version 1 omits the version field.
        let mut fields = Der(signed.message).sequence()?;
        let is_version_1 = fields.read(VERSION_TAG).is_none();
        let serial = fields.read(INTEGER)?;
        let _inner_algorithm = fields.sequence()?;
        let issuer = Name(fields.read(SEQUENCE)?);
        let mut validity = fields.sequence()?;
        let subject = Name(fields.read(SEQUENCE)?);
        let public_key = fields.encoded_sequence()?;
        let extensions = fields
            .find(|(tag, _)| *tag == EXTENSIONS_TAG)
            .and_then(|(_, contents)| Der(contents).sequence())
            .unwrap_or(Der(&[]));

        let not_before = Time::parse(validity.next()?)?;
        let not_after = Time::parse(validity.next()?)?;

        Some(Self {
            is_version_1,
            serial,
            issuer,
            subject,
            not_before,
            not_after,
            public_key,
            signature_algorithm,
            extensions,
        })
    }

    /// Returns the elements of an extension whose value is a sequence.
    fn extension(&self, oid: &[u8]) -> Option<Der<'a>> {
        self.extension_value(oid)?.sequence()
    }

    fn extension_value(&self, oid: &[u8]) -> Option<Der<'a>> {
        let mut extensions = self.extensions.clone();
        extensions.find_map(|(_, extension)| {
            let mut parts = Der(extension);
            parts.read(OID).filter(|found| *found == oid)?;
            let _is_critical = parts.read(BOOLEAN);
            parts.read(OCTET_STRING).map(Der)
        })
    }

    /// Returns true if a critical extension is unknown (RFC 5280, 4.2), by the standard of etcd.
    pub(crate) fn has_unknown_critical_extension(&self) -> bool {
        self.extensions.clone().any(|(_, extension)| {
            let mut parts = Der(extension);
            let oid = parts.read(OID).unwrap_or_default();
            let is_known = matches!(oid, [0x55, 29, last] if KNOWN_EXTENSIONS.contains(last));
            !is_known && parts.read(BOOLEAN).is_some_and(|is_critical| is_critical != [0])
        })
    }

    /// Returns true if the basic constraints say `CA:TRUE`.
    pub(crate) fn is_authority(&self) -> bool {
        self.extension(BASIC_CONSTRAINTS).and_then(|mut fields| fields.read(BOOLEAN))
            == Some(&[0xff])
    }

    /// Version 1 cannot mark a CA, so a certificate of that version is a CA only if it is a root.
    pub(crate) fn may_issue(&self) -> bool {
        self.is_authority() || (self.is_version_1 && self.is_self_issued())
    }

    /// Returns true if the key may sign certificates. A certificate without a key usage may use its
    /// key for everything.
    pub(crate) fn has_key_cert_sign(&self) -> bool {
        self.extension_value(KEY_USAGE).is_none_or(|mut value| {
            // The first byte counts the unused bits.
            matches!(value.read(BIT_STRING), Some([_, bits, ..]) if bits & KEY_CERT_SIGN != 0)
        })
    }

    /// Returns the maximum number of CAs below this one. A limit that takes more than one byte is
    /// treated as none, because no chain is that long.
    pub(crate) fn max_intermediates(&self) -> Option<usize> {
        let mut constraints = self.extension(BASIC_CONSTRAINTS)?;
        let _is_ca = constraints.read(BOOLEAN);
        let [count] = constraints.read(INTEGER)? else { return None };
        Some(usize::from(*count))
    }

    pub(crate) fn is_valid_at(&self, now: UnixTime) -> bool {
        (self.not_before.unix_seconds()..=self.not_after.unix_seconds()).contains(&now.as_secs())
    }

    pub(crate) fn authority_id(&self) -> AuthorityId {
        AuthorityId::new(self.subject.0, self.public_key)
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer == self.subject
    }

    /// Returns true if the certificate may be used for `purpose`. A certificate without extended
    /// key usages serves every purpose.
    pub(crate) fn allows(&self, purpose: Purpose) -> bool {
        let usages = self.extension(EXTENDED_KEY_USAGE);
        usages.is_none_or(|mut usages| usages.any(|(_, oid)| oid == purpose.oid()))
    }

    /// Returns true if this CA may issue certificates for `purpose`. An authority may also have the
    /// extended key usage `any`.
    pub(crate) fn issues_for(&self, purpose: Purpose) -> bool {
        let mut usages = self.extension(EXTENDED_KEY_USAGE).into_iter().flatten();
        self.allows(purpose) || usages.any(|(_, oid)| oid == ANY_USAGE)
    }

    /// Returns true if this certificate's key has signed another one, or a revocation list.
    pub(crate) fn has_signed(&self, bytes: &[u8], provider: &CryptoProvider) -> bool {
        let Some(signed) = Signed::parse(bytes) else { return false };
        let key = SubjectPublicKeyInfoDer::from(self.public_key);
        let Ok(key) = RawPublicKeyEntity::try_from(&key) else { return false };

        provider.signature_verification_algorithms.all.iter().any(|algorithm| {
            algorithm.signature_alg_id().as_ref() == signed.algorithm
                && key.verify_signature(*algorithm, signed.message, signed.signature).is_ok()
        })
    }

    /// Returns the host names and IP addresses among the subject alternative names.
    pub(crate) fn hosts(&self) -> Vec<String> {
        let host = |(tag, name): (u8, &[u8])| match (tag, name.len()) {
            (DNS_NAME_TAG, _) => Some(name.escape_ascii().to_string()),
            (IP_ADDRESS_TAG, 4) => Some(IpAddr::from(<[u8; 4]>::try_from(name).ok()?).to_string()),
            (IP_ADDRESS_TAG, 16) => {
                Some(IpAddr::from(<[u8; 16]>::try_from(name).ok()?).to_string())
            }
            _ => None,
        };
        self.extension(SUBJECT_ALT_NAME).into_iter().flatten().filter_map(host).collect()
    }

    pub(crate) fn is_signed_with_sha1(&self) -> bool {
        [SHA1_WITH_RSA, SHA1_WITH_ECDSA].contains(&self.signature_algorithm)
    }

    /// Returns the size of the key if it is an RSA key.
    pub(crate) fn rsa_bits(&self) -> Option<usize> {
        let mut key = Der(self.public_key).sequence()?;
        let algorithm = key.sequence()?.read(OID)?;
        if algorithm != RSA {
            return None;
        }

        // The first byte of a bit string counts the unused bits.
        let rsa_key = key.read(BIT_STRING)?.get(1..)?;
        let modulus = Der(rsa_key).sequence()?.read(INTEGER)?;

        // A leading zero only keeps the integer positive.
        let modulus = modulus.strip_prefix(&[0]).unwrap_or(modulus);
        let unused_bits = modulus.first().map_or(0, |byte| byte.leading_zeros() as usize);
        Some(8 * modulus.len() - unused_bits)
    }
}

/// The name and the public key of a CA, which stay the same when its certificate is renewed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct AuthorityId(Arc<[u8]>);

impl AuthorityId {
    pub(crate) fn new(subject: &[u8], public_key: &[u8]) -> Self {
        Self([public_key, subject].concat().into())
    }
}

/// The contents of a distinguished name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Name<'a>(pub(crate) &'a [u8]);

impl Name<'_> {
    /// Of several Common Names the last one counts, as in etcd.
    pub(crate) fn common_name(self) -> Option<String> {
        self.last(COMMON_NAME)
    }

    pub(crate) fn unit(self) -> Option<String> {
        self.last(ORGANIZATIONAL_UNIT)
    }

    /// Returns the text of the last attribute of this type, unless it is empty or invalid.
    fn last(self, oid: &[u8]) -> Option<String> {
        let attributes = Der(self.0).flat_map(|(_, set)| Der(set));
        let values = attributes.filter_map(|(_, attribute)| {
            let mut parts = Der(attribute);
            parts.read(OID).filter(|found| *found == oid).and_then(|_| parts.next())
        });

        // Nothing is replaced in invalid text, because two names must never become one user.
        let text = match values.last()? {
            (BMP_STRING, bytes) => {
                let (pairs, []) = bytes.as_chunks() else { return None };
                let units = pairs.iter().copied().map(u16::from_be_bytes);
                char::decode_utf16(units).collect::<Result<_, _>>().ok()?
            }
            (_, bytes) => String::from_utf8(bytes.to_vec()).ok()?,
        };
        Some(text).filter(|text| !text.is_empty())
    }
}

/// Truncates and escapes the name, because an unauthenticated peer may have chosen it.
impl fmt::Display for Name<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = self.common_name().map(|name| ("CN", name));
        match named.or_else(|| Some(("O", self.last(ORGANIZATION)?))) {
            Some((kind, name)) => write!(f, "{:?}", format!("{kind}={name:.100}")),
            None => f.write_str("(no name)"),
        }
    }
}

/// Year, month, day, hour, minute and second in UTC.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Time([u64; 6]);

impl Time {
    /// Parses a `UTCTime` (`YYMMDDHHMMSSZ`) or a `GeneralizedTime` (`YYYYMMDDHHMMSSZ`).
    pub(crate) fn parse((tag, text): (u8, &[u8])) -> Option<Self> {
        let digits = text.strip_suffix(b"Z").filter(|rest| rest.iter().all(u8::is_ascii_digit))?;
        let (pairs, []) = digits.as_chunks() else { return None };
        let mut numbers = pairs.iter().map(|[a, b]| u64::from(10 * (a - b'0') + (b - b'0')));
        let mut next = || numbers.next();

        let year = match (tag, next()?) {
            (UTC_TIME, year @ 50..) => 1900 + year,
            (UTC_TIME, year) => 2000 + year,
            (_, century) => 100 * century + next()?,
        };
        Some(Self([year, next()?, next()?, next()?, next()?, next()?]))
    }

    /// Returns the seconds since 1970, or 0 for an earlier time.
    pub(crate) fn unix_seconds(self) -> u64 {
        let [year, month, day, hour, minute, second] = self.0;

        // In a year that begins with March, the leap day is the last one.
        let (year, month) =
            if month < 3 { (year.saturating_sub(1), month + 9) } else { (year, month - 3) };
        let leap_days = year / 4 - year / 100 + year / 400;
        let days_before_month = (153 * month + 2) / 5;
        let days = 365 * year + leap_days + days_before_month + day;

        let seconds = ((days * 24 + hour) * 60 + minute) * 60 + second;
        seconds.saturating_sub(DAYS_AT_1970 * 86_400)
    }
}

/// The day number of 1970-01-01 in [`Time::unix_seconds`].
const DAYS_AT_1970: u64 = 719_469;

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [year, month, day, hour, minute, second] = self.0;
        write!(f, "{year}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_time_are_read() {
        let seconds = |tag, text: &str| Time::parse((tag, text.as_bytes())).map(Time::unix_seconds);
        assert_eq!(seconds(UTC_TIME, "700101000001Z"), Some(1));
        assert_eq!(seconds(UTC_TIME, "240229120000Z"), Some(1_709_208_000));
        assert_eq!(seconds(0x18, "21000301000000Z"), Some(4_107_542_400));
        assert_eq!(seconds(0x18, "00000000000000Z"), Some(0));
        assert_eq!(seconds(UTC_TIME, "2402291200Z"), None);
    }

    #[test]
    fn the_last_common_name_counts_and_is_escaped_in_messages() {
        let attribute =
            |text: &[u8; 3]| [b"\x31\x0c\x30\x0a\x06\x03\x55\x04\x03\x0c\x03", &text[..]].concat();
        let both = [attribute(b"bob"), attribute(b"a\nb")].concat();

        assert_eq!(Name(&both).common_name().as_deref(), Some("a\nb"));
        assert_eq!(Name(&both).to_string(), r#""CN=a\nb""#);
        assert_eq!(Name(&attribute(b"a\xffb")).common_name(), None);
    }

    #[test]
    fn no_damage_to_a_certificate_causes_a_panic() {
        let made = rcgen::generate_simple_self_signed(["a.test".into(), "::1".into()]).unwrap();
        let intact = made.cert.der().to_vec();
        assert_eq!(Certificate::parse(&intact).unwrap().hosts(), ["a.test", "::1"]);

        for (at, byte) in (0..intact.len()).flat_map(|at| [0, 1, 0x7f, 0x84].map(|it| (at, it))) {
            let mut damaged = intact.clone();
            damaged[at] = byte;
            if let Some(it) = Certificate::parse(&damaged) {
                let _ = (it.hosts(), it.rsa_bits(), it.subject.to_string(), it.is_authority());
                let _ = (it.not_after.unix_seconds(), it.issues_for(Purpose::Client));
                let _ = (it.has_key_cert_sign(), it.max_intermediates());
            }
        }
    }

    #[test]
    fn the_size_of_an_rsa_key_is_exact() {
        let made = rcgen::generate_simple_self_signed(["a.test".into()]).unwrap();
        let wrap =
            |tag, content: &[u8]| [&[tag, u8::try_from(content.len()).unwrap()], content].concat();
        let sequence = |content: &[u8]| wrap(0x30, content);

        for (modulus, bits) in [(&[0, 0x80, 1][..], 16), (&[0x7f, 1], 15), (&[1, 1], 9)] {
            let numbers = [vec![0], sequence(&wrap(INTEGER, modulus))].concat();
            let key = sequence(&[sequence(&wrap(OID, RSA)), wrap(BIT_STRING, &numbers)].concat());

            let mut certificate = Certificate::parse(made.cert.der()).unwrap();
            certificate.public_key = &key;
            assert_eq!(certificate.rsa_bits(), Some(bits));
        }
    }
}
