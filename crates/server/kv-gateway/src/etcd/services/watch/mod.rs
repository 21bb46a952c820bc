//! The service `Watch`: many watches on one stream.
//!
//! Clients take the revision in the header of a response as "I have everything up to here". So all
//! changes of one revision come in one response, and a response about the progress of all watches
//! (with the id -1) is sent only when each of them has reported everything up to its revision.
//! That revision is never below one that the stream has reported: after a broken connection, the
//! client would go on from there, and get events twice.
//!
//! Many clients read only the first event of a response. So each revision after the creation of a
//! watch has its own response, even if the node reports several together. As in etcd, earlier
//! revisions may share one.
//!
//! A revision that the node reports in parts waits as a [`LargeRevision`] until it is complete.
//! While that is sent, the stream's other responses wait in the node, which limits them.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::future::ready;

use etcd_messages::{
    FilterType, ResponseHeader, WatchCreateRequest, WatchRequest,
    WatchRequestRequestUnion as RequestKind, WatchResponse,
};
use hyper::body::Bytes;
use kv_node::memory::Charge;
use kv_node::watches::{Excerpt, SharedEvent, SharedReply};
use kv_proto::{Event, EventKind, Header, Revision, RpcError, Watch, WatchEnd};
use prost::Message;
use tokio::sync::Notify;

use crate::etcd::basics::format::Format;
use crate::etcd::basics::status::{COMPACTED, Code, Result, Status};
use crate::etcd::encoding::convert::{asked_revision, signed};
use crate::etcd::encoding::stream::{Requests, Responder};
use crate::etcd::encoding::watch_events::{Batch, size_bytes};
use crate::etcd::large::large_revision::LargeRevision;
use crate::etcd::large::watch_stream::WatchStream;
use crate::etcd::state::server::Etcd;
use crate::node::Node;
use crate::watches::{Unfetched, WatchUpdate};

/// The id in responses that are about no watch, or about all of them.
const NO_WATCH: i64 = -1;

/// The size above which a response is cut into fragments, if the client has asked for that.
const MAX_RESPONSE_BYTES: usize = 3 << 19;

/// No further request joins a batch at this size.
const MAX_BATCH_BYTES: usize = 16 << 10;

/// No further request is read while the node has not responded to this many create requests.
const MAX_UNCREATED: usize = 256;

const TOO_LONG: &str = "etcdserver: the events of one revision exceed the 2 GiB of a gRPC message: \
                        set the watch option 'fragment'";

/// The watches of one stream. The client knows each by an *id*, which it may choose and reuse. The
/// node knows it by a *number*, which is unique.
struct WatchSession<'a, N: Node> {
    etcd: &'a Etcd<N>,
    responder: &'a Responder,
    stream: WatchStream<N>,
    /// The numbers of the watches, by the ids that their client knows.
    numbers: BTreeMap<i64, u64>,
    /// All watches that have not ended, by their numbers. No number is used twice.
    watches: HashMap<u64, ActiveWatch>,
    next_number: u64,
    next_id: i64,
    /// The number of watches whose creation the node has not confirmed.
    uncreated: usize,
    /// The highest revision that any watch has reported.
    reported: Revision,
    progress: Option<ProgressRequest>,
}

struct ActiveWatch {
    id: i64,
    options: WatchCreateRequest,
    is_created: bool,
    /// The revision of the store when the node created the watch.
    created_at: Revision,
    /// The client gets no more events.
    is_cancelled: bool,
    /// The revision that the node has reported only in part so far.
    partial: Option<Box<LargeRevision>>,
}

impl ActiveWatch {
    /// Returns false for a watch of later revisions. Its client would resume too early.
    fn has_begun(&self, revision: Revision) -> bool {
        asked_revision(self.options.start_revision) <= Some(revision)
    }

    /// Returns false if a filter leaves the event out.
    fn wants(&self, event: &Event) -> bool {
        let filter = match event.kind {
            EventKind::Put => FilterType::Noput,
            EventKind::Delete => FilterType::Nodelete,
        };
        !self.options.filters.contains(&(filter as i32))
    }

