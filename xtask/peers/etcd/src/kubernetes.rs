//! The requests of Kubernetes' API servers, on objects with long keys and values of 4 to 20 KB.
//!
//! A write is a transaction that compares the revision of its object. Writers and watchers are
//! spread over all members, like API servers that each use the member on their own machine. A write
//! is complete when every watcher has its event, so watchers cannot fall behind unnoticed.

use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;

use etcd_messages::RequestOpRequest::{RequestPut, RequestRange};
use etcd_messages::WatchRequestRequestUnion::CreateRequest;
use etcd_messages::{
    Compare, CompareTarget, CompareTargetUnion, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use prost::bytes::Bytes;
use serde_json::Value;
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::closed_loop::{Worker, measure, prepare};
use crate::frames::{Client, Responses};
use crate::values::{self, scattered};
use crate::{Flags, RANGE, Result, TXN, WATCH, Workload};

const PREFIX: &str = "/registry/pods/";
const PREFIX_END: &str = "/registry/pods0";

const MIN_VALUE_BYTES: usize = 4000;
const MAX_VALUE_BYTES: usize = 20_000;

/// The size of a page, as `kubectl` and the controllers ask for it.
const PAGE_OBJECTS: i64 = 500;

/// An API server's connection.
#[derive(Clone)]
struct Objects {
    client: Client,
}

impl Objects {
    /// Stores an object that has this revision, or 0 if it is new. Returns its new revision.
    async fn store(&self, number: usize, revision: i64) -> Result<i64> {
        let namespace = scattered(number) % 100;
        let key = format!(
            "{PREFIX}team-{namespace:03}-production-workloads/checkout-service-backend-7c9d5b6f48-\
             {number:010}"
        );
        let key = Bytes::from(key);

        let draw = scattered(number << 32 | usize::try_from(revision)?);
        let length = MIN_VALUE_BYTES + draw % (MAX_VALUE_BYTES - MIN_VALUE_BYTES);
        let value = values::generate(length);

        let put = PutRequest { key: key.clone(), value, ..Default::default() };
        // After a conflict, an update wants the current object.
        let get = (revision > 0).then(|| RangeRequest { key: key.clone(), ..Default::default() });
        let compare = Compare {
            target: CompareTarget::Mod.into(),
            key,
            target_union: Some(CompareTargetUnion::ModRevision(revision)),
            ..Default::default()
        };

        let operation = |request| RequestOp { request: Some(request) };
        let request = TxnRequest {
            compare: vec![compare],
            success: vec![operation(RequestPut(put))],
            failure: get.map(RequestRange).map(operation).into_iter().collect(),
        };

        match self.client.call(TXN, &request).await? {
            TxnResponse { header: Some(header), succeeded: true, .. } => Ok(header.revision),
            _ => Err(format!("object {number} does not have revision {revision}").into()),
        }
    }

    /// Creates the first objects, and returns their revisions.
    async fn fill(leader: &str, count: usize) -> Result<Vec<i64>> {
        let objects = Self { client: Client::connect(leader).await? };
        prepare(count, async move |number| objects.store(number, 0).await).await
    }
}

pub async fn write(flags: &Flags, members: &[String]) -> Result<Value> {
    let count = flags.connections * flags.in_flight;
    let is_update = flags.workload == Workload::Update;

    // No two writers share an object, so there are no conflicts.
    let existing = if is_update { flags.keys.max(count) } else { 0 };
    let revisions = Objects::fill(&members[0], existing).await?;

    let deliveries = Rc::new(Deliveries { watchers: flags.watchers, pending: RefCell::default() });
    let mut watchers = JoinSet::new();
    for member in members.iter().cycle().take(flags.watchers) {
        let responses = watch(member, revisions.iter().max().map_or(0, |last| last + 1)).await?;
        watchers.spawn_local(Rc::clone(&deliveries).follow(responses, is_update));
    }

    let mut writers = Vec::new();
    for member in members.iter().cycle().take(flags.connections) {
        let objects = Objects { client: Client::connect(member).await? };
        for _ in 0..flags.in_flight {
            let first = writers.len();
            writers.push(Writer {
                objects: objects.clone(),
                deliveries: Rc::clone(&deliveries),
                revisions: revisions.iter().copied().skip(first).step_by(count).collect(),
                first,
                writers: count,
                writes: 0,
            });
        }
    }

    // A watcher returns only with an error, which ends the run.
    tokio::select! {
        figures = measure(flags, writers) => figures,
        Some(ended) = watchers.join_next() => ended?.map(|never| match never {}),
    }
}

/// Writes the objects `first`, `first + writers`, and so on, one after the other.
struct Writer {
    objects: Objects,
    deliveries: Rc<Deliveries>,
    /// The current revisions of this writer's objects. Empty if the writer creates new objects.
    revisions: Vec<i64>,
    first: usize,
    writers: usize,
    writes: usize,
}

impl Worker for Writer {
    async fn step(&mut self) -> Result<()> {
        let place = self.writes.checked_rem(self.revisions.len()).unwrap_or(self.writes);
        self.writes += 1;

        let mut absent = 0;
        let revision = self.revisions.get_mut(place).unwrap_or(&mut absent);
        *revision = self.objects.store(self.first + place * self.writers, *revision).await?;
        self.deliveries.wait_for(*revision).await
    }
}

async fn watch(member: &str, start_revision: i64) -> Result<Responses> {
    let key = PREFIX.into();
    let range_end = PREFIX_END.into();
    let create =
        WatchCreateRequest { key, range_end, start_revision, prev_kv: true, ..Default::default() };
    let request = WatchRequest { request_union: Some(CreateRequest(create)) };

    let mut responses = Client::connect(member).await?.open(WATCH, &request);
    // The first response confirms the creation of the watch.
    responses.next::<WatchResponse>().await?;
    Ok(responses)
}

/// The writes that have not reached their writer and all watchers yet.
struct Deliveries {
    watchers: usize,
    pending: RefCell<HashMap<i64, Delivery>>,
}

#[derive(Default)]
struct Delivery {
    arrivals: usize,
    writer: Option<oneshot::Sender<()>>,
}

impl Deliveries {
    /// Reads the events of one watcher, and checks that none is missing or out of order.
    async fn follow(
        self: Rc<Self>,
        mut responses: Responses,
        has_previous: bool,
    ) -> Result<std::convert::Infallible> {
        let mut last = None;
        loop {
            let response: WatchResponse = responses.next().await?;
            if response.canceled {
                return Err("a watch was cancelled".into());
            }

            for event in response.events {
                let revision = event.kv.map_or(0, |pair| pair.mod_revision);
                let previous_bytes = event.prev_kv.map_or(0, |pair| pair.value.len());
                if last.replace(revision).is_some_and(|last| revision != last + 1)
                    || (previous_bytes >= MIN_VALUE_BYTES) != has_previous
                {
                    return Err(format!("the event of revision {revision} is wrong").into());
                }
                self.arrive(revision, None);
            }
        }
    }

    async fn wait_for(&self, revision: i64) -> Result<()> {
        let (writer, delivered) = oneshot::channel();
        self.arrive(revision, Some(writer));
        Ok(delivered.await?)
    }

    /// Counts that a watcher or the writer has seen a revision. The last one wakes the writer.
    fn arrive(&self, revision: i64, writer: Option<oneshot::Sender<()>>) {
        let mut pending = self.pending.borrow_mut();
        let delivery = pending.entry(revision).or_default();
        delivery.arrivals += 1;
        delivery.writer = delivery.writer.take().or(writer);

        if delivery.arrivals > self.watchers
            && let Some(writer) = pending.remove(&revision).and_then(|it| it.writer)
        {
            // The run may be over.
            let _ = writer.send(());
        }
    }
}

/// Measures lists of all objects. One list is one operation, whatever its number of pages.
pub async fn list(flags: &Flags, leader: &str) -> Result<Value> {
    Objects::fill(leader, flags.keys).await?;

    let limit = if flags.workload == Workload::ListPaged { PAGE_OBJECTS } else { 0 };
    let mut listers = Vec::new();
    for _ in 0..flags.connections {
        listers.push(Lister { client: Client::connect(leader).await?, limit, objects: flags.keys });
    }
    measure(flags, listers).await
}

struct Lister {
    client: Client,
    limit: i64,
    objects: usize,
}

impl Worker for Lister {
    async fn step(&mut self) -> Result<()> {
        let key = PREFIX.into();
        let range_end = PREFIX_END.into();
        let mut request = RangeRequest { key, range_end, limit: self.limit, ..Default::default() };

        let mut listed = 0;
        loop {
            let page: RangeResponse = self.client.call(RANGE, &request).await?;
            listed += page.kvs.len();

            // The next page starts after the last key, at the revision of the first page.
            let Some(last) = page.kvs.last().filter(|_| page.more) else { break };
            request.key = [&last.key[..], &[0]].concat().into();
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
        }

        if listed != self.objects {
            return Err(format!("a list has {listed} objects instead of {}", self.objects).into());
        }
        Ok(())
    }
}
