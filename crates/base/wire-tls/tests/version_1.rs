//! Client certificates of X.509 version 1. Acceptance and rejection are checked in TLS 1.2 and 1.3.

use std::fs;
use std::io::Read;
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::thread;

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, Issuer, KeyPair, KeyUsagePurpose, NameConstraints, PublicKeyData,
    SigningKey, date_time_ymd,
};
use rustls::crypto::aws_lc_rs;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    ALL_VERSIONS, ClientConfig, ClientConnection, RootCertStore, ServerConfig, ServerConnection,
    StreamOwned, SupportedProtocolVersion,
};
use wire::transport::Transport;
use wire_tls::{ClientTls, Options, PeerTls, ServerTls, inspect};
use x509_cert::der::asn1::BitString;
use x509_cert::der::{Any, Decode, Encode};

use crate::pki::{Authority, Pki};
use crate::{TIMEOUT, assert_says, client, connect, options, server};

// The positions of fields in a certificate of version 1.
const ALGORITHM: usize = 1;
const SUBJECT: usize = 4;
const PUBLIC_KEY: usize = 5;

/// Returns the CA `ca`, with the certificates `server` of version 3 and `alice` of version 1.
fn setup() -> (Pki, Authority) {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("server", &ca);
    issue(&pki, "alice", &ca);
    (pki, ca)
}

fn issue(pki: &Pki, name: &str, issuer: &Authority) {
    pki.issue(name, issuer);
    downgrade(pki, name, issuer);
}

/// Removes the version and the extensions, because rcgen creates only version 3.
fn downgrade(pki: &Pki, name: &str, signer: &Authority) {
    rewrite(pki, name, signer, |fields| {
        fields.remove(0);
        fields.truncate(PUBLIC_KEY + 1);
    });
}

/// Changes the fields of a certificate, and signs it again.
fn rewrite(pki: &Pki, name: &str, signer: &Authority, change: impl FnOnce(&mut Vec<Any>)) {
    let mut parts = Vec::<Any>::from_der(&chain(pki, name)[0]).unwrap();
    let mut fields: Vec<Any> = parts[0].decode_as().unwrap();
    change(&mut fields);

    let signature = signer.key().sign(&fields.to_der().unwrap()).unwrap();
    parts[0] = Any::encode_from(&fields).unwrap();
    parts[2] = Any::encode_from(&BitString::from_bytes(&signature).unwrap()).unwrap();
    write(pki, name, &parts.to_der().unwrap());
}

fn write(pki: &Pki, name: &str, certificate: &[u8]) {
    let text = BASE64_STANDARD.encode(certificate);
    let pem = format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n");
    pki.write(&format!("{name}.crt"), pem);
}

fn concatenate(pki: &Pki, target: &str, names: &[&str]) {
    let all: String = names.iter().map(|name| pki.read(&format!("{name}.crt"))).collect();
    pki.write(&format!("{target}.crt"), all);
}

fn chain(pki: &Pki, name: &str) -> Vec<CertificateDer<'static>> {
    let file = pki.path(&format!("{name}.crt"));
    CertificateDer::pem_file_iter(file).unwrap().map(Result::unwrap).collect()
}

/// Loads a certificate and a key without the checks of `ClientTls`, which would keep a bad
/// certificate from reaching the server.
fn unchecked_identity(pki: &Pki, name: &str) -> Arc<SingleCertAndKey> {
    let key = PrivateKeyDer::from_pem_file(pki.path(&format!("{name}.key"))).unwrap();
    let key = aws_lc_rs::sign::any_supported_type(&key).unwrap();
    Arc::new(CertifiedKey::new(chain(pki, name), key).into())
}

/// Returns a client that resumes its sessions if the server allows that.
fn foreign_client(
    pki: &Pki,
    name: &str,
    version: &'static SupportedProtocolVersion,
) -> Arc<ClientConfig> {
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(chain(pki, "ca"));

    let config = ClientConfig::builder_with_provider(aws_lc_rs::default_provider().into())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_cert_resolver(unchecked_identity(pki, name));
    Arc::new(config)
}

