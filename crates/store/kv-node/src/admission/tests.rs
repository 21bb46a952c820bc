//! The rights of every kind of caller, for every kind of operation.

use std::net::SocketAddr;

use kv_proto::{
    BackupRequest, Consistency, LeaseQuery, NewMember, Put, Range, SettingsChange, Watch,
};

use super::*;

const CLIENT: Caller = Caller::Client(
    SocketAddr::V4(std::net::SocketAddrV4::new(std::net::Ipv4Addr::LOCALHOST, 1)),
    Principal::Anonymous,
);
const MEMBER: Caller = Caller::Member(2);

fn admit_call(caller: Caller, call: Rpc<'_>) -> Result<Admitted, RpcError> {
    admit(
        caller,
        Operation::Rpc(1, RpcRequest::new(1, 1000, call)),
        &Limits::default(),
        &Auth::default(),
        &|| 0,
    )
}

fn encoded(command: &ClusterCommand) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    bytes
}

#[test]
fn raised_limits_do_not_reduce_the_concurrency_of_forwarded_writes() {
    let mut put = Vec::new();
    Command::Put(Put { prev: true, ..Put::new(b"k", b"v") }).encode(&mut put).unwrap();
    let body = Rpc::Write(&put).to_body().unwrap();
    let forwarded = || Rpc::Forward(Forward::new(&body));

    let reserved_bytes = |caller, call, limits: Limits| {
        let operation = Operation::Rpc(1, RpcRequest::new(1, 1000, call));
        match admit(caller, operation, &limits, &Auth::default(), &|| 0) {
            Ok(Admitted::Request(request)) => request.waiter.max_reply_bytes,
            _ => panic!("the write was not admitted"),
        }
    };

    let usual_bytes = reserved_bytes(MEMBER, forwarded(), Limits::default());
    assert_eq!(reserved_bytes(MEMBER, forwarded(), Limits::highest()), usual_bytes);
    assert!(reserved_bytes(CLIENT, Rpc::Write(&put), Limits::highest()) > 10 << 20);
}

#[test]
fn each_caller_has_exactly_its_rights() {
    let mut put = Vec::new();
    Command::Put(Put::new(b"k", b"v")).encode(&mut put).unwrap();

    let raft_address = "a:1".to_owned();
    let client_address = "a:2".to_owned();
    let add = MemberCommand::Add { id: 4, raft_address, client_address, role: NewMember::Voter };
    let add = encoded(&ClusterCommand::Members(add));
    let remove = encoded(&ClusterCommand::Members(MemberCommand::Remove { id: 2 }));

    let settings = encoded(&ClusterCommand::Settings(SettingsChange::default()));
    let id = WriteId::new(1, 1, 1, 1);
    let status = Rpc::Status.to_body().unwrap();
    let backup = BackupRequest { piece: 0, consistency: Consistency::Stale };

    // Whether a member, and a joining node, may do it.
    for (call, member, joining) in [
        (Rpc::Status, true, true),
        (Rpc::Admin(AdminCall::Membership), true, true),
        (Rpc::Write(&add), true, true),
        (Rpc::Write(&remove), true, false),
        (Rpc::Write(&settings), true, false),
        (Rpc::Write(&put), true, false),
        (Rpc::WriteOnce(id, &put), true, false),
        (Rpc::Trace(&put), true, false),
        (Rpc::Outcome(id), true, false),
        (Rpc::Time, true, false),
        (Rpc::Range(Range::key("k")), true, false),
        (Rpc::Query(Box::new(Range::key("k").into())), true, false),
        (Rpc::Lease(LeaseQuery::List { after: None }), true, false),
        (Rpc::Backup(backup), true, false),
        (Rpc::Digests, true, false),
        (Rpc::Log(Box::default()), true, false),
        (Rpc::Admin(AdminCall::Health), true, false),
        (Rpc::Admin(AdminCall::TransferLeadership { to: None }), true, false),
        (Rpc::Forward(Forward::new(&status)), true, false),
        (Rpc::Watch(Watch::key("k")), false, false),
        (Rpc::EndWatch, false, false),
    ] {
        let callers = [(CLIENT, true), (Caller::Local, true), (MEMBER, member)];
        for (caller, may) in callers.into_iter().chain([(Caller::Joining, joining)]) {
            let expected = (!may).then_some(RpcError::NotPermitted);
            assert_eq!(admit_call(caller, call.clone()).err(), expected, "{caller:?}: {call:?}");
        }
    }

    for action in [Action::Observe, Action::Administer] {
        let denied = |caller| {
            admit(caller, Operation::Gateway(action), &Limits::default(), &Auth::default(), &|| 0)
                .err()
        };
        assert_eq!((denied(CLIENT), denied(Caller::Joining)), (None, Some(RpcError::NotPermitted)));
    }
}

#[test]
fn nobody_can_propose_the_commands_of_a_leader() {
    for command in [ClusterCommand::Tick { millis: 1 }, ClusterCommand::RaiseFeatureLevel(1)] {
        let rejected = admit_call(CLIENT, Rpc::Write(&encoded(&command))).unwrap_err();
        assert!(matches!(rejected, RpcError::Malformed { .. }), "{rejected}");
    }
}

#[test]
fn a_forwarded_request_is_admitted_like_any_other() {
    let forward = |caller, call: Rpc<'_>| {
        admit_call(caller, Rpc::Forward(Forward::new(&call.to_body().unwrap())))
    };

    assert_eq!(forward(CLIENT, Rpc::Range(Range::key(""))).err(), Some(RpcError::EmptyKey));
    assert_eq!(forward(MEMBER, Rpc::Watch(Watch::key("k"))).err(), Some(RpcError::NotPermitted));

    let status = Rpc::Status.to_body().unwrap();
    for call in [Rpc::Watch(Watch::key("k")), Rpc::Forward(Forward::new(&status))] {
        assert!(matches!(forward(CLIENT, call), Err(RpcError::InvalidArgument { .. })));
    }

    assert!(
        matches!(forward(CLIENT, Rpc::Status), Ok(Admitted::Forward(it)) if it.caller == CLIENT)
    );
    assert!(matches!(forward(MEMBER, Rpc::Status), Ok(Admitted::Request(_))));
}
