//! Compares [`Certificate`] with a second parser, that of `x509-cert`.
//!
//! They must agree on every ordinary certificate. The last test lists valid certificates that only
//! ours reads, which is why the library does not replace it.

use std::fs;
use std::net::IpAddr;
use std::path::Path;

use rcgen::{
    CertificateParams, CustomExtension, DnType, DnValue, ExtendedKeyUsagePurpose, IsCa, KeyPair,
    KeyUsagePurpose, SerialNumber, date_time_ymd,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use x509_cert::Version;
use x509_cert::der::asn1::{ObjectIdentifier, UintRef};
use x509_cert::der::oid::db::{rfc4519, rfc5280, rfc5912};
use x509_cert::der::{Any, Decode, Encode};
use x509_cert::ext::pkix::name::{DirectoryString, GeneralName};
use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAltName};

use crate::certificate::{Certificate, KNOWN_EXTENSIONS, Name, Purpose};

type Change = fn(&mut CertificateParams);

/// Creates a self-signed certificate.
fn generate(key: &KeyPair, change: Change) -> Vec<u8> {
    let mut params =
        CertificateParams::new(["a.test", "127.0.0.1", "::1"].map(String::from)).unwrap();
    change(&mut params);
    params.self_signed(key).unwrap().der().to_vec()
}

fn assert_agreement(bytes: &[u8]) {
    let ours = Certificate::parse(bytes).unwrap();
    let theirs = x509_cert::Certificate::from_der(bytes).unwrap();
    let fields = theirs.tbs_certificate();

    assert_eq!(ours.is_version_1, fields.version() == Version::V1);
    assert_eq!(ours.serial, fields.serial_number().as_bytes());
    assert_same_name(ours.issuer, fields.issuer());
    assert_same_name(ours.subject, fields.subject());

    let validity = fields.validity();
    for (ours, theirs) in
        [(ours.not_before, validity.not_before), (ours.not_after, validity.not_after)]
    {
        assert_eq!(ours.unix_seconds(), theirs.to_unix_duration().as_secs());
        assert_eq!(ours.to_string(), theirs.to_string());
    }

    let key = fields.subject_public_key_info();
    let rsa_bits = (key.algorithm.oid == rfc5912::RSA_ENCRYPTION).then(|| {
        let numbers = Vec::<UintRef<'_>>::from_der(key.subject_public_key.raw_bytes()).unwrap();
        let modulus = numbers[0].as_bytes();
        8 * modulus.len() - modulus[0].leading_zeros() as usize
    });
    assert_eq!(ours.public_key, key.to_der().unwrap());
    assert_eq!(ours.rsa_bits(), rsa_bits);

    let with_sha1 =
        [rfc5912::SHA_1_WITH_RSA_ENCRYPTION, ObjectIdentifier::new_unwrap("1.2.840.10045.4.1")];
    assert_eq!(ours.is_signed_with_sha1(), with_sha1.contains(&theirs.signature_algorithm().oid));

    assert_same_extensions(&ours, fields);
}

fn assert_same_name(ours: Name<'_>, theirs: &x509_cert::name::Name) {
    let last = |oid| {
        let attribute = theirs.iter().filter(|attribute| attribute.oid == oid).last()?;
        Some(DirectoryString::try_from(&attribute.value).unwrap().value().into_owned())
    };

    assert_eq!(ours.0, Any::encode_from(theirs).unwrap().value());
    assert_eq!(ours.common_name(), last(rfc4519::COMMON_NAME));
    assert_eq!(ours.unit(), last(rfc4519::ORGANIZATIONAL_UNIT_NAME));
}