/// Returns the Common Name that the server has verified, or the server's reason for a rejection.
fn handshake(client: &Arc<ClientConfig>, server: &ServerTls) -> Result<Option<String>, String> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let session = ClientConnection::new(Arc::clone(client), address.ip().into()).unwrap();
    let mut stream = StreamOwned::new(session, TcpStream::connect(address).unwrap());

    thread::scope(|scope| {
        scope.spawn(move || stream.read_exact(&mut [0]));

        let handshake = server.accept(Arc::new(listener.accept().unwrap().0)).unwrap();
        let accepted = handshake.complete(TIMEOUT).map_err(|why| why.to_string())?;
        accepted.send(b"!").unwrap();
        Ok(accepted.peer_common_name())
    })
}

#[track_caller]
fn assert_accepts(pki: &Pki, server: &ServerTls, name: &str) {
    for version in ALL_VERSIONS {
        assert_eq!(handshake(&foreign_client(pki, name, version), server), Ok(Some(name.into())));
    }
}

#[track_caller]
fn assert_rejects(pki: &Pki, server: &ServerTls, name: &str, reason: &str) {
    for version in ALL_VERSIONS {
        let why = handshake(&foreign_client(pki, name, version), server).expect_err(reason);
        assert_says(&why, &[reason]);
    }
}

fn server_with(pki: &Pki, change: impl FnOnce(&mut Options)) -> ServerTls {
    let mut options = options(pki, Some("server"));
    change(&mut options);
    ServerTls::load(options).unwrap()
}

/// Returns a server that trusts these certificates, and reads the file `crl` if that exists.
fn trusting(pki: &Pki, names: &[&str]) -> ServerTls {
    concatenate(pki, "trusted", names);
    server_with(pki, |it| {
        it.trusted_ca_file = Some(pki.path("trusted.crt"));
        it.crl_file = Some(pki.path("crl")).filter(|file| file.exists());
    })
}

#[test]
fn a_client_is_accepted_only_with_proof_of_its_key() {
    let (pki, ca) = setup();
    let server = server(&pki, "server");

    for algorithm in [
        &rcgen::PKCS_RSA_SHA256,
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &rcgen::PKCS_ECDSA_P521_SHA512,
        &rcgen::PKCS_ED25519,
    ] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        let public_key = Any::from_der(&key.subject_public_key_info()).unwrap();
        rewrite(&pki, "alice", &ca, |fields| fields[PUBLIC_KEY] = public_key);
        pki.write("alice.key", key.serialize_pem());
        assert_accepts(&pki, &server, "alice");

        pki.write("alice.key", KeyPair::generate_for(algorithm).unwrap().serialize_pem());
        assert_rejects(&pki, &server, "alice", "without proof of its key");
    }
}

#[test]
fn the_raft_port_rejects_version_1() {
    let (pki, _) = setup();
    let peer = PeerTls::load(options(&pki, Some("server"))).unwrap();

    assert_accepts(&pki, peer.server(), "server");
    assert_rejects(&pki, peer.server(), "alice", "only clients may use");
}

