//! Who gets in, and what both sides are told otherwise.

use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyUsagePurpose, date_time_ymd,
};
use wire_tls::{ClientTls, PeerTls, ServerTls, Version};

use crate::pki::Pki;
use crate::{assert_says, client, connect, options, server};

#[test]
fn each_rejection_of_a_client_names_subject_cause_and_remedy() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    let other = pki.authority("other", None);
    let impostor =
        pki.issue_with("impostor", None, |it| it.distinguished_name.push(DnType::CommonName, "ca"));
    let leaf = pki.issue_with("server", Some(&ca), |_| {});

    pki.issue_with("old", Some(&ca), |it| it.not_after = date_time_ymd(2020, 1, 2));
    pki.issue_with("early", Some(&ca), |it| it.not_before = date_time_ymd(3000, 1, 2));
    pki.issue_with("web", Some(&ca), |it| {
        it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    });
    pki.issue_with("any", Some(&ca), |it| {
        it.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
    });

    pki.authority("middle", Some(&ca));
    for (name, issuer) in
        [("foreign", &other), ("forged", &impostor), ("gone", &ca), ("sub", &leaf)]
    {
        pki.issue(name, issuer);
    }
    pki.write("sub.crt", pki.read("sub.crt") + &pki.read("server.crt"));
    pki.revoke("crl", &ca, &["gone"]);

    for version in [Version::Tls12, Version::Tls13] {
        let mut files = options(&pki, Some("server"));
        files.crl_file = Some(pki.path("crl"));
        files.max_version = Some(version);
        let server = ServerTls::load(files).unwrap();

        for (name, in_log, at_client) in [
            ("old", "expired at 2020-01-02T00:00:00Z: renew it", "as expired"),
            ("early", "is not valid before 3000-01-02", "not yet valid"),
            ("web", "lacks the extended key usage clientAuth: issue", "extended key usages"),
            ("any", "lacks the extended key usage clientAuth", "extended key usages"),
            ("middle", "CA:FALSE", "as invalid"),
            ("foreign", "issued by \"CN=other\", which is not in", "does not trust the issuer"),
            ("forged", "issued by another \"CN=ca\"", "does not trust the issuer"),
            ("sub", "which is not an authority", "as invalid"),
            ("gone", "is revoked: issue a new one", "as revoked"),
        ] {
            let errors = connect(&client(&pki, name), &server).unwrap_err();
            assert_says(&errors[0], &[&format!("\"CN={name}\""), at_client]);
            assert_says(&errors[1], &[&format!("\"CN={name}\""), in_log]);
        }

        let anonymous = ClientTls::load(options(&pki, None)).unwrap();
        let errors = connect(&anonymous, &server).unwrap_err();
        assert_says(&errors[0], &["requires a client certificate"]);
        assert_says(&errors[1], &["presented no certificate"]);
    }
}

#[test]
fn a_server_needs_the_host_among_its_alternative_names() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("alice", &ca);
    let elsewhere = rcgen::SanType::DnsName("kv.test".try_into().unwrap());
    pki.issue_with("moved", Some(&ca), |it| it.subject_alt_names = vec![elsewhere]);
    pki.issue_with("127.0.0.1", Some(&ca), |it| it.subject_alt_names.clear());
    let alice = client(&pki, "alice");

    let errors = connect(&alice, &server(&pki, "moved")).unwrap_err();
    assert_says(&errors[0], &["\"CN=moved\" is valid for kv.test, but not for 127.0.0.1"]);

    let errors = connect(&alice, &server(&pki, "127.0.0.1")).unwrap_err();
    assert_says(&errors[0], &["Common Name does not count"]);

    assert!(server(&pki, "moved").problem_at("kv.test").is_none());
    assert!(server(&pki, "moved").problem_at("[::1]").is_some());
}

#[test]
fn only_a_verified_certificate_has_a_name_and_it_must_be_an_allowed_one() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    for name in ["server", "alice", "bob"] {
        pki.issue(name, &ca);
    }

    let name_at = |change: fn(&mut wire_tls::Options), name| {
        let mut files = options(&pki, Some("server"));
        change(&mut files);
        let ends = connect(&client(&pki, name), &ServerTls::load(files).unwrap());
        ends.map(|[_, accepted]| accepted.peer_common_name()).map_err(|[_, why]| why)
    };

    assert_eq!(name_at(|_| {}, "alice"), Ok(Some("alice".into())));
    assert_eq!(name_at(|it| it.trusted_ca_file = None, "alice"), Ok(None));

    let only_alice = |it: &mut wire_tls::Options| it.allowed_common_names = vec!["alice".into()];
    assert!(name_at(only_alice, "alice").is_ok());
    assert_says(
        &name_at(only_alice, "bob").unwrap_err(),
        &["CN=bob", "allowed Common Names (alice)"],
    );

    assert!(
        name_at(|it| it.allowed_hostnames = vec!["a.test".into(), "127.0.0.1".into()], "bob")
            .is_ok()
    );
    assert!(name_at(|it| it.allowed_hostnames = vec!["bob".into()], "bob").is_err());
}