    /// Divides complete revisions into responses, which have the other fields of `response`.
    fn encode(&self, format: Format, mut response: WatchResponse, events: &[SharedEvent]) -> Batch {
        let reported = response.header.as_ref().map_or(0, |header| header.revision);
        let group_of = |event: &SharedEvent| event.kv.mod_revision.max(self.created_at);

        let mut batch = Batch::new(format);
        for group in events.chunk_by(|a, b| group_of(a) == group_of(b)) {
            // A client resumes after the header's revision, which must not cover a later group.
            if let Some(header) = &mut response.header {
                header.revision = reported.min(signed(group_of(&group[0]).get()));
            }

            if self.options.fragment {
                push_fragments(&mut batch, &response, group);
            } else {
                batch.push(&response, group);
            }
        }
        batch
    }
}

/// A client's request for the progress of all watches.
struct ProgressRequest {
    /// The watches that have not responded.
    waiting: HashSet<u64>,
    /// The header with the lowest revision among the responses so far.
    header: Option<Header>,
    is_asked_again: bool,
}

impl<N: Node> Etcd<N> {
    pub(crate) async fn watch(&self, mut requests: Requests, responder: &Responder) -> Result<()> {
        let mut session = WatchSession::new(self, responder);

        let mut is_open = true;
        // The watches continue after their client has closed its side of the stream.
        while is_open || !session.watches.is_empty() {
            tokio::select! {
                first = requests.next(), if is_open && session.uncreated < MAX_UNCREATED => {
                    let batch = read_batch(first, &mut requests).await;
                    is_open = session.on_requests(batch).await?;
                }
                update = session.stream.next() => session.on_update(update).await?,
            }
        }
        Ok(())
    }
}

/// A request, the end of all requests, or a failure to read one.
type Received = Result<Option<WatchRequest>>;

/// Returns `first`, and the requests that have already arrived behind it.
async fn read_batch(first: Received, requests: &mut Requests) -> Vec<Received> {
    let mut batch = vec![first];
    let mut bytes = 0;

    while let Some(Ok(Some(last))) = batch.last() {
        bytes += size_of::<Received>() + last.encoded_len();
        if bytes >= MAX_BATCH_BYTES {
            break;
        }

        tokio::select! {
            biased;
            next = requests.next() => batch.push(next),
            () = ready(()) => break,
        }
    }
    batch
}

impl<'a, N: Node> WatchSession<'a, N> {
    fn new(etcd: &'a Etcd<N>, responder: &'a Responder) -> Self {
        Self {
            etcd,
            responder,
            stream: WatchStream::new(&etcd.calls),
            numbers: BTreeMap::new(),
            watches: HashMap::new(),
            next_number: 0,
            next_id: 0,
            uncreated: 0,
            reported: Revision::ZERO,
            progress: None,
        }
    }

    /// Handles requests in order. Returns whether more can follow.
    async fn on_requests(&mut self, batch: Vec<Received>) -> Result<bool> {
        // One wait covers the whole batch. Kubernetes asks for progress ten times a second, which
        // may be more often than a busy leader responds.
        let mut has_caught_up = false;

        for received in batch {
            let Some(request) = received? else { return Ok(false) };
            let is_cancel = matches!(request.request_union, Some(RequestKind::CancelRequest(_)));
            if !is_cancel && !has_caught_up {
                Box::pin(self.catch_up()).await?;
                has_caught_up = true;
            }
            self.on_request(request).await?;
        }
        Ok(true)
    }

    /// Waits for the writes that this node has acknowledged. The client knows them, so a new watch
    /// must begin after them, and progress must cover them.
    ///
    /// Events continue meanwhile. A client asks for progress when it lags, so any pause would make
    /// it lag further.
    async fn catch_up(&mut self) -> Result<()> {
        let calls = &self.etcd.calls;
        let caught_up = Notify::new();

        let wait = async {
            calls.catch_up().await;
            caught_up.notify_one();
            Ok(())
        };
        let forward = async {
            loop {
                tokio::select! {
                    biased;
                    () = caught_up.notified() => return Ok(()),
                    update = self.stream.next() => self.on_update(update).await?,
                }
            }
        };

        // The wait may hold a lock that other calls need, so a slow client must not suspend it.
        tokio::try_join!(wait, forward).map(drop)
    }

