//! Files as people save them, and what happens when they change.

use wire::transport::Transport;
use wire_tls::{ServerTls, inspect};

use crate::pki::Pki;
use crate::{assert_says, client, connect, options, server, wait_for};

#[test]
fn pem_is_read_as_people_save_it() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("alice", &ca);
    pki.issue("server", &pki.authority("middle", Some(&ca)));

    let [leaf, middle, key] = ["server.crt", "middle.crt", "server.key"].map(|it| pki.read(it));
    let all = format!("{leaf}{middle}{key}");
    let alice = client(&pki, "alice");
    let windows = format!("\u{feff}{all}").replace('\n', "\r\n");
    let [little, big]: [Vec<u8>; 2] = [u16::to_le_bytes, u16::to_be_bytes]
        .map(|order| windows.encode_utf16().flat_map(order).collect());

    pki.write("saved.crt", &little[2..]);
    pki.write("saved.key", &key);
    let why = ServerTls::load(options(&pki, Some("saved"))).unwrap_err().to_string();
    assert_says(&why, &["saved.crt cannot be read", "without a byte order mark"]);

    for (what, contents) in [
        ("CRLF", all.replace('\n', "\r\n").into_bytes()),
        ("byte order marks", format!("\u{feff}{leaf}\u{feff}{middle}{key}").into()),
        ("UTF-16, little-endian", little),
        ("UTF-16, big-endian", big),
        ("a comment in Latin-1", [b"Andr\xe9\n", all.as_bytes()].concat()),
        ("indentation", format!("  {}", all.replace('\n', " \n  ")).into()),
        ("no final newlines", [leaf.trim(), middle.trim(), key.trim()].concat().into()),
        (
            "text and another order",
            format!("Bag Attributes\n{key}{middle}subject=x\n{leaf}").into(),
        ),
    ] {
        pki.write("saved.crt", &contents);
        pki.write("saved.key", &contents);
        assert_eq!(connect(&alice, &server(&pki, "saved")).err(), None, "{what}");
    }
}

#[test]
fn a_wrong_file_is_named_with_the_remedy_and_without_its_contents() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("server", &ca);
    let [leaf, key, other_key] = ["server.crt", "server.key", "ca.key"].map(|it| pki.read(it));
    let secret = key.lines().nth(1).unwrap();

    for (certificate, key, expected) in [
        (&key, &key, "wrong.crt contains no certificate"),
        (&leaf, &leaf, "wrong.key contains no private key"),
        (&leaf, &other_key, "wrong.key is not the key of the certificate \"CN=server\""),
        (&leaf, &key.replace("PRIVATE", "ENCRYPTED PRIVATE"), "openssl pkey"),
        (&leaf, &key[..100].to_owned(), "wrong.key has an incomplete"),
        (&leaf, &key.replacen('\n', " ", 1), "wrong.key has an incomplete"),
    ] {
        pki.write("wrong.crt", certificate);
        pki.write("wrong.key", key);
        let why = ServerTls::load(options(&pki, Some("wrong"))).unwrap_err().to_string();
        assert!(why.contains(expected) && !why.contains(secret), "{why}");
    }

    let why = ServerTls::load(options(&pki, Some("missing"))).unwrap_err().to_string();
    assert_says(&why, &["missing.crt cannot be read"]);
}

#[test]
fn the_last_valid_pair_serves_until_both_files_are_replaced() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    for name in ["server", "next", "alice"] {
        pki.issue(name, &ca);
    }
    let alice = client(&pki, "alice");
    let server = server(&pki, "server");
    let presented = || connect(&alice, &server).unwrap()[0].peer_common_name().unwrap();

    pki.write("server.crt", pki.read("next.crt"));
    wait_for("the mismatch", || server.has_invalid_files());
    assert_eq!(presented(), "server");

    pki.write("server.key", pki.read("next.key"));
    wait_for("the new pair", || presented() == "next");
    assert!(!server.has_invalid_files());
}

#[test]
fn a_revocation_closes_open_connections_and_no_invalid_list_lifts_it() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    for name in ["server", "alice", "bob"] {
        pki.issue(name, &ca);
    }
    pki.revoke("crl", &ca, &[]);

    let mut files = options(&pki, Some("server"));
    files.crl_file = Some(pki.path("crl"));
    let server = ServerTls::load(files).unwrap();

    let alice = client(&pki, "alice");
    let bob = client(&pki, "bob");
    let of_alice = connect(&alice, &server).unwrap();
    let of_bob = connect(&bob, &server).unwrap();
    of_bob[0].send(b"unread").unwrap();

    pki.revoke("crl", &ca, &["bob"]);
    assert!(matches!(of_bob[0].receive(&mut [0]), Ok(0)), "the connection is closed");
    assert_says(&of_bob[1].receive(&mut [0]).unwrap_err().to_string(), &["revoked"]);

    let impostor = Pki::new().authority("ca", None);
    pki.revoke("crl", &impostor, &["alice"]);
    wait_for("the forged list", || server.has_invalid_files());
    assert!(connect(&alice, &server).is_ok() && connect(&bob, &server).is_err());
    of_alice[0].send(b"!").unwrap();
    assert_eq!(of_alice[1].receive(&mut [0]).unwrap(), 1);
}