#[test]
fn a_self_signed_ca_is_a_leaf_only_if_it_is_trusted_itself_and_valid() {
    let pki = Pki::new();
    pki.authority("ca", None);
    pki.authority("other", None);

    assert!(connect(&client(&pki, "ca"), &server(&pki, "ca")).is_ok());
    assert!(connect(&client(&pki, "other"), &server(&pki, "ca")).is_err());

    pki.issue_with("ca", None, |it| {
        it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        it.not_after = date_time_ymd(2020, 1, 2);
    });
    assert_says(&connect(&client(&pki, "ca"), &server(&pki, "ca")).unwrap_err()[0], &["expired"]);
}

/// Returns what a server that trusts these certificates says about the client `name`.
fn verdict(pki: &Pki, trusted: &[&str], name: &str) -> Result<(), String> {
    let trusted: String = trusted.iter().map(|it| pki.read(&format!("{it}.crt"))).collect();
    pki.write("trusted.crt", trusted);

    let mut files = options(pki, Some("server"));
    files.trusted_ca_file = Some(pki.path("trusted.crt"));
    files.crl_file = Some(pki.path("crl")).filter(|it| it.exists());
    connect(&client(pki, name), &ServerTls::load(files).unwrap()).map(drop).map_err(|[_, why]| why)
}

#[test]
fn a_trusted_certificate_that_is_no_ca_admits_only_itself() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("server", &ca);

    for (is_ca, issuer) in
        [(IsCa::ExplicitNoCa, None), (IsCa::NoCa, None), (IsCa::ExplicitNoCa, Some(&ca))]
    {
        pki.issue("root", &pki.issue_with("alice", issuer, |it| it.is_ca = is_ca));
        assert_eq!(verdict(&pki, &["alice"], "alice"), Ok(()));
        let why = verdict(&pki, &["alice"], "root").unwrap_err();
        assert_says(&why, &["CN=root", "\"CN=alice\", which is not an authority"]);
    }

    pki.revoke("crl", &ca, &["alice"]);
    assert_says(&verdict(&pki, &["alice", "ca"], "alice").unwrap_err(), &["revoked"]);
}

#[test]
fn the_limits_of_every_issuer_count_also_if_it_is_trusted() {
    type Change = fn(&mut CertificateParams);
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("server", &ca);

    let cases: [(Change, _); 7] = [
        (|it| it.not_after = date_time_ymd(2020, 1, 2), Some("to 2020-01-02")),
        (|it| it.not_before = date_time_ymd(3000, 1, 2), Some("from 3000-01-02")),
        (
            |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
            Some("clientAuth"),
        ),
        (|it| it.key_usages = vec![KeyUsagePurpose::CrlSign], Some("keyCertSign")),
        (|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(0)), Some("pathlen")),
        (|it| it.is_ca = IsCa::Ca(BasicConstraints::Constrained(1)), None),
        (|it| it.key_usages = vec![KeyUsagePurpose::KeyCertSign], None),
    ];

    for (change, problem) in cases {
        let limited = pki.issue_with("limited", Some(&ca), |it| {
            it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            change(it);
        });
        pki.issue("alice", &pki.authority("middle", Some(&limited)));
        pki.write(
            "alice.crt",
            ["alice.crt", "middle.crt", "limited.crt"].map(|it| pki.read(it)).concat(),
        );

        assert_eq!(verdict(&pki, &["ca"], "alice").is_err(), problem.is_some(), "{problem:?}");
        match (verdict(&pki, &["limited"], "alice"), problem) {
            (Err(why), Some(problem)) => assert_says(&why, &["CN=alice", "CN=limited", problem]),
            (verdict, problem) => assert_eq!((verdict, problem), (Ok(()), None)),
        }
    }
}

#[test]
fn a_root_counts_next_to_its_expired_predecessor_and_may_have_any_usage() {
    let pki = Pki::new();
    pki.issue("server", &pki.authority("ca", None));
    let root = pki.authority("root", None);
    pki.issue("alice", &root);

    for (name, year) in [("expired", 2020), ("renewed", 3000)] {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, "root");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::Any];
        params.not_after = date_time_ymd(year, 1, 2);
        pki.write(&format!("{name}.crt"), params.self_signed(root.key()).unwrap().pem());
    }

    assert!(verdict(&pki, &["expired"], "alice").is_err());
    assert_eq!(verdict(&pki, &["expired", "renewed"], "alice"), Ok(()));
}

