//! Generated operations and roles against a naive model, on the native protocol, gRPC and JSON.
//!
//! `RIGHTS_CASES` sets the number of operations. Each is sent through all three.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use etcd_messages::{self as pb, RequestOpRequest as Request};
use kv_client::Client;
use kv_proto::auth::{AuthCommand, Permission, ROOT, Right};
use kv_proto::{Compare, Delete, Operation, Put, Range, RpcError, Transaction};
use kv_testkit::Cluster;
use kv_testkit::grpc::Client as EtcdClient;
use kv_testkit::users::{PASSWORD, config, enable_auth, status_code, token};
use serde_json::{Value, json};

/// Neighbours in the order of keys, and prefixes of each other.
const KEYS: [&[u8]; 10] = [b"\0", b"a", b"a\0", b"a/", b"a/1", b"a0", b"b", b"b/1", b"c", b"\xff"];

const CASES_PER_ROLE: u64 = 200;

type Keys = (&'static [u8], &'static [u8]);

#[derive(Debug)]
enum Op {
    Get(Keys),
    /// With or without the previous pairs.
    Delete(Keys, bool),
    Put(&'static [u8], bool),
    /// Each branch has at most one operation, so no key is written twice.
    Txn(Option<Keys>, [Vec<Op>; 2]),
}

struct Dice(u64);

impl Dice {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(1);
        all[(self.0 >> 33) as usize % all.len()]
    }

    /// Any form of a range, also an empty one.
    fn keys(&mut self) -> Keys {
        let end = self.pick(&KEYS);
        (self.pick(&KEYS), self.pick(&[b"", b"", b"\0", end, end, end]))
    }

    fn op(&mut self, depth: usize) -> Op {
        let keys = self.keys();
        let prev = self.pick(&[true, false, false]);
        match self.pick(&[0, 1, 2, 3, 3][..if depth < 4 { 5 } else { 3 }]) {
            0 => Op::Get(keys),
            1 => Op::Delete(keys, prev),
            2 => Op::Put(keys.0, prev),
            _ => {
                let compare = self.pick(&[None, Some(keys)]);
                let mut branch =
                    || (0..self.pick(&[0, 1, 1])).map(|_| self.op(depth + 1)).collect();
                Op::Txn(compare, [branch(), branch()])
            }
        }
    }
}

fn selects((first, end): Keys, key: &[u8]) -> bool {
    match end {
        b"\0" => key >= first,
        _ if end <= first => key == first,
        _ => first <= key && key < end,
    }
}

impl Op {
    /// Decides key by key, on all keys at which an answer could change.
    fn is_allowed(&self, granted: &[(Keys, Right)]) -> bool {
        let may = |wanted, keys| {
            let probes = KEYS.iter().flat_map(|key| [key.to_vec(), [key, &b"\0"[..]].concat()]);
            probes.filter(|key| selects(keys, key)).all(|key| {
                let has = |right| [wanted, Right::ReadWrite].contains(right);
                granted.iter().any(|(keys, right)| has(right) && selects(*keys, &key))
            })
        };
        let may_change =
            |keys, prev: bool| may(Right::Write, keys) && (!prev || may(Right::Read, keys));
        match *self {
            Self::Get(keys) => may(Right::Read, keys),
            Self::Delete(keys, prev) => may_change(keys, prev),
            Self::Put(key, prev) => may_change((key, b""), prev),
            Self::Txn(compare, ref branches) => {
                compare.is_none_or(|keys| may(Right::Read, keys))
                    && branches.iter().flatten().all(|op| op.is_allowed(granted))
            }
        }
    }

