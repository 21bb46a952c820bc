//! Compares the encoding of every message with the released bytes. Logs and older programs contain
//! these bytes, so their meaning must never change. A failing test has found a change of the
//! format.

use kv_proto::log_feed::{ArchiveProblem, ArchiveTask, Archived, LogCall, ProblemCause};
use kv_proto::{
    BackupPiece, BackupRequest, ClientHello, Command, Compact, CompactReply, Consistency, Delete,
    DeleteReply, Difference, DigestsReply, DiskState, Header, KeyValue, LeaseChange, LeaseId,
    Limits, Member, NodeStatus, Put, PutReply, Range, RangeReply, Revision, Role, Rpc, RpcError,
    RpcReply, RpcRequest, RpcResponse, Sending, ServerHello, StateDigest, StatusReply, Welcome,
};
use wire::frame::HEADER_BYTES;

#[track_caller]
fn expect(bytes: &[u8], golden: &str) {
    let hex = bytes.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
    let golden: String = golden.split_whitespace().collect();
    assert_eq!(hex, golden);
}

fn command(command: Command<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).expect("the key is short");
    bytes
}

fn request(call: Rpc<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    let request = RpcRequest::new(258, 5_000, call);
    request.write(&mut frame).expect("the request is short");
    frame.split_off(HEADER_BYTES)
}

fn response(response: &RpcResponse) -> Vec<u8> {
    let mut frame = Vec::new();
    response.write(&mut frame).expect("the answer is short");
    frame.split_off(HEADER_BYTES)
}

fn done(reply: RpcReply) -> Vec<u8> {
    response(&RpcResponse::Done {
        id: 258,
        header: Header { cluster_id: 0xc1, node_id: 2, revision: Revision::new(9), term: 3 },
        reply,
    })
}

fn pair() -> KeyValue {
    KeyValue {
        key: b"k".as_slice().into(),
        value: b"va".as_slice().into(),
        create_revision: Revision::new(5),
        mod_revision: Revision::new(7),
        version: 2,
        lease: Some(LeaseId::new(77)),
    }
}

#[test]
fn commands() {
    expect(&command(Command::Put(Put::new(b"k", b"va"))), "0100000000010000000000000000006b7661");

    let keep =
        Put { key: b"k", value: None, lease: LeaseChange::Attach(LeaseId::new(77)), prev: true };
    expect(&command(Command::Put(keep)), "01000000000100000001010000004d00000000000000016b");

    let delete = Delete { key: b"a", range_end: b"c", prev: true };
    expect(&command(Command::Delete(delete)), "010100000001000000016163");

    let compact = Compact::Revision(Revision::new(9));
    expect(&command(Command::Compact(compact)), "0102000000000000000900000000000000");
    expect(&command(Command::Compact(Compact::Keep(9))), "0102000000010000000900000000000000");
}

#[test]
fn handshakes() {
    let mut frame = Vec::new();
    let mut hello = ClientHello::default();
    hello.write(&mut frame).expect("a hello is short");
    expect(&frame[HEADER_BYTES..], "6b762d70726f746f0a000b00");

    // The hello of release 0.5.0.
    let mut frame = Vec::new();
    hello.min_version = 1;
    hello.max_version = 10;
    hello.write(&mut frame).expect("a hello is short");
    expect(&frame[HEADER_BYTES..], "6b762d70726f746f01000a00");
    assert_eq!(hello.negotiate(), Ok(10));

    let welcome = ServerHello::Welcome(Welcome {
        version: 1,
        cluster_id: 0xc1,
        node_id: 2,
        limits: Limits::default(),
        server: "0.1.0".into(),
    });
    let mut frame = Vec::new();
    welcome.write(&mut frame).expect("a hello is short");
    expect(
        &frame[HEADER_BYTES..],
        "000000000100c100000000000000020000000000000000100000000010000000 \
         18000000400010270000000400000500000000000000302e312e30",
    );

    let mut frame = Vec::new();
    ServerHello::Refused(RpcError::ShuttingDown).write(&mut frame).expect("a hello is short");
    expect(&frame[HEADER_BYTES..], "010000000e000000");
}