#[test]
fn an_empty_file_has_no_revocation_lists_but_lifts_none() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    for name in ["server", "next", "bob"] {
        pki.issue(name, &ca);
    }

    let mut files = options(&pki, Some("server"));
    files.crl_file = Some(pki.path("crl"));
    pki.revoke("crl", &ca, &["bob"]);
    let running = ServerTls::load(files.clone()).unwrap();
    let bob = client(&pki, "bob");

    pki.write("crl", "\n");
    assert!(connect(&bob, &ServerTls::load(files).unwrap()).is_ok());

    // The reload that finds the new pair has also read the list.
    let of_next = client(&pki, "next");
    pki.write("server.crt", pki.read("next.crt"));
    pki.write("server.key", pki.read("next.key"));
    let presented = || connect(&of_next, &running).unwrap()[0].peer_common_name().unwrap();
    wait_for("the reload", || presented() == "next");
    assert!(connect(&bob, &running).is_err());
}

#[test]
fn a_ca_can_be_replaced_by_one_with_the_same_name() {
    let pki = Pki::new();
    let next = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("server", &ca);
    pki.issue("alice", &ca);
    // The serial number of the new certificate is on the list of the old authority.
    pki.issue("bob", &next.authority("ca", None));
    pki.revoke("crl", &ca, &["bob"]);
    pki.write("trusted.crt", pki.read("ca.crt"));

    let mut files = options(&pki, Some("server"));
    files.trusted_ca_file = Some(pki.path("trusted.crt"));
    files.crl_file = Some(pki.path("crl"));
    let server = ServerTls::load(files).unwrap();
    let bob = client(&pki, "bob");
    let [of_alice, _accepted] = connect(&client(&pki, "alice"), &server).unwrap();

    pki.write("trusted.crt", pki.read("ca.crt") + &next.read("ca.crt"));
    wait_for("the new authority", || connect(&bob, &server).is_ok());

    pki.write("trusted.crt", next.read("ca.crt"));
    assert!(matches!(of_alice.receive(&mut [0]), Ok(0)), "the connection is closed");
}

#[test]
fn an_inspection_predicts_the_handshake() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.authority("other", None);
    pki.issue("node", &ca);

    let problems = |key, trusted, host| {
        let key = pki.path(key);
        let trusted = pki.path(trusted);
        let found = inspect(&pki.path("node.crt"), Some(&key), Some(&trusted), Some(host)).unwrap();
        [found.server_problem.is_some(), found.client_problem.is_some()]
    };

    assert_eq!(problems("node.key", "ca.crt", "127.0.0.1"), [false, false]);
    assert_eq!(problems("node.key", "ca.crt", "kv.test"), [true, false]);
    assert_eq!(problems("node.key", "other.crt", "127.0.0.1"), [true, true]);
    assert_eq!(problems("ca.key", "ca.crt", "127.0.0.1"), [true, true]);
}

#[test]
fn a_list_that_has_lost_its_ca_is_reported_before_a_start_rejects_it() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    let old = pki.authority("old", None);
    pki.issue("server", &ca);
    let new_alone = pki.read("ca.crt");
    pki.write("ca.crt", [new_alone.clone(), pki.read("old.crt")].concat());
    pki.revoke("crl", &old, &[]);

    let mut files = options(&pki, Some("server"));
    files.crl_file = Some(pki.path("crl"));
    let running = ServerTls::load(files.clone()).unwrap();

    pki.write("ca.crt", new_alone);
    assert!(ServerTls::load(files).is_err());
    wait_for("the warning", || running.has_invalid_files());
}

#[test]
fn a_client_closes_its_connections_only_for_a_certificate_of_another_issuer() {
    let pki = Pki::new();
    let ca = pki.authority("ca", None);
    pki.issue("server", &ca);
    pki.issue("alice", &ca);
    let server = server(&pki, "server");
    let alice = client(&pki, "alice");
    let [_kept, accepted] = connect(&alice, &server).unwrap();

    pki.issue_with("alice", Some(&ca), |it| it.serial_number = Some(7.into()));
    wait_for("the renewal", || {
        connect(&alice, &server).unwrap()[1].peer_certificate().unwrap().serial == [7]
    });
    accepted.socket().set_nonblocking(true).unwrap();
    let is_open =
        || accepted.receive(&mut [0]).is_err_and(|it| it.kind() == std::io::ErrorKind::WouldBlock);
    assert!(is_open());

    pki.issue("alice", &pki.authority("other", None));
    wait_for("the end of the connection", || !is_open());
}
