//! Responses that the node must build as a whole.

use kv_proto::{Operation, Put, Range, Transaction};

use super::protocols::Protocol;
use super::{MIB, capped_node_with, peak_mib};

#[test]
fn a_transaction_returns_what_fits_the_node_and_never_denies_an_applied_write() {
    let _turn = crate::memory_turn();

    // One block in use at the end of an arena keeps the freed memory before it resident. That is
    // rare, but this threshold has the same effect in every run.
    let cluster = capped_node_with(256, &[("MALLOC_TRIM_THRESHOLD_", "1000000000")]);
    let address = cluster.client_address(1);
    let mut client = cluster.client();
    for number in 0..8 {
        client.put(format!("app/{number}").as_bytes(), &vec![number; MIB]).unwrap();
    }

    let lists = |count| vec![Operation::from(Range::new("app/".into(), "app0".into())); count];
    for protocol in Protocol::OF_ETCD {
        assert_eq!(protocol.send(&address, &Transaction::new([], lists(7))), Ok(()));

        let error = protocol.send(&address, &Transaction::new([], lists(13))).unwrap_err();
        assert!(error.contains("--memory") && !error.contains("applied"), "{error}");

        let mut operations = lists(127);
        operations.push(Put::new(b"written", b"").into());
        let error = protocol.send(&address, &Transaction::new([], operations)).unwrap_err();
        let revision = client.get(b"written").unwrap().reply.unwrap().mod_revision;
        assert!(error.contains(&format!("applied at revision {revision}")), "{error}");
    }

    assert!(peak_mib(&cluster) < 256, "{} MiB", peak_mib(&cluster));
}