    async fn on_request(&mut self, request: WatchRequest) -> Result<()> {
        match request.request_union {
            Some(RequestKind::CreateRequest(options)) => self.create(options).await,
            Some(RequestKind::CancelRequest(cancel)) => {
                if let Some(number) = self.numbers.remove(&cancel.watch_id) {
                    self.stream.cancel(number);
                    if let Some(watch) = self.watches.get_mut(&number) {
                        watch.is_cancelled = true;
                    }
                }
                Ok(())
            }
            Some(RequestKind::ProgressRequest(_)) => {
                match &mut self.progress {
                    Some(progress) => progress.is_asked_again = true,
                    None => self.ask_for_progress(),
                }
                Ok(())
            }
            None => Ok(()),
        }
    }

    async fn create(&mut self, options: WatchCreateRequest) -> Result<()> {
        // An empty key stands for the smallest one.
        let key = if options.key.is_empty() { vec![0] } else { options.key.to_vec() };
        let is_empty = !matches!(&*options.range_end, b"" | b"\0") && *options.range_end <= *key;
        let rejection = if options.start_revision < 0 {
            Some(COMPACTED.message)
        } else if is_empty {
            Some("mvcc: watcher range is empty".into())
        } else if options.watch_id != 0 && self.numbers.contains_key(&options.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream".into())
        } else {
            None
        };
        if let Some(reason) = rejection {
            return self.reject_in_order(&reason).await;
        }

        let id = if options.watch_id == 0 { self.free_id() } else { options.watch_id };
        let watch = native_watch(key, &options);

        let number = self.next_number;
        self.next_number += 1;
        let create = || self.stream.create(number, watch.clone());
        match self.etcd.calls.unless_denied(("watch", Some(&watch.key)), create).await {
            Ok(()) => {}
            Err(error) if error.is_temporary() => return Err(error.into()),
            Err(error) => return self.reject_in_order(&Status::from(error).cancel_reason()).await,
        }

        self.numbers.insert(id, number);

        // The keys share the buffer of their request, which may be much larger.
        let mut filters = options.filters;
        filters.retain(|filter| FilterType::try_from(*filter).is_ok());
        filters.sort_unstable();
        filters.dedup();
        filters.shrink_to_fit();
        let options =
            WatchCreateRequest { key: Bytes::new(), range_end: Bytes::new(), filters, ..options };

        let active = ActiveWatch {
            id,
            options,
            is_created: false,
            created_at: Revision::ZERO,
            is_cancelled: false,
            partial: None,
        };
        self.watches.insert(number, active);
        self.uncreated += 1;

        // The client applies the response to a pending progress request to this watch too.
        if let Some(progress) = &mut self.progress {
            progress.waiting.insert(number);
            self.stream.request_progress(number);
        }
        Ok(())
    }

    /// Clients match the responses to their create requests by order, so earlier ones go first.
    async fn reject_in_order(&mut self, reason: &str) -> Result<()> {
        while self.uncreated > 0 {
            let update = self.stream.next().await;
            self.on_update(update).await?;
        }
        self.reject(reason).await
    }

    fn free_id(&mut self) -> i64 {
        while self.numbers.contains_key(&self.next_id) {
            self.next_id += 1;
        }

        let id = self.next_id;
        self.next_id += 1;
        id
    }

