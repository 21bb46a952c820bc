//! etcd's API, from its clients to real nodes. `cargo xtask etcd` has the tests that need etcd's
//! own programs.

pub(crate) mod client;
mod failover;
pub(crate) mod json;
mod kv;
mod leases;
mod long_reads;
mod maintenance;
mod many_keys;
mod members;
mod metrics;
mod queues;
mod requests;
mod stopping;
mod streams;
mod threads;
mod transactions;
mod watches;

use crate::etcd::client::{Client, Failure};
use kv_gateway::etcd::messages::{PutRequest, PutResponse, RangeRequest, RangeResponse};
use kv_proto::Setting;

use crate::node::{Cluster, wait_for};

/// A cluster with a client of its first node.
struct Served {
    cluster: Cluster,
    client: Client,
}

/// Starts a cluster that serves every kind of request.
fn serve(size: usize) -> Served {
    let cluster = Cluster::start(size);
    let mut client = connect(&cluster, 1);
    wait_for("a leader", || client.call::<RangeResponse>(RANGE, &range("key", "")).ok());
    Served { cluster, client }
}

fn connect(cluster: &Cluster, id: usize) -> Client {
    Client::connect(&cluster.client_address(id)).unwrap()
}

const RANGE: &str = "/etcdserverpb.KV/Range";
const PUT: &str = "/etcdserverpb.KV/Put";

const LONG_BYTES: usize = 1_570_000;

impl Served {
    fn put(&mut self, key: &'static str, value: &'static str) -> PutResponse {
        self.client.call(PUT, &put(key, value)).unwrap()
    }

    /// Stores the keys `a`, `b` and `c`. Each value nearly fills a request, and all of them do not
    /// fit into one answer of the node.
    fn put_long_values(&mut self) {
        for key in ["a", "b", "c"] {
            let put = PutRequest { value: vec![b'v'; LONG_BYTES].into(), ..put(key, "") };
            wait_for("the feature level", || self.client.call::<PutResponse>(PUT, &put).ok());
        }
    }

    /// Changes a setting, and waits until it is in force.
    fn set(&self, setting: Setting, value: u64) {
        let mut client = self.cluster.client();
        // The first attempts may come before the cluster has its feature level.
        wait_for("the change", || {
            client.change_settings([(setting, Some(value))].into_iter().collect()).ok()
        });
        wait_for("the value", || {
            let [_, in_force] = client.settings().ok()?.reply;
            (in_force.get(setting) == Some(value)).then_some(())
        });
    }

    fn range(&mut self, request: &RangeRequest) -> RangeResponse {
        self.client.call(RANGE, request).unwrap()
    }
}

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

fn range(key: &'static str, range_end: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), range_end: range_end.into(), ..RangeRequest::default() }
}

fn keys(response: &RangeResponse) -> Vec<&str> {
    response.kvs.iter().map(|pair| std::str::from_utf8(&pair.key).unwrap()).collect()
}

fn failure(code: u16, message: &str) -> Failure {
    Failure { code, message: message.to_owned() }
}