#[test]
fn a_welcome_ends_with_the_timeline() {
    let written = |timeline| {
        let limits = Limits::default();
        let server = String::new();
        let welcome = Welcome { version: 10, cluster_id: 0xc1, node_id: 2, limits, server };
        let mut frame = Vec::new();
        let hello = ServerHello::Welcome(welcome);
        hello.write_with_timeline(timeline, &mut frame).expect("a hello is short");
        frame.split_off(HEADER_BYTES)
    };

    let named = written(Some(258));
    expect(named.strip_prefix(&*written(None)).expect("only the end differs"), "0201000000000000");
    assert_eq!(ServerHello::decode_with_timeline(&named).map(|it| it.1), Ok(Some(258)));
    assert_eq!(ServerHello::decode(&named), ServerHello::decode(&written(None)));
}

#[test]
fn a_forwarded_request_follows_its_caller() {
    use kv_proto::Forward;
    let mut forward = Forward::new(b"(a request)");
    forward.caller = b"me";

    let request = RpcRequest::new(258, 5_000, Rpc::Forward(forward));
    let mut frame = Vec::new();
    request.write(&mut frame).expect("the request is short");
    expect(
        &frame[HEADER_BYTES..],
        "0201000000000000 88130000 05000000 09000000 02000000 6d65 2861207265717565737429",
    );
    assert_eq!(RpcRequest::decode(&frame[HEADER_BYTES..]), Ok(request));
}

#[test]
fn requests() {
    expect(
        &request(Rpc::Write(b"(a command)")),
        "02010000000000008813000000000000286120636f6d6d616e6429",
    );

    let mut range = Range::new(b"a".to_vec(), b"c".to_vec());
    range.options.revision = Some(Revision::new(6));
    range.options.limit = Some(10);
    range.options.keys_only = true;
    range.options.consistency = Consistency::Stale;
    expect(
        &request(Rpc::Range(range)),
        "0201000000000000881300000100000001000000010600000000000000010a00 \
         00000000000000000000000100020000006163",
    );

    expect(&request(Rpc::Status), "02010000000000008813000002000000");
    let backup = BackupRequest { piece: 3, consistency: Consistency::Stale };
    expect(
        &request(Rpc::Backup(backup)),
        "02010000000000008813000003000000030000000000000002000000",
    );
    expect(&request(Rpc::Digests), "02010000000000008813000004000000");
}

#[test]
fn replies_to_writes() {
    expect(
        &done(RpcReply::Put(PutReply { prev: None })),
        "000000000201000000000000c100000000000000020000000000000009000000 \
         0000000003000000000000000000000000",
    );

    let put = PutReply { prev: Some(pair()) };
    expect(
        &done(RpcReply::Put(put)),
        "000000000201000000000000c100000000000000020000000000000009000000 \
         0000000003000000000000000000000001010000000200000005000000000000 \
         0007000000000000000200000000000000014d000000000000006b7661",
    );

    let delete = DeleteReply { deleted: 1, prev: vec![pair()] };
    expect(
        &done(RpcReply::Delete(delete)),
        "000000000201000000000000c100000000000000020000000000000009000000 \
         0000000003000000000000000100000001000000000000000100000000000000 \
         0100000002000000050000000000000007000000000000000200000000000000 \
         014d000000000000006b7661",
    );
}

#[test]
fn replies_to_reads() {
    let range = RangeReply {
        kvs: vec![pair()],
        count: 2,
        more: true,
        next_key: Some(b"l".as_slice().into()),
    };
    expect(
        &done(RpcReply::Range(range)),
        "000000000201000000000000c100000000000000020000000000000009000000 \
         0000000003000000000000000200000001000000000000000100000002000000 \
         050000000000000007000000000000000200000000000000014d000000000000 \
         0002000000000000000101010000006b76616c",
    );

    let member = Member { id: 2, raft_address: "h:1".into(), client_address: Some("h:2".into()) };
    let mut status = StatusReply {
        node: NodeStatus {
            member: member.clone(),
            role: Role::Leader,
            term: 3,
            leader: Some(2),
            commit_index: 11,
            applied_index: 10,
            last_index: 12,
            state_digest: 0xd1,
            version: "0.1.0".into(),
            disk: DiskState::Fine,
            sending: Vec::new(),
        },
        members: vec![member],
    };
    expect(
        &done(RpcReply::Status(status.clone())),
        "000000000201000000000000c100000000000000020000000000000009000000 \
         0000000003000000000000000300000002000000000000000300000000000000 \
         683a31010300000000000000683a320200000003000000000000000102000000 \
         000000000b000000000000000a000000000000000c00000000000000d1000000 \
         000000000500000000000000302e312e30010000000000000002000000000000 \
         000300000000000000683a31010300000000000000683a32",
    );

    // A node with a full disk.
    status.node.disk = DiskState::Full;
    let full = done(RpcReply::Status(status.clone()));
    assert_eq!(full[44..48], 7_u32.to_le_bytes());
    assert_eq!(full[full.len() - 4..], 2_u32.to_le_bytes());

    // A node that sends a snapshot.
    status.node.sending = vec![Sending { to: 3, pieces: 4, bytes: 5, done: 6, total: 7 }];
    let sends = done(RpcReply::Status(status));
    assert_eq!(sends[44..48], 8_u32.to_le_bytes());
    expect(
        &sends[sends.len() - 52..],
        "020000000100000000000000 0300000000000000 0400000000000000 0500000000000000 \
         0600000000000000 0700000000000000",
    );
}

