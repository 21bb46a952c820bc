//! The formats of quotas by prefix.

use kv_proto::quota::{Fullness, PrefixState, QuotaCommand, QuotaRule, QuotaUnit};
use kv_proto::{ClusterCommand, ExitCode, HEADER_BYTES, LogCommand, RpcResponse};

#[test]
fn every_byte_of_a_command_is_as_documented() {
    let rule = QuotaRule::new("/", Some(5), None).per_child();
    let state = PrefixState::new(Fullness::Sealed, true, false);
    let prefix = b"\x01\0\0\0\0\0\0\0/".as_slice();

    for (command, before, after) in [
        (
            ClusterCommand::Quota(QuotaCommand::Set(rule).into()),
            b"\x10\0\0\0\0\0\0\0".as_slice(),
            b"\x01\x01\x05\0\0\0\0\0\0\0\0".as_slice(),
        ),
        (
            ClusterCommand::Quota(QuotaCommand::Remove("/".into()).into()),
            b"\x10\0\0\0\x01\0\0\0",
            b"",
        ),
        (
            ClusterCommand::PrefixStates(vec![("/".into(), state)]),
            b"\x11\0\0\0\x01\0\0\0\0\0\0\0",
            b"\x03\0\0\0\x01\0",
        ),
    ] {
        let mut bytes = Vec::new();
        command.encode(&mut bytes).unwrap();
        assert_eq!(bytes, [b"\x02\x09\0\0\0", before, prefix, after].concat());
        assert_eq!(LogCommand::decode(&bytes), Ok(LogCommand::Cluster(command)));

        bytes[1] = 8;
        assert!(LogCommand::decode(&bytes).is_err(), "a node of level 8 rejects it too");
    }
}

/// The outcome of a rejected write enters the digest in this form.
#[test]
fn every_byte_of_the_error_is_as_documented() {
    let mut frame = Vec::new();
    RpcResponse::Failed { id: 1, error: QuotaUnit::Keys.reached(b"/", 5) }
        .write(&mut frame)
        .unwrap();

    // The kind of response and the ID come first.
    let expected = b"\x20\0\0\0\x01\0\0\0\0\0\0\0/\x05\0\0\0\0\0\0\0\x01\0\0\0";
    assert_eq!(frame[HEADER_BYTES + 12..], *expected);
}

#[test]
fn a_full_prefix_is_unavailable_but_no_client_retries_it() {
    let error = QuotaUnit::Keys.reached(b"full/", 8);
    assert_eq!(ExitCode::of(&error), ExitCode::Unavailable);
    assert!(!error.is_temporary());
}
