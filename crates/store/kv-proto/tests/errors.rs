//! Typed errors, and their untyped form.

use kv_proto::auth::AuthError;
use kv_proto::old_data::{typed, untyped, untyped_outcome};
use kv_proto::{
    CompactReply, ExitCode, Feature, HEADER_BYTES, Header, LimitKind, Limits, RpcError, RpcReply,
    RpcResponse, ServerHello, WatchEnd, WatchReply,
};

fn typed_errors() -> Vec<RpcError> {
    use {Feature as F, LimitKind as L};
    let counted = [L::LeaseTtl, L::Leases, L::Renewals, L::DeletedPairs, L::TxnSteps, L::TxnDepth];
    let counted = counted.into_iter().chain([L::TxnComparisons, L::TxnOperations, L::Watches]);
    let counted = counted.chain([L::Streams, L::RequestMemory, L::ResponseMemory]);
    let reached = [L::SortedBytes, L::TxnVisitedKeys, L::TxnLoadedBytes, L::Streams];
    let features = [F::Other, F::MemberChanges, F::Transactions, F::Leases, F::Watches];
    let features = features.into_iter().chain([F::WriteIds, F::Settings, F::Imports]);

    let mut all = vec![
        RpcError::Importing,
        RpcError::Alarm(kv_proto::admin::Alarm::NoSpace),
        RpcError::NotPermitted,
        RpcError::Auth(AuthError::InvalidToken),
        RpcError::ZeroLimit,
        RpcError::ZeroLeaseId,
        RpcError::MissingLeaseId,
        RpcError::DuplicateKey { key: r#"7 \"quoted\" 8"#.into() },
        L::TxnReplyBytes.reached(Limits::default().max_reply_bytes.into()),
    ];
    all.extend(counted.map(|limit| limit.exceeded(129, 128)));
    all.extend(reached.map(|limit| limit.reached(1000)));
    all.extend(features.map(RpcError::LevelMissing));
    all
}

fn body(response: &RpcResponse) -> Vec<u8> {
    let mut frame = Vec::new();
    response.write(&mut frame).unwrap();
    frame.split_off(HEADER_BYTES)
}

/// Returns the code of a failed response, which follows the kind of response and the ID.
fn code(body: &[u8]) -> u32 {
    u32::from_le_bytes(body[12..16].try_into().unwrap())
}

#[test]
fn a_typed_error_survives_its_untyped_form() {
    for error in typed_errors() {
        let stored = untyped(error.clone());
        assert_eq!(code(&body(&RpcResponse::new(1, Err(stored.clone())))), error.code());
        assert_eq!(typed(stored), error);
    }
}

#[test]
fn a_failed_request_has_a_code_of_its_own_and_no_prose() {
    for error in typed_errors() {
        let response = RpcResponse::new(1, Err(error));
        let body = body(&response);
        assert!(code(&body) >= 20 && body.len() < 48, "{response:?}");
        assert_eq!(RpcResponse::decode(&body), Ok(response));
    }
}

/// A client of release 0.5.0 cannot decode a code above 19 there, and its server sends none.
#[test]
fn the_end_of_a_watch_and_a_rejected_handshake_have_the_untyped_form() {
    for (error, sentence) in [
        (RpcError::NotPermitted, "permission denied"),
        (AuthError::NoCredentials.into(), "authentication is required: log in as a user"),
        (
            AuthError::InvalidToken.into(),
            "the login or the certificate has expired or was revoked: log in again",
        ),
        (
            RpcError::LevelMissing(Feature::Leases),
            "leases are not possible yet: a node that is down, or of an earlier release, is a \
             member",
        ),
        (
            LimitKind::Watches.exceeded(2, 1),
            "this node would have 2 watches, above the limit of 1: use another node, or raise the \
             limit with 'kv-cli config set max-watches'",
        ),
    ] {
        let length = (sentence.len() as u64).to_le_bytes();
        let expected = [&10_u32.to_le_bytes(), length.as_slice(), sentence.as_bytes()].concat();

        let reply = RpcReply::Watch(WatchReply::Ended(WatchEnd::Failed(error.clone())));
        let response = RpcResponse::new(1, Ok((Header::default(), reply)));
        assert!(body(&response).ends_with(&expected), "{error}");
        assert_eq!(RpcResponse::decode(&body(&response)), Ok(response));

        let hello = ServerHello::Refused(error);
        let mut frame = Vec::new();
        hello.write(&mut frame).unwrap();
        assert!(frame.ends_with(&expected), "{hello:?}");
        assert_eq!(ServerHello::decode(&frame[HEADER_BYTES..]), Ok(hello));
    }
}

#[test]
fn other_prose_stays_as_it_is() {
    for reason in ["", "\"", "7 \"keys\" of 8", "permission denied, or not", "99999999999999999999"]
    {
        assert_eq!(typed(RpcError::invalid(reason)), RpcError::invalid(reason));
    }
}

#[test]
fn exit_codes_follow_the_type() {
    assert_eq!(ExitCode::of(&RpcError::NotPermitted), ExitCode::NotPermitted);
    assert_eq!(ExitCode::of(&RpcError::LevelMissing(Feature::Leases)), ExitCode::Unavailable);
    assert_eq!(ExitCode::of(&RpcError::Importing), ExitCode::Usage);
}

#[test]
fn an_untyped_outcome_has_a_compaction_for_a_change_of_the_cluster() {
    let stored = untyped_outcome(Ok((Header::default(), RpcReply::Applied)));
    assert_eq!(stored, Ok((Header::default(), RpcReply::Compact(CompactReply::default()))));
}
