//! Requests and responses beyond puts and ranges: each comes back, and has the documented bytes.

use kv_proto::response::{EventMetadata, write_events};
use kv_proto::{
    AdminCall, AdminReply, Event, EventKind, Filters, Header, KeyValue, LeaseCommand, LeaseId,
    LeaseQuery, LeaseReply, Limits, Query, Range, Revision, Rpc, RpcError, RpcReply, RpcRequest,
    RpcResponse, Watch, WatchEnd, WatchReply, Write, WriteId, WriteOutcome,
};
use wire::frame::HEADER_BYTES;

const IDENTITY: WriteId = WriteId::new(u64::MAX, 7, 6, 5);
const HEADER: Header = Header { cluster_id: 1, node_id: 2, revision: Revision::new(9), term: 3 };

fn key_value(version: u64) -> KeyValue {
    KeyValue {
        key: b"key".as_slice().into(),
        value: b"value".as_slice().into(),
        create_revision: Revision::new(5),
        mod_revision: Revision::new(7),
        version,
        lease: Some(LeaseId::new(9)),
    }
}

fn done(reply: RpcReply) -> RpcResponse {
    RpcResponse::Done { id: 7, header: HEADER, reply }
}

pub(crate) fn body_of(response: &RpcResponse) -> Vec<u8> {
    let mut frame = Vec::new();
    response.write(&mut frame).expect("it is short");
    frame.split_off(HEADER_BYTES)
}

pub(crate) fn events() -> RpcResponse {
    let put = Event::new(EventKind::Put, key_value(2), Some(key_value(1)));
    let deletion = Event::new(EventKind::Delete, key_value(0), None);
    let reply = WatchReply::Events { events: vec![put, deletion], continues: true };
    done(RpcReply::Watch(reply))
}

pub(crate) fn lease_with_keys() -> RpcResponse {
    let keys = vec![b"a".as_slice().into(), b"bc".as_slice().into()];
    let reply =
        LeaseReply::Remaining { granted_millis: 2000, remaining_millis: 9, keys, more: true };
    done(RpcReply::Lease(reply))
}

#[test]
fn every_request_comes_back() {
    let mut query = Query::from(Range::prefix(b"a"));
    let mut filters = Filters::default();
    filters.min_mod_revision = Some(Revision::new(4));
    query = query.filtered(filters);
    let watch = Watch::prefix(b"a").from_revision(Revision::new(4)).with_previous();

    for call in [
        Rpc::Query(Box::new(query)),
        Rpc::Lease(LeaseQuery::TimeToLive { id: LeaseId::new(7), keys: true }),
        Rpc::Lease(LeaseQuery::List { after: None }),
        Rpc::Lease(LeaseQuery::Expiries { after: Some(LeaseId::new(7)) }),
        Rpc::Watch(watch),
        Rpc::WatchProgress,
        Rpc::EndWatch,
        Rpc::WriteOnce(IDENTITY, b"a command"),
        Rpc::Outcome(IDENTITY),
        Rpc::Time,
        Rpc::Admin(AdminCall::TransferLeadership { to: Some(2) }),
        Rpc::Trace(b"a command"),
    ] {
        let request = RpcRequest::new(7, 5000, call);
        let mut frame = Vec::new();
        request.write(&mut frame).expect("it is short");

        let body = &frame[HEADER_BYTES..];
        assert_eq!(RpcRequest::decode(body), Ok(request));
    }
}

#[test]
fn every_response_comes_back() {
    let ids = vec![LeaseId::new(1), LeaseId::new(2)];
    let leases = [
        LeaseReply::Granted { id: LeaseId::new(1), ttl_millis: 2000 },
        LeaseReply::Exists { id: LeaseId::new(1) },
        LeaseReply::Renewed { ttl_millis: vec![2000, 0] },
        LeaseReply::Revoked { deleted: 3 },
        LeaseReply::Unknown,
        LeaseReply::Leases { ids, more: false },
        LeaseReply::Expiries { leases: vec![(LeaseId::new(1), 9000)], more: true },
    ];
    let watches = [
        WatchReply::Created,
        WatchReply::Progress,
        WatchReply::Ended(WatchEnd::Cancelled),
        WatchReply::Ended(WatchEnd::Compacted { compacted: Revision::new(8) }),
        WatchReply::Ended(WatchEnd::Failed(RpcError::ShuttingDown)),
    ];
    let leases = leases.map(|reply| done(RpcReply::Lease(reply)));
    let watches = watches.map(|reply| done(RpcReply::Watch(reply)));

    let outcomes = [
        RpcReply::Outcome(WriteOutcome::NotApplied),
        RpcReply::Outcome(WriteOutcome::Forgotten),
        RpcReply::Outcome(WriteOutcome::WithoutPairs { succeeded: true, deleted: 9 }),
        RpcReply::Time(Some(5)),
        RpcReply::Time(None),
        RpcReply::Admin(AdminReply::LeadershipTransferred.into()),
    ];
    for reply in outcomes.clone() {
        let response = done(reply.clone());
        assert_eq!(response.into_result(), Ok((HEADER, reply)));
    }

    let outcomes = outcomes.map(done);
    let longer = [events(), lease_with_keys()];
    for response in leases.into_iter().chain(watches).chain(outcomes).chain(longer) {
        let body = &*body_of(&response);
        assert_eq!(RpcResponse::decode(body), Ok(response.clone()));
        assert_eq!(response.id(), Some(7));
        assert!(RpcResponse::decode(&body[..body.len() - 1]).is_err());
        assert!(RpcResponse::decode(&[body, b"?"].concat()).is_err());
    }
}

