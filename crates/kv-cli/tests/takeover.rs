//! Tests `import --from-etcd` and `import --from-snapshot`.

use serde_json::{Value, json};

use crate::local::Local;
use crate::runs::{Run, kv_cli, parsed};

/// Saved with `etcdctl snapshot save`.
const SNAPSHOT: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/../etcd-file/tests/data/etcd-3.4.23.db");

fn run(server: &Local, arguments: &[&str]) -> Run {
    kv_cli(&[&["--endpoints", &server.address, "--timeout", "20s"], arguments].concat(), b"")
}

fn pairs(server: &Local) -> Value {
    parsed(&run(server, &["-o", "json", "list", "--values"]))["kvs"].clone()
}

#[test]
fn a_snapshot_of_etcd_becomes_the_content_of_a_new_cluster() {
    let server = Local::start();
    let import = run(&server, &["-o", "json", "import", "--from-snapshot", SNAPSHOT]);
    assert_eq!(import.code, 0, "{import:?}");
    let pairs = pairs(&server);
    assert_eq!(parsed(&import)["keys"], json!(pairs.as_array().map(Vec::len)));
    let put = run(&server, &["put", "colour", "green"]);
    assert_eq!((put.code, put.out.as_str()), (0, "ok\n"), "it serves its clients: {put:?}");
    let again = run(&server, &["import", "--from-snapshot", SNAPSHOT]);
    assert!(again.err.contains("import into a new cluster"), "{again:?}");
    assert_ne!(again.code, 0);
}

#[test]
fn a_running_store_is_copied_with_revisions_and_leases() {
    // It answers as an etcd does.
    let (old, new) = (Local::start(), Local::start());
    for number in 0..30 {
        let number = number.to_string();
        assert_eq!(run(&old, &["put", &format!("keys/{number}"), &number]).code, 0);
    }
    let lease = run(&old, &["lease", "grant", "10m"]).out.trim().to_owned();
    for command in [
        vec!["put", "leased", "x", "--lease", &lease],
        vec!["put", "keys/3", "again"],
        vec!["delete", "keys/4"],
    ] {
        assert_eq!(run(&old, &command).code, 0, "{command:?}");
    }
    let import = run(&new, &["-o", "json", "import", "--now", "--from-etcd", &old.address]);
    assert_eq!(import.code, 0, "{import:?}");
    assert_eq!(parsed(&import)["keys"], json!(30));
    assert_eq!(pairs(&new), pairs(&old));
    assert!(run(&new, &["lease", "list"]).out.contains(&lease));
}

#[test]
fn what_cannot_be_taken_over_is_refused_with_a_way_out() {
    let server = Local::start();
    let tls = run(&server, &["import", "--from-etcd", "https://127.0.0.1:2379"]);
    assert!(tls.code == 2 && tls.err.contains("--from-snapshot"), "{tls:?}");
    let file = run(&server, &["import", "--from-snapshot", "Cargo.toml"]);
    assert!(file.code == 2 && file.err.contains("not a valid etcd snapshot"), "{file:?}");
    // A server that is no etcd and no store.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound socket").to_string();
    drop(listener);
    let nobody = run(&server, &["import", "--now", "--from-etcd", &address]);
    assert!(nobody.code == 4 && nobody.err.contains(&address), "{nobody:?}");
    assert_eq!(run(&server, &["put", "a", "b"]).code, 0, "nothing was begun");
}