fn assert_same_extensions(ours: &Certificate<'_>, theirs: &x509_cert::TbsCertificate) {
    let constraints = theirs.get_extension::<BasicConstraints>().unwrap().map(|(_, it)| it);
    let max_intermediates = constraints.as_ref().and_then(|it| it.path_len_constraint);
    assert_eq!(ours.is_authority(), constraints.is_some_and(|it| it.ca));
    assert_eq!(ours.max_intermediates(), max_intermediates.map(usize::from));

    let key_usage = theirs.get_extension::<KeyUsage>().unwrap();
    assert_eq!(ours.has_key_cert_sign(), key_usage.is_none_or(|(_, it)| it.key_cert_sign()));

    let usages = theirs.get_extension::<ExtendedKeyUsage>().unwrap();
    let allows = |oid| usages.as_ref().is_none_or(|(_, usages)| usages.0.contains(&oid));
    for (purpose, oid) in [
        (Purpose::Server, rfc5280::ID_KP_SERVER_AUTH),
        (Purpose::Client, rfc5280::ID_KP_CLIENT_AUTH),
    ] {
        assert_eq!(ours.allows(purpose), allows(oid));
        assert_eq!(
            ours.issues_for(purpose),
            allows(oid) || allows(rfc5280::ANY_EXTENDED_KEY_USAGE)
        );
    }

    let names = theirs.get_extension::<SubjectAltName>().unwrap().map_or_default(|(_, it)| it.0);
    let hosts = names.iter().filter_map(|name| match name {
        GeneralName::DnsName(name) => Some(name.to_string()),
        GeneralName::IpAddress(ip) => {
            let v4 = <[u8; 4]>::try_from(ip.as_bytes()).map(IpAddr::from);
            let either = v4.or(<[u8; 16]>::try_from(ip.as_bytes()).map(IpAddr::from));
            Some(either.unwrap().to_string())
        }
        _ => None,
    });
    assert_eq!(ours.hosts(), hosts.collect::<Vec<_>>());

    let mut critical = theirs.extensions().into_iter().flatten().filter(|it| it.critical);
    let has_unknown = critical.any(|extension| {
        !matches!(extension.extn_id.as_bytes(), [0x55, 29, last] if KNOWN_EXTENSIONS.contains(last))
    });
    assert_eq!(ours.has_unknown_critical_extension(), has_unknown);
}

#[test]
fn both_parsers_agree_on_the_certificates_of_openssl() {
    let mut count = 0;
    for file in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/openssl")).unwrap() {
        let path = file.unwrap().path();
        for certificate in CertificateDer::pem_file_iter(&path).unwrap() {
            println!("{}", path.display());
            assert_agreement(&certificate.unwrap());
            count += 1;
        }
    }
    assert!(count > 0);
}

#[test]
fn both_parsers_agree_on_the_certificates_of_rcgen() {
    use ExtendedKeyUsagePurpose::{Any, ClientAuth, ServerAuth};

    let changes: [Change; _] = [
        |_| {},
        |it| it.subject_alt_names.clear(),
        |it| it.serial_number = Some(SerialNumber::from_slice("émile".as_bytes())),
        |it| it.not_after = date_time_ymd(2020, 1, 2),
        |it| it.not_before = date_time_ymd(3000, 1, 2),
        |it| it.is_ca = IsCa::ExplicitNoCa,
        |it| it.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained),
        |it| it.is_ca = IsCa::Ca(rcgen::BasicConstraints::Constrained(0)),
        |it| it.key_usages = vec![KeyUsagePurpose::CrlSign],
        |it| it.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DecipherOnly],
        |it| it.extended_key_usages = vec![ServerAuth],
        |it| it.extended_key_usages = vec![ServerAuth, ClientAuth],
        |it| it.extended_key_usages = vec![Any],
        |it| it.distinguished_name = rcgen::DistinguishedName::new(),
        |it| it.distinguished_name.push(DnType::OrganizationalUnitName, "nodes"),
        |it| it.distinguished_name.push(DnType::CustomDnType(vec![2, 5, 4, 3]), "second"),
        |it| {
            let name = DnValue::BmpString("émile".try_into().unwrap());
            it.distinguished_name.push(DnType::CommonName, name);
        },
        |it| it.custom_extensions.push(extension(&[1, 2, 3, 4], false)),
        |it| it.custom_extensions.push(extension(&[1, 2, 3, 4], true)),
    ];

    for algorithm in [
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
    ] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        for change in changes {
            assert_agreement(&generate(&key, change));
        }
    }
}

fn extension(oid: &[u64], is_critical: bool) -> CustomExtension {
    let mut extension = CustomExtension::from_oid_content(oid, vec![5, 0]);
    extension.set_criticality(is_critical);
    extension
}

/// `tests/verification.rs` shows that a CA of each kind admits its clients.
#[test]
fn the_library_rejects_some_valid_certificates() {
    let changes: [Change; _] = [
        |it| it.not_before = date_time_ymd(1969, 12, 31),
        |it| it.not_before = date_time_ymd(1, 1, 1),
        |it| it.custom_extensions.push(extension(&[2, 25, 1 << 40], false)),
    ];

    let key = KeyPair::generate().unwrap();
    for change in changes {
        let bytes = generate(&key, change);
        assert!(Certificate::parse(&bytes).is_some());
        assert!(x509_cert::Certificate::from_der(&bytes).is_err());
    }
}