#[test]
fn a_client_rejects_a_server_with_version_1() {
    let (pki, _) = setup();

    for version in ALL_VERSIONS {
        let config = ServerConfig::builder_with_provider(aws_lc_rs::default_provider().into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(unchecked_identity(&pki, "alice"));
        let mut session = ServerConnection::new(Arc::new(config)).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        thread::spawn(move || session.complete_io(&mut listener.accept()?.0));

        let socket = Arc::new(TcpStream::connect(&address).unwrap());
        let error = client(&pki, "alice").connect(socket, &address, TIMEOUT).unwrap_err();
        assert_says(&error.to_string(), &["only clients may use"]);
    }
}

#[test]
fn only_a_client_loads_version_1_as_its_own_certificate() {
    let (pki, _) = setup();
    let alice = options(&pki, Some("alice"));
    let mut dialling = options(&pki, Some("server"));
    dialling.client_identity.clone_from(&alice.identity);

    ClientTls::load(alice.clone()).unwrap();
    for error in [
        ServerTls::load(alice.clone()).unwrap_err(),
        PeerTls::load(alice).unwrap_err(),
        PeerTls::load(dialling).unwrap_err(),
    ] {
        assert_says(&error.to_string(), &["alice.crt", "only clients may use"]);
    }
}

#[test]
fn an_inspection_agrees_with_the_handshake() {
    let (pki, _) = setup();
    pki.authority("other", None);
    let key = pki.path("alice.key");
    let against =
        |ca| inspect(&pki.path("alice.crt"), Some(&key), Some(&pki.path(ca)), None).unwrap();

    assert_eq!(against("ca.crt").client_problem, None);
    assert_says(&against("ca.crt").server_problem.unwrap(), &["only clients may use"]);
    assert_says(&against("other.crt").client_problem.unwrap(), &["must itself be in"]);
}

#[test]
fn the_direct_issuer_must_be_trusted() {
    let (pki, ca) = setup();
    issue(&pki, "bob", &pki.authority("middle", Some(&ca)));
    concatenate(&pki, "bob", &["bob", "middle", "ca"]);

    assert_rejects(&pki, &trusting(&pki, &["ca"]), "bob", "\"CN=middle\" must itself be in");
    assert_rejects(&pki, &trusting(&pki, &["alice"]), "alice", "\"CN=ca\" must itself be in");
    assert_accepts(&pki, &trusting(&pki, &["ca", "middle"]), "bob");
}

#[test]
fn the_signature_must_be_that_of_the_named_ca() {
    let (pki, _) = setup();
    rewrite(&pki, "alice", &pki.authority("other", None), |_| {});

    assert_rejects(&pki, &trusting(&pki, &["ca", "other"]), "alice", "no valid signature");
    let optional = server_with(&pki, |it| it.certificate_is_optional = true);
    assert_rejects(&pki, &optional, "alice", "no valid signature");
}

#[test]
fn a_change_to_any_byte_is_rejected() {
    let (pki, _) = setup();
    let intact = chain(&pki, "alice")[0].to_vec();
    let is_accepted = |bytes: &[u8]| {
        write(&pki, "alice", bytes);
        let found = inspect(&pki.path("alice.crt"), None, Some(&pki.path("ca.crt")), None);
        found.is_ok_and(|it| it.client_problem.is_none())
    };

    assert!(is_accepted(&intact));
    assert!(!is_accepted(&[&intact[..], &[5, 0]].concat()));
    for position in 0..intact.len() {
        let mut damaged = intact.clone();
        damaged[position] ^= 1;
        assert!(!is_accepted(&damaged), "byte {position}");
    }
}

#[test]
fn the_dates_count() {
    let (pki, ca) = setup();
    pki.issue_with("old", Some(&ca), |it| it.not_after = date_time_ymd(2020, 1, 2));
    pki.issue_with("early", Some(&ca), |it| it.not_before = date_time_ymd(3000, 1, 2));

    for (name, reason) in [("old", "expired at 2020-01-02"), ("early", "not valid before 3000")] {
        downgrade(&pki, name, &ca);
        assert_rejects(&pki, &server(&pki, "server"), name, reason);
    }
}

#[test]
fn the_limits_of_the_ca_count_and_name_constraints_are_rejected() {
    type Change = fn(&mut CertificateParams);
    let constrain: Change = |it| {
        it.name_constraints = Some(NameConstraints {
            permitted_subtrees: vec![GeneralSubtree::DnsName("kv.test".into())],
            excluded_subtrees: Vec::new(),
        });
    };
    let cases: [(Change, _); 6] = [
        (constrain, "has name constraints"),
        (|it| it.is_ca = IsCa::ExplicitNoCa, "is not an authority"),
        (|it| it.not_after = date_time_ymd(2020, 1, 2), "to 2020-01-02"),
        (|it| it.not_before = date_time_ymd(3000, 1, 2), "from 3000-01-02"),
        (|it| it.key_usages = vec![KeyUsagePurpose::CrlSign], "keyCertSign"),
        (|it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth], "clientAuth"),
    ];

    let (pki, _) = setup();
    for (change, reason) in cases {
        let limited = pki.issue_with("limited", None, |it| {
            it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            change(it);
        });
        issue(&pki, "bob", &limited);
        assert_rejects(&pki, &trusting(&pki, &["ca", "limited"]), "bob", reason);
    }
}