    fn native(&self) -> Operation<'static> {
        match *self {
            Self::Get((key, end)) => Range::new(key.to_vec(), end.to_vec()).into(),
            Self::Delete((key, range_end), prev) => Delete { key, range_end, prev }.into(),
            Self::Put(key, prev) => Put { prev, ..Put::new(key, b"") }.into(),
            Self::Txn(compare, ref branches) => {
                let compare = compare.map(|(key, end)| Compare::missing(key).up_to(end));
                let [then, otherwise]: [Vec<_>; 2] =
                    branches.each_ref().map(|it| it.iter().map(Self::native).collect());
                Transaction::new(Vec::from_iter(compare), then).or_else(otherwise).into()
            }
        }
    }

    fn grpc(&self) -> Request {
        match *self {
            Self::Get((key, end)) => Request::RequestRange(pb::RangeRequest {
                key: key.into(),
                range_end: end.into(),
                ..Default::default()
            }),
            Self::Delete((key, end), prev_kv) => {
                Request::RequestDeleteRange(pb::DeleteRangeRequest {
                    key: key.into(),
                    range_end: end.into(),
                    prev_kv,
                })
            }
            Self::Put(key, prev_kv) => Request::RequestPut(pb::PutRequest {
                key: key.into(),
                prev_kv,
                ..Default::default()
            }),
            Self::Txn(compare, ref branches) => {
                let compare = compare.map(|(key, end)| pb::Compare {
                    key: key.into(),
                    range_end: end.into(),
                    ..Default::default()
                });
                let wrap = |op: &Self| pb::RequestOp { request: Some(op.grpc()) };
                let [success, failure] =
                    branches.each_ref().map(|it| it.iter().map(wrap).collect());
                Request::RequestTxn(pb::TxnRequest {
                    compare: Vec::from_iter(compare),
                    success,
                    failure,
                })
            }
        }
    }

    /// Returns the name of the request, and its body.
    fn json(&self) -> (&'static str, Value) {
        let text = |bytes| STANDARD.encode(bytes);
        let body = |(key, end): Keys| json!({"key": text(key), "range_end": text(end)});
        let (name, mut body, prev) = match *self {
            Self::Get(keys) => ("range", body(keys), false),
            Self::Delete(keys, prev) => ("delete_range", body(keys), prev),
            Self::Put(key, prev) => ("put", json!({"key": text(key)}), prev),
            Self::Txn(compare, ref branches) => {
                let wrap = |(name, body)| json!({format!("request_{name}"): body});
                let [success, failure]: [Vec<_>; 2] =
                    branches.each_ref().map(|it| it.iter().map(Self::json).map(wrap).collect());
                let compare = Vec::from_iter(compare.map(body));
                ("txn", json!({"compare": compare, "success": success, "failure": failure}), false)
            }
        };
        if prev {
            body["prev_kv"] = true.into();
        }
        (name, body)
    }
}

/// One user's connections. Each method returns whether the operation was allowed.
struct User {
    native: Client,
    grpc: EtcdClient,
    /// Stays open while the roles change, to expose rights that a connection has cached.
    http: BufReader<TcpStream>,
    token: String,
}

impl User {
    fn native(&mut self, op: &Op) -> bool {
        let result = match op.native() {
            Operation::Range(query) => self.native.range(&query.range).map(drop),
            Operation::Delete(delete) => self.native.delete_with(delete).map(drop),
            Operation::Put(put) => self.native.put_with(put).map(drop),
            Operation::Transaction(transaction) => self.native.transaction(&transaction).map(drop),
            other => panic!("{other:?} is not generated"),
        };
        result
            .inspect_err(|it| assert_eq!(it.rpc_error(), Some(RpcError::NotPermitted), "{op:?}"))
            .is_ok()
    }

    fn grpc(&mut self, op: &Op) -> bool {
        let etcd = &mut self.grpc;
        let token = Some(&*self.token);
        let code = match op.grpc() {
            Request::RequestRange(it) => status_code(etcd, "/etcdserverpb.KV/Range", token, &it),
            Request::RequestDeleteRange(it) => {
                status_code(etcd, "/etcdserverpb.KV/DeleteRange", token, &it)
            }
            Request::RequestPut(it) => status_code(etcd, "/etcdserverpb.KV/Put", token, &it),
            Request::RequestTxn(it) => status_code(etcd, "/etcdserverpb.KV/Txn", token, &it),
        };
        assert!(matches!(code, 0 | 7), "{code}: {op:?}");
        code == 0
    }