#[test]
fn replies_to_maintenance() {
    let header = "000000000201000000000000c100000000000000020000000000000009000000\
                  000000000300000000000000";
    let expect_body = |reply, golden: &str| expect(&done(reply), &format!("{header}{golden}"));

    let compacted = Revision::new(8);
    expect_body(
        RpcReply::Compact(CompactReply { compacted, overdue: 7 }),
        "0400000008000000000000000700000000000000",
    );

    let bytes = b"piece".as_slice().into();
    expect_body(
        RpcReply::Backup(BackupPiece { bytes, is_last: true, done: 3, total: 4 }),
        "0500000005000000010300000000000000040000000000000070 69656365",
    );

    let digest = |index| StateDigest { index, digest: 0xd1 };
    let difference = Some(Difference { index: 64, others: vec![1, 2], is_outvoted: true });
    expect_body(
        RpcReply::Digests(DigestsReply {
            applied: digest(70),
            checkpoints: vec![digest(64)],
            difference,
        }),
        "060000004600000000000000d10000000000000001000000000000004000000000000000 \
         d100000000000000014000000000000000020000000000000001000000000000000200000000000000 01",
    );
}

#[test]
fn reports_of_an_archiver() {
    use ArchiveTask::{Follow, FullBackup, Open, Prune, Read, Retention, Upload};
    use ProblemCause::{
        Damaged, Denied, Full, NotFound, Other, Region, Token, Unconfirmed, Unreachable,
    };

    const EXTENDED: &str = "0000000000000000 00000000 05000000";
    const CALL: &str =
        "01 0300000000000000 0400000000000000 02000000 01 0700000000000000 0900000000000000 01";

    let mut archived = Archived::default();
    archived.index = 7;
    archived.age_millis = 9;
    archived.is_restorable = true;

    let mut call = LogCall::default();
    call.after = Some(3);
    call.last = 4;
    call.consistency = Consistency::Stale;
    call.archived = Some(archived);

    let encode = |call| {
        let call = Rpc::Log(Box::new(call));
        let body = call.to_body().expect("the request is short");
        assert_eq!(RpcRequest::decode(&body).expect("the request is valid").call, call);
        body
    };
    expect(&encode(call), &format!("{EXTENDED} 0b000000 {CALL}"));

    for (task, cause, problem) in [
        (Open, Region, "00000000 03000000"),
        (Open, NotFound, "00000000 02000000"),
        (Follow, Other, "01000000 00000000"),
        (Upload, Unreachable, "02000000 01000000"),
        (Upload, Token, "02000000 04000000"),
        (Read, Damaged, "03000000 07000000"),
        (FullBackup, Full, "04000000 06000000"),
        (Prune, Denied, "05000000 05000000"),
        (Retention, Unconfirmed, "06000000 08000000"),
    ] {
        call.problem = Some(ArchiveProblem::new(task, cause));
        expect(&encode(call), &format!("{EXTENDED} 0c000000 {CALL} {problem}"));
    }
}

#[test]
fn errors() {
    let failed = RpcResponse::Failed {
        id: 258,
        error: RpcError::NotLeader { leader: 2, client_address: Some("h:2".into()) },
    };
    expect(
        &response(&failed),
        "0100000002010000000000000100000002000000000000000103000000000000 \
         00683a32",
    );

    let diverged =
        RpcResponse::Failed { id: 258, error: RpcError::Diverged { node: 3, index: 64 } };
    expect(
        &response(&diverged),
        "01000000020100000000000012000000030000000000000040 00000000000000",
    );

    let no_space = RpcResponse::Failed { id: 258, error: RpcError::NoSpace { node: 3 } };
    expect(&response(&no_space), "01000000020100000000000013000000 0300000000000000");

    let closing = RpcResponse::Closing { error: RpcError::malformed("x") };
    expect(&response(&closing), "020000000b000000010000000000000078");
}
