//! Typed errors, and their form in released programs and protocol versions.

use kv_proto::{
    CompactReply, Error, ExitCode, Feature, HEADER_BYTES, Header, LimitKind, Limits, RpcError,
    RpcReply, RpcResponse,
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

fn body(response: RpcResponse, version: u16) -> Vec<u8> {
    let mut frame = Vec::new();
    response.for_version(version).write(&mut frame).unwrap();
    frame.split_off(HEADER_BYTES)
}

#[test]
fn a_typed_error_survives_the_released_type_and_every_protocol_version() {
    for error in typed_errors() {
        let released = Error::from(error.clone());
        assert_eq!(RpcError::from(released.clone()), error);
        if error != RpcError::LevelMissing(Feature::Other) {
            assert_eq!(released.to_string(), error.to_string());
        }

        let response = RpcResponse::Failed { id: 1, error };
        for version in 1..=6 {
            assert_eq!(RpcResponse::decode(&body(response.clone(), version)), Ok(response.clone()));
        }
    }
}

#[test]
fn older_clients_get_the_released_code_and_sentence_and_newer_ones_no_prose() {
    // The kind of response, the ID, and the code.
    let code = |body: &[u8]| u32::from_le_bytes(body[12..16].try_into().unwrap());
    for error in typed_errors() {
        let response = RpcResponse::Failed { id: 1, error: error.clone() };
        assert_eq!(code(&body(response.clone(), 5)), error.code());
        let typed = body(response, 6);
        assert!(code(&typed) >= 20 && typed.len() < 48, "{error:?}");
    }

    let missing = RpcResponse::Failed { id: 1, error: RpcError::LevelMissing(Feature::Leases) };
    let sentence = "leases are not possible yet: a node that is down, or of an earlier release, is \
                    a member";
    assert!(body(missing, 5).ends_with(sentence.as_bytes()));
}

#[test]
fn other_prose_stays_as_it_is() {
    for reason in ["", "\"", "7 \"keys\" of 8", "permission denied, or not", "99999999999999999999"]
    {
        let released = Error::InvalidOptions { reason: reason.into() };
        assert_eq!(RpcError::from(released), RpcError::invalid(reason));
    }
}

#[test]
fn sentences_of_released_nodes_and_programs_are_understood() {
    let reason = "this node would have 2 watches, above the limit of 1: use another node, or raise \
                  the limit with 'kv-cli config set max-watches'";
    let released = Error::InvalidOptions { reason: reason.into() };
    assert_eq!(RpcError::from(released), LimitKind::Watches.exceeded(2, 1));

    let own = Error::level_missing("traces are not possible");
    assert!(own.is_level_missing() && own.to_string().starts_with("traces"));
}

#[test]
fn exit_codes_follow_the_type() {
    let exit_code = |error: RpcError| ExitCode::of(&error.into());
    assert_eq!(exit_code(RpcError::NotPermitted), ExitCode::NotPermitted);
    assert_eq!(exit_code(RpcError::LevelMissing(Feature::Leases)), ExitCode::Unavailable);
    assert_eq!(exit_code(RpcError::Importing), ExitCode::Usage);
}

#[test]
fn older_clients_get_a_compaction_for_a_change_of_the_cluster() {
    let received = |version| {
        let applied = RpcResponse::new(1, Ok((Header::default(), RpcReply::Applied)));
        RpcResponse::decode(&body(applied, version)).unwrap().into_result().unwrap().1
    };
    assert_eq!(received(5), RpcReply::Compact(CompactReply::default()));
    assert_eq!(received(6), RpcReply::Applied);
}