    fn json(&mut self, op: &Op) -> bool {
        let (name, body) = op.json();
        let path = name.replace('_', "");
        let body = body.to_string();
        let request = format!(
            "POST /v3/kv/{path} HTTP/1.1\r\nHost: localhost\r\nAuthorization: {}\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.token,
            body.len()
        );
        self.http.get_mut().write_all(request.as_bytes()).unwrap();
        let lines = (&mut self.http).lines().map(|line| line.unwrap().to_lowercase());
        let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
        self.http.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();
        assert!(matches!(&head[0][9..12], "200" | "403"), "{head:?}: {op:?}");
        head[0].contains("200")
    }
}

/// Gives a user two new roles with random permissions, and returns those.
fn regrant(root: &mut Client, user: &str, dice: &mut Dice) -> Vec<(Keys, Right)> {
    let mut all = Vec::new();
    for role in ["one", "two"].map(|it| format!("{user}-{it}")) {
        let _ = root.change_auth(AuthCommand::DeleteRole { name: role.clone() });
        root.change_auth(AuthCommand::AddRole { name: role.clone() }).unwrap();
        root.change_auth(AuthCommand::GrantRole { user: user.into(), role: role.clone() }).unwrap();
        let mut granted = Vec::new();
        for _ in 0..dice.pick(&[0, 2, 3, 4, 5]) {
            let keys @ (key, end) = dice.keys();
            let right = dice.pick(&[Right::Read, Right::Write, Right::ReadWrite, Right::ReadWrite]);
            if matches!(end, b"" | b"\0") || key < end {
                let role = role.clone();
                let permission = Permission::new(right, key, end);
                root.change_auth(AuthCommand::GrantPermission { role, permission }).unwrap();
                // Granting a range again replaces its right.
                granted.retain(|(other, _)| *other != keys);
                granted.push((keys, right));
            }
        }
        all.extend(granted);
    }
    all
}

#[test]
fn all_protocols_agree_with_a_naive_model() {
    let cases: u64 = std::env::var("RIGHTS_CASES").map_or(1200, |it| it.parse().unwrap());
    let cluster = Cluster::in_process(1);
    enable_auth(&cluster);
    let address = cluster.client_address(1);

    let next = AtomicU64::new(0);
    let allowed = AtomicU64::new(0);
    let run = &|name: String| {
        let mut root = Client::with_config([&address], config(ROOT)).unwrap();
        root.add_user(&name, Some(PASSWORD.into())).unwrap();
        let mut grpc = EtcdClient::connect(&address).unwrap();
        let token = token(&mut grpc, &name);
        let native = Client::with_config([&address], config(&name)).unwrap();
        let http = BufReader::new(TcpStream::connect(&address).unwrap());
        let mut user = User { native, grpc, http, token };

        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in seeds.take_while(|seed| seed * CASES_PER_ROLE < cases) {
            let mut dice = Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
            let granted = regrant(&mut root, &name, &mut dice);
            for op in (0..CASES_PER_ROLE).map(|_| dice.op(0)) {
                let expected = op.is_allowed(&granted);
                let found = [user.native(&op), user.grpc(&op), user.json(&op)];
                assert_eq!(found, [expected; 3], "seed {seed}: {op:?} with {granted:?}");
                allowed.fetch_add(expected.into(), Ordering::Relaxed);
            }
        }
    };

    // Several users share the syncs of the disk, and must not get each other's rights.
    thread::scope(|scope| {
        for number in 0..(cases / 400).clamp(1, 16) {
            scope.spawn(move || run(format!("user{number}")));
        }
    });

    let allowed = allowed.into_inner();
    assert!((cases / 10..cases * 9 / 10).contains(&allowed), "{allowed} of {cases} were allowed");
}
