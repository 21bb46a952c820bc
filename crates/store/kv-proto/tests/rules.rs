//! Tests the validation of requests, and the error messages.

use kv_proto::{
    ClientHello, Command, Delete, ExitCode, LeaseChange, LeaseId, Limits, Outcome,
    PROTOCOL_VERSION, Part, Put, Range, Revision, RpcError,
};

fn limits() -> Limits {
    Limits::default()
}

fn one_of_each() -> Vec<RpcError> {
    vec![
        RpcError::Internal { reason: "two answers to one ticket".into() },
        RpcError::NotLeader { leader: 2, client_address: Some("127.0.0.1:9081".into()) },
        RpcError::NoLeader,
        RpcError::Busy,
        RpcError::TooLarge { part: Part::Value, size_bytes: 2_000_000, limit_bytes: 1_048_576 },
        RpcError::EmptyKey,
        RpcError::FutureRevision { asked: Revision::new(9), current: Revision::new(4) },
        RpcError::Compacted { asked: Revision::new(3), compacted: Revision::new(8) },
        RpcError::KeyNotFound,
        RpcError::LeaseNotFound { lease: LeaseId::new(77) },
        RpcError::InvalidArgument { reason: "a limit of 0 returns nothing: leave it out".into() },
        RpcError::malformed("7 bytes too many"),
        RpcError::UnsupportedVersion { server_min: 1, server_max: 3 },
        RpcError::TooManyInFlight { limit: 1024 },
        RpcError::ShuttingDown,
        RpcError::Overwritten,
        RpcError::LeadershipLost,
        RpcError::Timeout { waited_millis: 5000, outcome: Outcome::Unknown },
        RpcError::Diverged { node: 3, index: 4096 },
        RpcError::NoSpace { node: 3 },
    ]
}

#[test]
fn an_empty_key_is_rejected() {
    let put = Command::Put(Put::new(b"", b"v"));
    assert_eq!(put.validate(&limits()), Err(RpcError::EmptyKey));
    let delete = Command::Delete(Delete::key(b""));
    assert_eq!(delete.validate(&limits()), Err(RpcError::EmptyKey));
    assert_eq!(Range::key(b"").validate(&limits()), Err(RpcError::EmptyKey));
}

#[test]
fn an_empty_prefix_means_every_key() {
    let range = Range::prefix(b"");
    assert_eq!(range.validate(&limits()), Ok(()));
    let span = range.span().expect("every key has a span");
    assert!(span.contains(b"\0") && span.contains(b"\xff\xff"));
}

#[test]
fn the_largest_key_and_value_pass_and_one_byte_more_does_not() {
    let key = vec![b'k'; 4_097];
    let value = vec![b'v'; (1 << 20) + 1];
    let check = |key: &[u8], value: &[u8]| Command::Put(Put::new(key, value)).validate(&limits());
    assert_eq!(check(&key[1..], &value[1..]), Ok(()));

    let key_error = check(&key, b"").expect_err("the key is too large");
    assert_eq!(
        key_error.to_string(),
        "a key of 4097 bytes is above the limit of 4096: use a shorter one"
    );

    let value_error = check(b"k", &value).expect_err("the value is too large");
    assert_eq!(
        value_error.to_string(),
        "a value of 1048577 bytes is above the limit of 1048576: split it across several keys, or \
         raise max-request-bytes"
    );
}

#[test]
fn the_successor_of_the_longest_key_can_end_a_range() {
    let longest = vec![b'k'; 4_096];
    let successor = [longest.clone(), vec![0]].concat();
    let range = Range::new(longest, successor);
    assert_eq!(range.validate(&limits()), Ok(()));
}

#[test]
fn a_range_limited_to_nothing_is_rejected() {
    let mut range = Range::key(b"k");
    range.options.limit = Some(0);
    assert_eq!(range.validate(&limits()), Err(RpcError::ZeroLimit));
}

