//! [`Served`]: a cluster with a client of etcd's API, and shorthands for common requests.

pub mod long_list;
pub mod watch;

use etcd_messages::{
    DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest, LeaseGrantResponse, Member,
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse, PutRequest, PutResponse, RangeRequest,
    RangeResponse, RequestOp, RequestOpRequest, TxnRequest, TxnResponse,
};

use crate::grpc::{Client, Failure};
use crate::{Cluster, free_address};

pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const PUT: &str = "/etcdserverpb.KV/Put";

/// The size of the values of [`Served::put_long_values`].
pub const LONG_BYTES: usize = 1_570_000;

/// A cluster with a client of its first node.
#[derive(Debug)]
pub struct Served {
    pub cluster: Cluster,
    pub client: Client,
}

impl Served {
    /// See [`Cluster::in_process`].
    pub fn in_process(size: usize) -> Self {
        Self::new(Cluster::in_process(size))
    }

    /// See [`Cluster::start`].
    pub fn start(size: usize) -> Self {
        Self::new(Cluster::start(size))
    }

    pub fn new(cluster: Cluster) -> Self {
        let mut served = Self { client: connect(&cluster, 1), cluster };

        // The client sends only during a call, and the node closes a silent connection.
        served.range(&range("key", ""));
        served
    }
}

/// Keys and leases.
impl Served {
    pub fn put(&mut self, key: &'static str, value: &'static str) -> PutResponse {
        self.client.call(PUT, &put(key, value)).unwrap()
    }

    /// Stores the keys `a`, `b` and `c`. Each value nearly fills a request, and all of them do not
    /// fit into one response of the node.
    pub fn put_long_values(&mut self) {
        for key in ["a", "b", "c"] {
            let put = PutRequest { value: vec![b'v'; LONG_BYTES].into(), ..put(key, "") };
            self.client.call::<PutResponse>(PUT, &put).unwrap();
        }
    }

    pub fn range(&mut self, request: &RangeRequest) -> RangeResponse {
        self.client.call(RANGE, request).unwrap()
    }

    pub fn delete(&mut self, key: &'static str, range_end: &'static str) -> DeleteRangeResponse {
        let request =
            DeleteRangeRequest { key: key.into(), range_end: range_end.into(), prev_kv: false };
        self.client.call("/etcdserverpb.KV/DeleteRange", &request).unwrap()
    }

    pub fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Failure> {
        self.client.call("/etcdserverpb.KV/Txn", request)
    }

    pub fn grant(&mut self, id: i64, ttl: i64) -> LeaseGrantResponse {
        self.client.call("/etcdserverpb.Lease/LeaseGrant", &LeaseGrantRequest { id, ttl }).unwrap()
    }

    /// Grants a lease, and attaches `count` new [numbered keys](numbered_key) to it.
    pub fn put_leased_keys(&mut self, lease: i64, count: usize) {
        self.grant(lease, 600);

        for first in (0..count).step_by(128) {
            let success = (first..count.min(first + 128)).map(|number| {
                let put = PutRequest { key: numbered_key(number).into(), lease, ..put("", "old") };
                RequestOp { request: Some(RequestOpRequest::RequestPut(put)) }
            });
            self.txn(&TxnRequest { success: success.collect(), ..TxnRequest::default() }).unwrap();
        }
    }
}

/// Returns the ID under which etcd's API of a running cluster shows the node with this ID.
pub fn member_id(client: &mut Client, node_id: u64) -> u64 {
    let list: MemberListResponse =
        client.call("/etcdserverpb.Cluster/MemberList", &MemberListRequest::default()).unwrap();
    (list.header.unwrap().member_id & (u64::MAX << 32)) | node_id
}

/// Members. The methods take the IDs of nodes.
impl Served {
    pub fn add_member(&mut self, is_learner: bool) -> Member {
        let peer_urls = urls(&free_address());
        let request = MemberAddRequest { peer_urls, is_learner };
        let response: MemberAddResponse =
            self.client.call("/etcdserverpb.Cluster/MemberAdd", &request).unwrap();
        response.member.unwrap()
    }

    pub fn remove_member(&mut self, id: u64) -> Result<MemberRemoveResponse, Failure> {
        let id = member_id(&mut self.client, id);
        self.client.call("/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id })
    }

    pub fn update_member(
        &mut self,
        id: u64,
        address: &str,
    ) -> Result<MemberUpdateResponse, Failure> {
        let id = member_id(&mut self.client, id);
        let request = MemberUpdateRequest { id, peer_urls: urls(address) };
        self.client.call("/etcdserverpb.Cluster/MemberUpdate", &request)
    }

    pub fn promote_member(&mut self, id: u64) -> Result<MemberPromoteResponse, Failure> {
        let id = member_id(&mut self.client, id);
        self.client.call("/etcdserverpb.Cluster/MemberPromote", &MemberPromoteRequest { id })
    }
}

pub fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

pub fn range(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() }
}

pub fn keys(response: &RangeResponse) -> Vec<&str> {
    response.kvs.iter().map(|pair| std::str::from_utf8(&pair.key).unwrap()).collect()
}

pub fn failure(code: u16, message: &str) -> Failure {
    Failure { code, message: message.to_owned() }
}

pub fn connect(cluster: &Cluster, id: usize) -> Client {
    Client::connect(&cluster.client_address(id)).unwrap()
}

pub fn urls(address: &str) -> Vec<String> {
    vec![format!("http://{address}")]
}

pub fn numbered_key(number: usize) -> String {
    format!("key/{number:05}")
}