    /// Rejects a create request. The stream stays open.
    async fn reject(&mut self, reason: &str) -> Result<()> {
        let response = WatchResponse {
            header: Some(self.etcd.current_header().await?),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        self.responder.send(&response).await
    }

    /// Passes on a response of the node. As long as this runs, its events count as not fetched.
    async fn on_update(&mut self, mut update: WatchUpdate) -> Result<()> {
        let number = update.id;
        let header = update.header;
        let Some(watch) = self.watches.get_mut(&number) else { return Ok(()) };
        let response = WatchResponse {
            header: Some(self.etcd.header(&header)),
            watch_id: watch.id,
            ..WatchResponse::default()
        };

        if !watch.is_created {
            self.uncreated -= 1;
        }
        if !matches!(update.reply, SharedReply::Progress) {
            self.reported = self.reported.max(header.revision);
        }

        match update.reply {
            SharedReply::Created => {
                watch.is_created = true;
                watch.created_at = header.revision;
                self.responder.send(&WatchResponse { created: true, ..response }).await
            }
            SharedReply::Events { .. } if watch.is_cancelled => Ok(()),
            SharedReply::Events { mut events, .. } => {
                events.retain(|event| watch.wants(event));
                let format = self.responder.format();
                self.etcd.json_turns.wait(format, || size_bytes(&events)).await;

                let paced = update.unfetched.take_charge();
                let mut unfetched: Unfetched = Some(Box::new(update.unfetched));
                if watch.partial.is_some() || update.excerpt.is_some() {
                    Box::pin(self.join_parts(
                        number,
                        &response,
                        &mut events,
                        &mut unfetched,
                        update.excerpt,
                        paced,
                    ))
                    .await?;
                }

                // A revision that is too large has ended the watch.
                let Some(watch) = self.watches.get(&number) else { return Ok(()) };
                let batch = watch.encode(format, response, &events);
                // Only the encoded events wait for a slow client.
                drop(events);
                self.responder.send_batch(batch, unfetched).await
            }
            SharedReply::Progress => {
                let is_notified = watch.options.progress_notify
                    && !watch.is_cancelled
                    && watch.has_begun(header.revision);
                if !self.note_progress(number, header).await? && is_notified {
                    self.responder.send(&response).await?;
                }
                Ok(())
            }
            SharedReply::Ended(why) => self.end(number, why, response).await,
        }
    }

    /// Leaves only complete revisions in `events`, which are for `response`. The earlier events of
    /// the first revision are added, unless it is large or `paced`, and therefore sent here.
    async fn join_parts(
        &mut self,
        number: u64,
        response: &WatchResponse,
        events: &mut Vec<SharedEvent>,
        unfetched: &mut Unfetched,
        excerpt: Option<Box<Excerpt>>,
        paced: Option<Charge>,
    ) -> Result<()> {
        let Some(watch) = self.watches.get_mut(&number) else { return Ok(()) };
        let memory = &self.etcd.shared.memory;
        let reported = response.header.as_ref().map_or(0, |header| header.revision);

        // The first events may continue the partial revision, and complete it.
        if let Some(partial) = &mut watch.partial {
            let count = events.partition_point(|it| it.kv.mod_revision <= partial.revision());
            partial.add(events.drain(..count).collect(), memory);
        }
        let is_complete = |it: &mut Box<LargeRevision>| signed(it.revision().get()) <= reported;
        let mut complete = watch.partial.take_if(is_complete);

        // With an excerpt, the last events begin another partial revision.
        if let Some(excerpt) = excerpt {
            let count = events.partition_point(|it| it.kv.mod_revision < excerpt.revision());
            let format = (!watch.options.fragment).then_some(self.responder.format());
            let partial = Box::new(LargeRevision::new(*excerpt, format, memory));
            watch.partial.insert(partial).add(events.split_off(count), memory);
        }

        // A paced reply concerns only one revision, which it may both begin and complete.
        if let Some(_charge) = paced {
            complete = complete.or_else(|| watch.partial.take_if(is_complete));
            complete.iter_mut().chain(&mut watch.partial).for_each(|it| it.drop_events());
        }

        let Some(mut complete) = complete else { return Ok(()) };
        if let Some((kept, charge)) = complete.take_kept(memory) {
            events.splice(..0, kept);
            *unfetched = Some(Box::new((unfetched.take(), charge)));
            return Ok(());
        }

        // The client resumes after the header's revision, and the later events are not sent yet.
        let mut response = response.clone();
        let revision = signed(complete.revision().get());
        if let Some(header) = &mut response.header {
            header.revision = revision;
        }
        if complete.fits(&response) {
            return complete.send(response, self.etcd.paced(self.responder)).await;
        }

        // No gRPC message can hold the revision, so the watch is cancelled just before it.
        events.clear();
        self.stream.cancel(number);
        if let Some(header) = &mut response.header {
            header.revision = revision - 1;
        }
        response.cancel_reason = TOO_LONG.into();
        self.end(number, WatchEnd::Cancelled, response).await
    }

    /// Removes a watch, and tells its client why. An error closes the whole stream.
    async fn end(&mut self, number: u64, why: WatchEnd, response: WatchResponse) -> Result<()> {
        let Some(watch) = self.watches.remove(&number) else { return Ok(()) };
        if self.numbers.get(&watch.id) == Some(&number) {
            self.numbers.remove(&watch.id);
        }

        let ended = WatchResponse { canceled: true, ..response };
        match why {
            WatchEnd::Cancelled => self.responder.send(&ended).await?,
            WatchEnd::Compacted { compacted } => {
                if !watch.is_created {
                    let created = WatchResponse { created: true, canceled: false, ..ended.clone() };
                    self.responder.send(&created).await?;
                }
                // The client begins again at the compacted revision. The header has none.
                let header = ended.header.map(|header| ResponseHeader { revision: 0, ..header });
                let compact_revision = signed(compacted.get());
                let ended = WatchResponse { header, compact_revision, ..ended };
                self.responder.send(&ended).await?;
            }
            WatchEnd::Failed(error) if watch.is_created && error == RpcError::NotPermitted => {
                let cancel_reason = Status::from(error).cancel_reason();
                self.responder.send(&WatchResponse { cancel_reason, ..ended }).await?;
            }
            // With a new stream, perhaps to another node or after a new login, the client gets the
            // rest.
            WatchEnd::Failed(error) if watch.is_created || error.is_temporary() => {
                return Err(Status { code: Code::Unavailable, ..Status::from(error) });
            }
            WatchEnd::Failed(error) => self.reject(&Status::from(error).cancel_reason()).await?,
            _ => return Err(Status::new(Code::Unavailable, "etcdserver: the watch has ended")),
        }

        // A pending progress request must not wait for the removed watch.
        if let Some(progress) = &mut self.progress {
            progress.waiting.remove(&number);
        }
        self.settle_progress().await
    }

    fn ask_for_progress(&mut self) {
        // On a stream without watches, a progress request gets no response.
        let asked = self.watches.iter().filter(|(_, watch)| !watch.is_cancelled);
        let waiting: HashSet<u64> = asked.map(|(number, _)| *number).collect();
        for number in &waiting {
            self.stream.request_progress(*number);
        }

        self.progress = (!waiting.is_empty()).then_some(ProgressRequest {
            waiting,
            header: None,
            is_asked_again: false,
        });
    }

    /// Notes the progress of a watch. Returns false if the client has not asked for it.
    async fn note_progress(&mut self, number: u64, header: Header) -> Result<bool> {
        let Some(progress) = &mut self.progress else { return Ok(false) };
        if !progress.waiting.remove(&number) {
            return Ok(false);
        }

        if progress.header.is_none_or(|lowest| header.revision < lowest.revision) {
            progress.header = Some(header);
        }
        self.settle_progress().await?;
        Ok(true)
    }

    /// Responds to the progress request, if every watch has reported its progress or has ended.
    async fn settle_progress(&mut self) -> Result<()> {
        let settled = self.progress.take_if(|progress| progress.waiting.is_empty());
        let Some(ProgressRequest { header, is_asked_again, .. }) = settled else { return Ok(()) };

        // One watch has had an event after another one had responded.
        let is_overtaken = header.is_some_and(|header| header.revision < self.reported);
        if let Some(header) = header
            && !is_overtaken
            && self.watches.values().all(|watch| watch.has_begun(header.revision))
        {
            let header = Some(self.etcd.header(&header));
            let response = WatchResponse { header, watch_id: NO_WATCH, ..WatchResponse::default() };
            self.responder.send(&response).await?;
        }

        if is_asked_again || is_overtaken {
            self.ask_for_progress();
        }
        Ok(())
    }
}

/// Converts a create request into the native protocol.
fn native_watch(key: Vec<u8>, request: &WatchCreateRequest) -> Watch {
    let mut watch = Watch::new(key, request.range_end.to_vec());
    watch.options.from = asked_revision(request.start_revision);
    watch.options.prev = request.prev_kv;
    watch.options.progress = request.progress_notify;

    // The node takes one filter. `on_update` applies all of them.
    watch.options.only = request.filters().next().map(|filter| match filter {
        FilterType::Noput => EventKind::Delete,
        FilterType::Nodelete => EventKind::Put,
    });
    watch
}

/// Appends events in responses of limited size. All but the last one are marked as fragments.
fn push_fragments(batch: &mut Batch, response: &WatchResponse, events: &[SharedEvent]) {
    let fragment = WatchResponse { fragment: true, ..response.clone() };

    let mut first = 0;
    let mut fragment_bytes = 0;
    for (index, event) in events.iter().enumerate() {
        if index > first && fragment_bytes + event.size_bytes() > MAX_RESPONSE_BYTES {
            batch.push(&fragment, &events[first..index]);
            first = index;
            fragment_bytes = 0;
        }
        fragment_bytes += event.size_bytes();
    }

    batch.push(response, &events[first..]);
}

#[cfg(test)]
mod tests;
