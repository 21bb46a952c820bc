//! [`Trial`]: one user's connection to a new node, and the CPU time of that node.

use std::time::Duration;

use etcd_messages::{PutRequest, RequestOp, RequestOpRequest, TxnRequest};
use kv_proto::Setting;
use kv_proto::auth::{AuthCommand, Right};
use kv_proto::limits::HIGHEST_TXN_OPS;
use kv_testkit::grpc::{Client, Stream};
use kv_testkit::{Cluster, etcd, users};
use prost::Message;
use prost::bytes::Bytes;
use xtask::failure::{Context, Failure};

use crate::cluster::usage::ThreadTimes;

/// Has a role of the same name, with the prefixes `ann/` and `app/`.
pub(super) const LIMITED_USER: &str = "ann";

pub(super) const TXN: &str = "KV/Txn";

/// A name, the larger size, and a function that returns the CPU time at a size.
pub(super) type Case = (&'static str, usize, fn(&mut Trial<'_>, usize) -> Measured);

pub(super) type Measured = Result<Duration, Failure>;

pub(super) struct Trial<'a> {
    cluster: &'a Cluster,
    root: kv_client::Client,
    client: Client,
    token: String,
}

impl<'a> Trial<'a> {
    pub(super) fn new(cluster: &'a Cluster, user: &str) -> Result<Self, Failure> {
        cluster.wait_for_features();
        cluster.set(Setting::MaxTxnOps, HIGHEST_TXN_OPS.into());
        let mut root = users::enable_auth(cluster);
        users::grant_to_ann(&mut root, Right::ReadWrite, "app/");

        let mut client = etcd::connect(cluster, 1);
        let token = users::token(&mut client, user);
        let mut trial = Self { cluster, root, client, token };

        // The first write of a connection does additional work.
        trial.call(TXN, &transaction([RequestOpRequest::RequestPut(put(0))]))?;
        Ok(trial)
    }

    /// Returns the CPU time that the node takes during `work`.
    pub(super) fn time(&mut self, work: impl FnOnce(&mut Self) -> Result<(), Failure>) -> Measured {
        let before = ThreadTimes::when_idle(self.cluster.pid(1))?;
        work(self)?;
        Ok(ThreadTimes::when_idle(self.cluster.pid(1))?.since(&before))
    }

    pub(super) fn time_call(&mut self, method: &str, request: &impl Message) -> Measured {
        self.time(|trial| trial.call(method, request))
    }

    pub(super) fn call(&mut self, method: &str, request: &impl Message) -> Result<(), Failure> {
        self.call_all(method, std::slice::from_ref(request))
    }

    /// Makes a call for each request, many of them concurrently.
    pub(super) fn call_all(
        &mut self,
        method: &str,
        requests: &[impl Message],
    ) -> Result<(), Failure> {
        let path = format!("/etcdserverpb.{method}");
        for requests in requests.chunks(100) {
            let headers = [("token", self.token.as_str())];
            let streams = self.client.open_many_with(&path, &headers, requests.len());
            let mut streams = streams.context(|| format!("cannot call {method}"))?;

            for (stream, request) in streams.iter_mut().zip(requests) {
                stream.send(request);
                stream.finish();
            }
            for stream in &mut streams {
                while stream.receive::<()>().context(|| format!("{method} failed"))?.is_some() {}
            }
        }
        Ok(())
    }

    /// Runs `work` with a stream on a second connection.
    pub(super) fn with_stream(
        &mut self,
        method: &str,
        work: impl FnOnce(&mut Self, &mut Stream<'_>) -> Measured,
    ) -> Measured {
        let mut client = etcd::connect(self.cluster, 1);
        let stream = client.open(&format!("/etcdserverpb.{method}"), &[("token", &self.token)]);
        work(self, &mut stream.context(|| format!("cannot call {method}"))?)
    }

    /// Writes `count` keys, each with the lease that `lease_of` returns for its number.
    pub(super) fn fill(&mut self, count: usize, lease_of: fn(usize) -> i64) -> Result<(), Failure> {
        let leased = |number| PutRequest { lease: lease_of(number), ..put(number) };
        let puts: Vec<_> = (0..count).map(leased).map(RequestOpRequest::RequestPut).collect();
        puts.chunks(16_000).try_for_each(|puts| self.call(TXN, &transaction(puts.to_vec())))
    }

    /// Changes users or roles, as root.
    pub(super) fn change_auth(&mut self, command: AuthCommand) -> Result<(), Failure> {
        self.root.change_auth(command).map(drop).context(|| "cannot change users or roles".into())
    }
}

/// Alternates between the limited user's prefixes, so that no single permission covers all keys.
pub(super) fn key(number: usize) -> Bytes {
    format!("{}/{number:06}", ["ann", "app"][number % 2]).into()
}

pub(super) fn put(number: usize) -> PutRequest {
    PutRequest { key: key(number), value: "value".into(), ..PutRequest::default() }
}

pub(super) fn transaction(operations: impl IntoIterator<Item = RequestOpRequest>) -> TxnRequest {
    let success = operations.into_iter().map(|it| RequestOp { request: Some(it) });
    TxnRequest { success: success.collect(), ..TxnRequest::default() }
}

/// Sends requests on a stream, and returns one response for each.
pub(super) fn exchange<R: Message + Default>(
    stream: &mut Stream<'_>,
    requests: impl Iterator<Item = impl Message>,
) -> Result<Vec<R>, Failure> {
    let requests: Vec<_> = requests.map(|it| kv_testkit::grpc::encode(&it)).collect();

    let mut responses = Vec::new();
    for requests in requests.chunks(500) {
        stream.send_bytes(requests.concat().into());
        for _ in requests {
            responses.push(receive(stream)?);
        }
    }
    Ok(responses)
}

pub(super) fn receive<R: Message + Default>(stream: &mut Stream<'_>) -> Result<R, Failure> {
    let response = stream.receive().context(|| "a stream failed".into())?;
    response.ok_or_else(|| Failure::new("a stream closed early"))
}