#[test]
fn a_ca_counts_next_to_its_predecessors_of_the_same_name() {
    let (pki, ca) = setup();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "ca");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

    let other_key = KeyPair::generate().unwrap();
    pki.write("rotated.crt", params.self_signed(&other_key).unwrap().pem());
    pki.revoke("crl", &Issuer::new(params.clone(), other_key), &["alice"]);
    params.not_after = date_time_ymd(2020, 1, 2);
    pki.write("expired.crt", params.self_signed(ca.key()).unwrap().pem());

    assert_rejects(&pki, &trusting(&pki, &["expired", "rotated"]), "alice", "to 2020-01-02");
    assert_accepts(&pki, &trusting(&pki, &["expired", "rotated", "ca"]), "alice");
}

#[test]
fn a_revoked_certificate_or_issuer_is_rejected() {
    let (pki, ca) = setup();
    issue(&pki, "bob", &pki.authority("middle", Some(&ca)));
    issue(&pki, "carol", &ca);
    // The name is also the serial number. This one has its high bit set, so DER prepends a zero.
    issue(&pki, "émile", &ca);
    pki.revoke("crl", &ca, &["middle", "carol", "émile"]);

    let server = trusting(&pki, &["ca", "middle"]);
    assert_accepts(&pki, &server, "alice");
    for name in ["bob", "carol", "émile"] {
        assert_rejects(&pki, &server, name, "is revoked");
    }
}

#[test]
fn a_new_revocation_list_closes_only_the_revoked_connection() {
    let (pki, ca) = setup();
    issue(&pki, "bob", &ca);
    pki.revoke("crl", &ca, &[]);
    let server = trusting(&pki, &["ca"]);
    let [alice, from_alice] = connect(&client(&pki, "alice"), &server).unwrap();
    let [bob, from_bob] = connect(&client(&pki, "bob"), &server).unwrap();
    alice.send(b"a").unwrap();
    bob.send(b"b").unwrap();

    pki.revoke("crl", &ca, &["bob"]);
    server.reload();

    assert_eq!(from_alice.receive(&mut [0]).unwrap(), 1);
    assert_says(&from_bob.receive(&mut [0]).unwrap_err().to_string(), &["CN=bob", "is revoked"]);
}

#[test]
fn a_revoked_client_cannot_resume_its_session() {
    let (pki, ca) = setup();

    for version in ALL_VERSIONS {
        pki.revoke("crl", &ca, &[]);
        let server = trusting(&pki, &["ca"]);
        let alice = foreign_client(&pki, "alice", version);
        handshake(&alice, &server).unwrap();

        pki.revoke("crl", &ca, &["alice"]);
        server.reload();
        assert_says(&handshake(&alice, &server).unwrap_err(), &["is revoked"]);
    }
}

#[test]
fn the_allowed_names_count_and_a_common_name_is_no_host() {
    let (pki, ca) = setup();
    issue(&pki, "bob", &ca);

    let by_name = server_with(&pki, |it| it.allowed_common_names = vec!["alice".into()]);
    assert_accepts(&pki, &by_name, "alice");
    assert_rejects(&pki, &by_name, "bob", "none of the allowed Common Names");

    let by_host = server_with(&pki, |it| it.allowed_hostnames = vec!["alice".into()]);
    assert_rejects(&pki, &by_host, "alice", "no subject alternative names");
}