#[test]
fn a_put_that_keeps_the_value_and_brings_one_is_rejected() {
    let put = Command::Put(Put { key: b"k", value: None, lease: LeaseChange::Keep, prev: false });
    let mut bytes = Vec::new();
    put.encode(&mut bytes).expect("the key is short");
    assert_eq!(Command::decode(&bytes), Ok(put));

    bytes.extend_from_slice(b"value");
    assert!(matches!(Command::decode(&bytes), Err(RpcError::InvalidArgument { .. })));
}

#[test]
fn a_stranger_and_a_client_of_another_version_are_told_why() {
    let mut frame = Vec::new();
    ClientHello::default().write(&mut frame).expect("a hello is short");
    let body = &mut frame[wire::frame::HEADER_BYTES..];
    body[0] ^= 1;
    assert!(matches!(ClientHello::decode(body), Err(RpcError::Malformed { .. })));

    let mut newer = ClientHello::default();
    newer.min_version = PROTOCOL_VERSION + 1;
    newer.max_version = PROTOCOL_VERSION + 1;
    assert!(matches!(newer.negotiate(), Err(RpcError::UnsupportedVersion { .. })));
    newer.min_version = PROTOCOL_VERSION;
    assert_eq!(newer.negotiate(), Ok(PROTOCOL_VERSION), "the newest that both know");

    let mut older = ClientHello::default();
    older.min_version = 1;
    older.max_version = 9;
    assert_eq!(
        older.negotiate(),
        Err(RpcError::UnsupportedVersion { server_min: 10, server_max: 11 })
    );

    let mut upside_down = ClientHello::default();
    upside_down.min_version = PROTOCOL_VERSION + 1;
    upside_down.max_version = PROTOCOL_VERSION;
    assert!(upside_down.negotiate().is_err());
}

#[test]
fn the_code_of_an_error_is_its_tag_on_the_wire() {
    for (expected, error) in (0..).zip(one_of_each()) {
        assert_eq!(error.code(), expected, "{error:?}");
        let mut bytes = Vec::new();
        wire::codec::encode(&mut bytes, &error).expect("an error is short");
        assert_eq!(bytes[..4], error.code().to_le_bytes(), "{error:?}");
    }
}

#[test]
fn every_error_is_one_sentence() {
    for error in one_of_each() {
        let sentence = error.to_string();
        assert!(sentence.len() > 30, "too short to help: {sentence}");
        assert!(!sentence.contains('\n'), "more than a line: {sentence}");
        assert!(!sentence.contains("  "), "a gap: {sentence}");
        assert!(!sentence.ends_with('.'), "it is put into others: {sentence}");
    }
}

#[test]
fn a_redirect_names_the_leader_and_its_address() {
    assert_eq!(
        one_of_each()[1].to_string(),
        "not the leader: send writes to node 2 at 127.0.0.1:9081"
    );
}

#[test]
fn outcomes_and_exit_codes_agree_with_the_table() {
    let unknown = [0, 16, 17];
    let not_found = [8, 9];
    let unavailable = [1, 2, 3, 13, 14, 15, 18, 19];

    for error in one_of_each() {
        let code = error.code();
        let expected = if unknown.contains(&code) {
            ExitCode::Unknown
        } else if not_found.contains(&code) {
            ExitCode::NotFound
        } else if unavailable.contains(&code) {
            ExitCode::Unavailable
        } else {
            ExitCode::Usage
        };
        assert_eq!(ExitCode::of(&error), expected, "{error}");
    }

    let timeout = RpcError::Timeout { waited_millis: 5, outcome: Outcome::NotApplied };
    assert_eq!(ExitCode::of(&timeout).code(), 4);
}

#[test]
fn long_values_fill_a_request_of_any_size() {
    let custom = Limits { max_request_bytes: 4 << 20, ..limits() };
    assert_eq!(custom.with_long_values().max_value_bytes, 4 << 20);
}

#[test]
fn long_writes_stay_within_the_configured_size() {
    assert_eq!(limits().for_long_writes().max_value_bytes, 3 << 19);
    assert_eq!(Limits::highest().for_long_writes().max_value_bytes, 10 << 20);
}