#[test]
fn changes_of_leases_have_the_documented_bytes_and_limits() {
    let id = LeaseId::new(7);
    let bytes = |command: LeaseCommand| {
        let mut bytes = Vec::new();
        let write = Write::Lease(command);
        write.encode(&mut bytes).expect("it is short");
        assert_eq!(Write::decode(&bytes), Ok(write));
        bytes
    };

    let grant = LeaseCommand::Grant { id: Some(id), ttl_millis: 9 };
    assert_eq!(bytes(grant), *b"\x04\0\0\0\0\x01\x07\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0");
    let renew = LeaseCommand::Renew { ids: vec![id] };
    assert_eq!(bytes(renew), *b"\x04\x01\0\0\0\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0");
    assert_eq!(bytes(LeaseCommand::Revoke { id }), *b"\x04\x02\0\0\0\x07\0\0\0\0\0\0\0");

    let limits = Limits::default();
    for refused in [
        LeaseCommand::Grant { id: None, ttl_millis: kv_proto::lease::MAX_TTL_MILLIS + 1 },
        LeaseCommand::Renew { ids: vec![id; kv_proto::lease::MAX_RENEWALS + 1] },
    ] {
        let refusal = Write::Lease(refused).validate(&limits);
        assert!(matches!(refusal, Err(RpcError::LimitExceeded { .. })), "{refusal:?}");
    }
}

#[test]
fn the_health_of_a_node_has_the_documented_bytes() {
    let mut health = kv_proto::admin::Health::default();
    health.timeline = Some(9);
    health.feature_level = 3;
    health.supported_level = 4;
    health.member_levels = [(2, Some(3)), (3, None)].into();
    health.has_complete_state = true;
    health.alarms = vec![kv_proto::admin::Alarm::Corrupt];

    let response = done(RpcReply::Admin(AdminReply::Health(health).into()));
    let body = body_of(&response);

    let documented: [&[u8]; 6] = [
        b"\x05\0\0\0\x01\x09\0\0\0\0\0\0\0\x03\0\0\0\x04\0\0\0",
        b"\x02\0\0\0\0\0\0\0",
        b"\x02\0\0\0\0\0\0\0\x01\x03\0\0\0\x03\0\0\0\0\0\0\0\0",
        b"\x01\0",
        b"\x01\0\0\0\0\0\0\0\x01\0\0\0",
        &[0; 24],
    ];
    assert!(body.ends_with(&documented.concat()), "{body:?}");
    assert_eq!(RpcResponse::decode(&body), Ok(response));
}

#[test]
fn the_listeners_and_notes_of_a_node_have_the_documented_bytes() {
    use kv_proto::standby::{Exposure, Listener, Protection, StandbyNode};

    let mut node = StandbyNode::default();
    node.client_listeners = vec![Listener::new("a".into(), Protection::Tls)];
    node.raft_listener = Listener::new("b".into(), Protection::Certificate);
    node.has_certificate_logins = true;
    node.notes.oversized_key_bytes = 7;
    node.notes.exposure = Some(Exposure::MoreOpen);

    let reply = RpcReply::Admin(AdminReply::StandbyNode(node.into()).into());
    let response = done(reply);
    let body = body_of(&response);

    let documented: [&[u8]; 4] = [
        b"\x0c\0\0\0\x01\0\0\0\0\0\0\0",
        b"\x01\0\0\0\0\0\0\0a\x01\0\0\0",
        b"\x01\0\0\0\0\0\0\0b\x02\0\0\0",
        b"\x01\x07\0\0\0\0\0\0\0\x01\x01\0\0\0",
    ];
    assert!(body.ends_with(&documented.concat()), "{body:?}");
    assert_eq!(RpcResponse::decode(&body), Ok(response));
}

#[test]
fn events_with_encoded_metadata_give_the_same_frame_or_the_same_error() {
    let put = Event::new(EventKind::Put, key_value(2), Some(key_value(1)));
    let deletion = Event::new(EventKind::Delete, KeyValue { lease: None, ..key_value(0) }, None);
    for (count, continues, fits) in [(0, false, true), (3, true, true), (20_000, false, false)] {
        let events: Vec<_> = [&put, &deletion].into_iter().cycle().take(count).cloned().collect();
        let metadata: Vec<_> = events.iter().map(EventMetadata::new).collect();

        let mut shared = Vec::new();
        let mut plain = Vec::new();
        let result = write_events(&mut shared, 7, HEADER, &events.iter().zip(&metadata), continues);
        let reply = RpcReply::Watch(WatchReply::Events { events, continues });
        assert_eq!(result, RpcResponse::Done { id: 7, header: HEADER, reply }.write(&mut plain));
        assert_eq!((result.is_ok(), shared), (fits, plain));
    }
}
