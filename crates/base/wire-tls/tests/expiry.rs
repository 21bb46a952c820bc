//! Which of the dates in a server's files count.

use rcgen::{BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, date_time_ymd};
use wire_tls::{ExpiryKind, PeerTls, ServerTls};

use crate::pki::{Authority, Pki};
use crate::{client, connect, options, server};

fn authority_until(pki: &Pki, name: &str, parent: Option<&Authority>, year: i32) -> Authority {
    pki.issue_with(name, parent, |it| {
        it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        it.not_after = date_time_ymd(year, 1, 1);
    })
}

/// Writes `copy.crt`, another certificate for the name and the key of a CA.
fn reissue(pki: &Pki, name: &str, ca: &Authority, parent: &Authority, year: i32) {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(year, 1, 1);

    pki.write("copy.crt", params.signed_by(ca.key(), parent).unwrap().pem());
}

fn bundle(pki: &Pki, file: &str, names: &[&str]) {
    let contents: String = names.iter().map(|name| pki.read(&format!("{name}.crt"))).collect();
    pki.write(file, contents);
}

/// Describes the earliest date of a kind as `NAME in FILE until DATE`, or returns `none`.
fn earliest(server: &ServerTls, kind: ExpiryKind) -> String {
    let Some(expiry) = server.expiries().into_iter().find(|it| it.kind == kind) else {
        return "none".into();
    };

    let time = date_time_ymd(1970, 1, 1) + std::time::Duration::from_secs(expiry.unix_seconds);
    let file = expiry.path.file_name().unwrap().display();
    format!("{} in {file} until {}", expiry.common_name.unwrap(), time.date())
}

fn earliest_ca(server: &ServerTls) -> String {
    earliest(server, ExpiryKind::Authority)
}

#[test]
fn a_certificate_and_its_ca_count_but_no_unused_ca() {
    let pki = Pki::new();
    let root = authority_until(&pki, "root", None, 2200);
    pki.issue_with("server", Some(&root), |it| it.not_after = date_time_ymd(2300, 1, 1));
    authority_until(&pki, "old", None, 2020);
    // An unused CA may also have the name of the one in use.
    pki.issue_with("namesake", None, |it| it.distinguished_name.push(DnType::CommonName, "root"));
    bundle(&pki, "ca.crt", &["old", "root", "namesake"]);

    let server = server(&pki, "server");
    assert_eq!(earliest(&server, ExpiryKind::Certificate), "server in server.crt until 2300-01-01");
    assert_eq!(earliest_ca(&server), "root in ca.crt until 2200-01-01");
}

#[test]
fn a_renewed_ca_supersedes_its_earlier_certificate() {
    let pki = Pki::new();
    let root = authority_until(&pki, "ca", None, 2200);
    pki.issue("server", &root);
    bundle(&pki, "server.crt", &["server", "ca"]);
    let server = server(&pki, "server");

    reissue(&pki, "ca", &root, &root, 2300);
    bundle(&pki, "ca.crt", &["ca", "copy"]);
    server.reload();
    assert_eq!(earliest_ca(&server), "ca in ca.crt until 2300-01-01");
}

#[test]
fn an_intermediate_ca_counts_until_the_chain_has_its_successor() {
    let pki = Pki::new();
    let root = authority_until(&pki, "ca", None, 2300);
    let middle = authority_until(&pki, "middle", Some(&root), 2200);
    pki.issue("server", &middle);
    bundle(&pki, "leaf.crt", &["server"]);
    bundle(&pki, "server.crt", &["leaf", "middle"]);
    reissue(&pki, "middle", &middle, &root, 2400);
    bundle(&pki, "ca.crt", &["ca", "copy"]);

    let server = server(&pki, "server");
    assert_eq!(earliest_ca(&server), "middle in server.crt until 2200-01-01");

    bundle(&pki, "server.crt", &["leaf", "copy"]);
    server.reload();
    assert_eq!(earliest_ca(&server), "ca in ca.crt until 2300-01-01");
}

#[test]
fn a_cross_signed_copy_of_a_trusted_root_does_not_count() {
    let pki = Pki::new();
    let root = authority_until(&pki, "ca", None, 2300);
    reissue(&pki, "ca", &root, &authority_until(&pki, "old", None, 2020), 2020);
    pki.issue("server", &root);
    bundle(&pki, "server.crt", &["server", "copy", "old"]);

    assert_eq!(earliest_ca(&server(&pki, "server")), "ca in ca.crt until 2300-01-01");
}

#[test]
fn the_last_trusted_ca_counts_without_any_client() {
    let pki = Pki::new();
    pki.issue("server", &pki.authority("public", None));
    authority_until(&pki, "old", None, 2020);
    authority_until(&pki, "clients", None, 2200);
    bundle(&pki, "ca.crt", &["clients", "old"]);

    assert_eq!(earliest_ca(&server(&pki, "server")), "clients in ca.crt until 2200-01-01");
}

#[test]
fn the_ca_of_a_client_and_its_list_count_until_they_are_removed() {
    let pki = Pki::new();
    pki.issue("server", &authority_until(&pki, "new", None, 2300));
    let old = authority_until(&pki, "old", None, 2200);
    pki.issue("alice", &old);
    pki.revoke("crl", &old, &["bob"]);
    bundle(&pki, "ca.crt", &["old", "new"]);

    let mut options = options(&pki, Some("server"));
    options.crl_file = Some(pki.path("crl"));
    let server = ServerTls::load(options).unwrap();
    let unused = server.expiries();
    assert_eq!(earliest_ca(&server), "new in ca.crt until 2300-01-01");
    assert_eq!(earliest(&server, ExpiryKind::RevocationList), "none");

    drop(connect(&client(&pki, "alice"), &server).unwrap());
    server.reload();
    assert_eq!(earliest_ca(&server), "old in ca.crt until 2200-01-01");
    assert_eq!(earliest(&server, ExpiryKind::RevocationList), "old in crl until 2020-02-01");

    bundle(&pki, "ca.crt", &["new"]);
    server.reload();
    assert_eq!(server.expiries(), unused);
}

#[test]
fn a_peer_connection_from_before_a_rotation_keeps_no_ca_in_use() {
    let pki = Pki::new();
    pki.issue("node", &authority_until(&pki, "old", None, 2200));
    let new = authority_until(&pki, "new", None, 2300);
    bundle(&pki, "ca.crt", &["old", "new"]);

    let peer = PeerTls::load(options(&pki, Some("node"))).unwrap();
    let _open = connect(peer.client(), peer.server()).unwrap();
    assert_eq!(earliest_ca(peer.server()), "old in ca.crt until 2200-01-01");

    pki.issue("node", &new);
    peer.server().reload();
    assert_eq!(earliest_ca(peer.server()), "new in ca.crt until 2300-01-01");
}