#[test]
fn a_ca_is_shared_with_servers_that_trust_one_of_its_issuers() {
    let pki = Pki::new();
    let middle = pki.authority("middle", Some(&pki.authority("root", None)));
    pki.issue("server", &pki.authority("lowest", Some(&middle)));
    pki.write("server.crt", pki.read("server.crt") + &pki.read("middle.crt"));
    pki.issue_with("namesake", None, |it| {
        it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        it.distinguished_name.push(DnType::CommonName, "root");
    });

    let trusting = |name: &str| {
        let mut files = options(&pki, Some("server"));
        files.trusted_ca_file = Some(pki.path(&format!("{name}.crt")));
        ServerTls::load(files).unwrap()
    };

    for (own, other, is_shared) in [
        ("root", "root", true),
        ("middle", "root", true),
        ("lowest", "root", true),
        ("root", "middle", false),
        ("middle", "namesake", false),
    ] {
        assert_eq!(
            trusting(own).shares_authority_with(&trusting(other)),
            is_shared,
            "{own} {other}"
        );
    }
}

#[test]
fn a_revoked_intermediate_takes_its_certificates_with_it_even_if_it_is_listed_as_trusted() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("server", &ca);
    pki.issue("alice", &pki.authority("middle", Some(&ca)));
    pki.write("alice.crt", pki.read("alice.crt") + &pki.read("middle.crt"));
    pki.write("both.crt", pki.read("ca.crt") + &pki.read("middle.crt"));

    for (trusted, revoked) in
        [("ca.crt", "ca"), ("ca.crt", "middle"), ("both.crt", "ca"), ("both.crt", "middle")]
    {
        pki.revoke("crl", &ca, &[revoked]);
        let mut files = options(&pki, Some("server"));
        files.trusted_ca_file = Some(pki.path(trusted));
        files.crl_file = Some(pki.path("crl"));

        let ends = connect(&client(&pki, "alice"), &ServerTls::load(files).unwrap());
        assert_eq!(ends.is_ok(), revoked == "ca", "{trusted} {revoked}");
    }
}

#[test]
fn options_that_cannot_work_are_rejected_when_they_are_loaded() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("node", &ca);
    let mut policies = CustomExtension::from_oid_content(&[2, 5, 29, 32], vec![0x30, 0]);
    policies.set_criticality(true);
    pki.issue_with("strict", Some(&ca), |it| it.custom_extensions = vec![policies]);

    let load = |change: fn(&mut wire_tls::Options), name| {
        let mut files = options(&pki, Some(name));
        change(&mut files);
        PeerTls::load(files).map(drop).map_err(|why| why.to_string())
    };

    assert_says(&load(|_| {}, "strict").unwrap_err(), &["strict.crt", "critical extension"]);
    assert_says(&load(|it| it.trusted_ca_file = None, "node").unwrap_err(), &["trusted CA file"]);

    let obsolete =
        |it: &mut wire_tls::Options| it.cipher_suites = vec!["TLS_RSA_WITH_RC4_128_SHA".into()];
    assert_says(&load(obsolete, "node").unwrap_err(), &["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);

    let of_go = |it: &mut wire_tls::Options| {
        it.cipher_suites = vec!["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305".into()];
    };
    assert_eq!(load(of_go, "node"), Ok(()));
}

#[test]
fn an_authority_with_an_unknown_critical_extension_is_rejected_on_request() {
    let pki = Pki::new();
    let unknown: &[u64] = &[1, 3, 6, 1, 4, 1, 99_999];
    let policies: &[u64] = &[2, 5, 29, 32];
    pki.issue("node", &pki.authority("plain", None));

    for (oid, is_critical, is_trusted) in
        [(unknown, true, false), (unknown, false, true), (policies, true, true)]
    {
        let mut extension = CustomExtension::from_oid_content(oid, vec![0x30, 0]);
        extension.set_criticality(is_critical);
        let marked = pki.issue_with("marked", None, |it| {
            it.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
            it.custom_extensions = vec![extension];
        });
        pki.issue("alice", &marked);
        pki.write("ca.crt", pki.read("plain.crt") + &pki.read("marked.crt"));

        let server = ServerTls::load(options(&pki, Some("node"))).unwrap();
        assert_eq!(connect(&client(&pki, "alice"), &server).is_ok(), is_trusted, "{oid:?}");
        assert!(connect(&client(&pki, "node"), &server).is_ok(), "the other CA stays trusted");
    }
}

#[test]
fn a_trusted_ca_may_begin_before_1970_and_have_large_object_identifiers() {
    let changes: [fn(&mut CertificateParams); _] = [
        |it| it.not_before = date_time_ymd(1969, 12, 31),
        // Go writes this date if a program does not set one.
        |it| it.not_before = date_time_ymd(1, 1, 1),
        // Anyone may derive an identifier below 2.25 from a UUID.
        |it| {
            let extension = CustomExtension::from_oid_content(&[2, 25, 1 << 40], vec![5, 0]);
            it.custom_extensions.push(extension);
        },
    ];

    for change in changes {
        let pki = Pki::new();
        let ca = pki.issue_with("ca", None, |it| {
            it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            change(it);
        });
        pki.issue("server", &ca);
        pki.issue("alice", &ca);

        let [_, accepted] = connect(&client(&pki, "alice"), &server(&pki, "server")).unwrap();
        assert_eq!(accepted.peer_common_name().as_deref(), Some("alice"));
    }
}
