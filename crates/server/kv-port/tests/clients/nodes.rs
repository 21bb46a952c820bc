//! Connections of other nodes, as the Raft port hands them over.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kv_client::{Connection, ConnectionError, Deadline};
use kv_port::Bounds;
use kv_proto::{
    AdminCall, ClusterCommand, Command, Forward, HEADER_BYTES, MemberCommand, NewMember, Principal,
    Put, Range, Rpc, RpcError, RpcRequest, Watch,
};
use raft_core::NodeId;
use wire::transport::Transport;

use crate::{TIMEOUT, next_requests, start};

const MEMBER: Option<NodeId> = Some(NodeId::new(2));

fn deadline() -> Deadline {
    Deadline::after(TIMEOUT)
}

/// Passes a new connection to `accept`, and returns its other end.
fn connect(
    accept: &impl Fn(Option<NodeId>, Arc<dyn Transport>),
    caller: Option<NodeId>,
) -> Connection {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
    accept(caller, Arc::new(listener.accept().unwrap().0));
    Connection::over(Arc::new(stream), &deadline()).unwrap()
}

fn send(connection: &mut Connection, call: Rpc<'_>) {
    connection.queue(call, &deadline()).unwrap();
    connection.flush(&deadline()).unwrap();
}

fn rejection(connection: &mut Connection, call: Rpc<'_>) -> Option<RpcError> {
    let result = connection.call(call, &deadline());
    if let Err(ConnectionError::Refused(error)) = result { Some(error) } else { None }
}

fn encoded(command: MemberCommand) -> Vec<u8> {
    let mut bytes = Vec::new();
    ClusterCommand::Members(command).encode(&mut bytes).unwrap();
    bytes
}

fn put() -> Vec<u8> {
    let mut bytes = Vec::new();
    Command::Put(Put::new(b"k", b"v")).encode(&mut bytes).unwrap();
    bytes
}

fn body(call: Rpc<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    RpcRequest::new(0, 0, call).write(&mut frame).unwrap();
    frame.split_off(HEADER_BYTES)
}

#[test]
fn nodes_and_clients_do_not_take_each_others_places() {
    let (clients, _events) = start(Bounds { max_connections: 1, ..Bounds::default() });
    let accept = clients.serve_nodes(|_| true);
    let address = clients.address().to_string();
    let _before = connect(&accept, MEMBER);
    let _client = Connection::open(&address, &deadline()).unwrap();
    let refused = Connection::open(&address, &deadline());
    assert!(refused.is_err(), "the clients are at their limit");
    let _after = (connect(&accept, MEMBER), connect(&accept, None));
}

#[test]
fn joining_nodes_displace_only_each_other() {
    let (clients, events) = start(Bounds::default());
    let accept = clients.serve_nodes(|_| true);
    let mut member = connect(&accept, MEMBER);
    let mut joining: Vec<_> = (0..40).map(|_| connect(&accept, None)).collect();
    assert!(matches!(joining[0].next_response(&deadline()), Err(ConnectionError::Lost(_))));
    send(&mut member, Rpc::Status);
    assert_eq!(next_requests(&events).len(), 1);
}

#[test]
fn a_joining_node_may_only_ask_about_the_members_and_add_itself() {
    let (clients, events) = start(Bounds::default());
    let mut joining = connect(&clients.serve_nodes(|_| true), None);

    let put = put();
    let removal = encoded(MemberCommand::Remove { id: 1 });
    let wrapped = body(Rpc::Write(&put));
    for call in [
        Rpc::Write(&put),
        Rpc::Write(&removal),
        Rpc::Range(Range::key("k")),
        Rpc::Watch(Watch::prefix(b"k")),
        Rpc::Admin(AdminCall::TransferLeadership { to: None }),
        Rpc::Forward(Forward::new(&wrapped)),
    ] {
        assert_eq!(rejection(&mut joining, call.clone()), Some(RpcError::NotPermitted), "{call:?}");
    }

    let raft_address = "a:1".to_owned();
    let client_address = "a:2".to_owned();
    let role = NewMember::Voter;
    let addition = encoded(MemberCommand::Add { id: 4, raft_address, client_address, role });
    for call in [Rpc::Status, Rpc::Admin(AdminCall::Membership), Rpc::Write(&addition)] {
        send(&mut joining, call);
        assert_eq!(next_requests(&events).len(), 1);
    }
}

#[test]
fn a_member_forwards_requests_until_it_is_removed() {
    let (clients, events) = start(Bounds::default());
    let is_member = Arc::new(AtomicBool::new(true));
    let flag = Arc::clone(&is_member);
    let mut member = connect(&clients.serve_nodes(move |_| flag.load(Ordering::SeqCst)), MEMBER);
    let put = put();
    let request = body(Rpc::Write(&put));
    let forward = Forward::new(&request);
    send(&mut member, Rpc::Forward(forward));
    let requests = next_requests(&events);
    assert!(
        matches!(&requests[0].call, kv_node::replica::Call::Write(command) if **command == *put)
    );
    assert_eq!(requests[0].waiter.request, 1, "the id of the outer request counts");

    let user = Principal::User { id: 7, generation: 1 };
    send(&mut member, Rpc::Forward(Forward::on_behalf_of(&user.to_bytes(), &request)));
    assert_eq!(next_requests(&events)[0].waiter.principal, user);
    let nested = body(Rpc::Forward(forward));
    let error = rejection(&mut member, Rpc::Forward(Forward::new(&nested)));
    assert!(matches!(error, Some(RpcError::InvalidArgument { .. })), "{error:?}");

    is_member.store(false, Ordering::SeqCst);
    let result = member.call(Rpc::Forward(forward), &deadline());
    assert!(matches!(result, Err(ConnectionError::Lost(_))), "{result:?}");
    assert!(events.is_empty());
}