#[test]
fn sha1_and_short_rsa_keys_are_rejected_before_the_proof_of_the_key() {
    let (pki, _) = setup();
    for file in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/openssl")).unwrap() {
        let file = file.unwrap();
        fs::copy(file.path(), pki.path(file.file_name().to_str().unwrap())).unwrap();
    }
    let server = trusting(&pki, &["strong-ca", "weak-ca"]);
    let nobody = server_with(&pki, |it| {
        it.trusted_ca_file = Some(pki.path("trusted.crt"));
        it.allowed_common_names = vec!["nobody".into()];
    });

    // Names are checked after the certificate, and before the proof. Only `plain` gets that far.
    for (name, reason) in [
        ("plain", "none of the allowed Common Names"),
        ("sha1", "signed with SHA-1"),
        ("rsa1024", "RSA key of 1024 bits"),
        ("of-weak-ca", "a CA's RSA key needs at least 2048 bits"),
    ] {
        pki.write(&format!("{name}.key"), pki.read("alice.key"));
        assert_rejects(&pki, &nobody, name, reason);
    }
    assert_rejects(&pki, &server, "plain", "without proof of its key");
}

#[test]
fn fields_of_later_versions_are_rejected() {
    let (pki, ca) = setup();
    let server = server(&pki, "server");

    pki.issue("bob", &ca);
    rewrite(&pki, "bob", &ca, |fields| drop(fields.remove(0)));
    assert_rejects(&pki, &server, "bob", "version 1, but extensions");

    for unique_id in [[0x81, 2, 0, 1], [0x82, 2, 0, 1]] {
        issue(&pki, "bob", &ca);
        rewrite(&pki, "bob", &ca, |fields| fields.push(Any::from_der(&unique_id).unwrap()));
        assert_rejects(&pki, &server, "bob", "or unique ids");
    }

    let version_2 = Any::from_der(&[0xa0, 3, 2, 1, 1]).unwrap();
    rewrite(&pki, "alice", &ca, |fields| fields.insert(0, version_2));
    assert_rejects(&pki, &server, "alice", "UnsupportedCertVersion");
}

#[test]
fn a_malformed_certificate_is_rejected_despite_its_signature() {
    let (pki, ca) = setup();
    let ed25519: &[u8] = &[0x30, 5, 6, 3, 0x2b, 0x65, 0x70];
    let truncated_name: &[u8] = &[0x30, 2, 0x31, 9];

    for (position, bytes) in [(ALGORITHM, ed25519), (SUBJECT, truncated_name)] {
        issue(&pki, "bob", &ca);
        rewrite(&pki, "bob", &ca, |fields| fields[position] = Any::from_der(bytes).unwrap());
        assert_rejects(&pki, &server(&pki, "server"), "bob", "is malformed");
    }
}

#[test]
fn a_client_certificate_is_never_a_ca() {
    let (pki, ca) = setup();
    let bob = pki.authority("bob", Some(&ca));
    downgrade(&pki, "bob", &ca);
    issue(&pki, "old-child", &bob);
    pki.issue("new-child", &bob);

    for (child, reason) in [("old-child", "must itself be in"), ("new-child", "CN=new-child")] {
        concatenate(&pki, child, &[child, "bob"]);
        assert_rejects(&pki, &trusting(&pki, &["ca"]), child, reason);
        assert_rejects(&pki, &trusting(&pki, &["ca", "bob"]), child, "is not an authority");
    }
    assert_accepts(&pki, &trusting(&pki, &["ca", "bob"]), "bob");
}

#[test]
fn a_trusted_root_of_version_1_is_never_a_client() {
    let (pki, _) = setup();
    let root = pki.authority("root", None);
    downgrade(&pki, "root", &root);
    issue(&pki, "bob", &root);

    let server = trusting(&pki, &["root"]);
    assert_accepts(&pki, &server, "bob");
    assert_rejects(&pki, &server, "root", "the key of a CA");
}
