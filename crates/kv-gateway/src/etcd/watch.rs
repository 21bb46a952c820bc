//! The service `Watch`: many watches on one stream.
//!
//! Clients take the revision in the header of an answer as "I have everything up to here". So all
//! changes of one revision come in one answer, and an answer about the progress of all watches
//! (with the id -1) is sent only when each of them has reported everything up to its revision.
//! That revision is never below one that the stream has reported: after a broken connection, the
//! client would go on from there, and get events twice.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use kv_proto::{Event, EventKind, Header, Revision, Watch, WatchEnd, WatchReply};
use prost::Message;

use super::Etcd;
use super::convert::{asked_revision, key_value, signed};
use super::messages::{
    self, EventType, FilterType, ResponseHeader, WatchCreateRequest, WatchRequest,
    WatchRequestRequestUnion as Asked, WatchResponse,
};
use super::status::{COMPACTED, Code, Result, Status};
use super::stream::{Answers, Requests};
use crate::node::Node;
use crate::watches::{WatchAnswer, WatchStream};

/// The id in answers that are about no watch, or about all of them.
const NO_WATCH: i64 = -1;

/// The size above which an answer is cut into fragments, if the client has asked for that.
const MAX_ANSWER_BYTES: usize = 3 << 19;

/// The watches of one client.
struct Session<'a, N: Node> {
    etcd: &'a Etcd<N>,
    answers: &'a Answers,
    stream: WatchStream<N>,
    /// The numbers of the watches, by the ids that their client knows.
    numbers: BTreeMap<i64, u64>,
    /// All watches that have not ended, by their numbers. No number is used twice.
    watches: HashMap<u64, Watching>,
    next_number: u64,
    next_id: i64,
    /// The number of watches whose creation the node has not answered.
    uncreated: usize,
    /// The highest revision that any watch has reported.
    reported: Revision,
    progress: Option<Progress>,
}

struct Watching {
    id: i64,
    options: WatchCreateRequest,
    is_created: bool,
    /// The client has cancelled it, and expects no more events.
    is_cancelled: bool,
    /// Events of a revision that is not whole yet.
    events: Vec<messages::Event>,
}

impl Watching {
    /// Returns false for a watch of later revisions. Its client would resume too early.
    fn has_begun(&self, revision: Revision) -> bool {
        asked_revision(self.options.start_revision) <= Some(revision)
    }
}

/// A question for the progress of all watches.
struct Progress {
    /// The watches that have not answered.
    waiting: HashSet<u64>,
    /// The lowest answer.
    header: Option<Header>,
    /// The client has asked again meanwhile.
    is_asked_again: bool,
}

impl<N: Node> Etcd<N> {
    pub(super) async fn watch(&self, mut requests: Requests, answers: &Answers) -> Result<()> {
        let mut session = Session {
            etcd: self,
            answers,
            stream: WatchStream::new(Arc::clone(self.calls.node())),
            numbers: BTreeMap::new(),
            watches: HashMap::new(),
            next_number: 0,
            next_id: 0,
            uncreated: 0,
            reported: Revision::ZERO,
            progress: None,
        };
        let mut is_open = true;
        // The watches of a client that sends nothing more go on.
        while is_open || !session.watches.is_empty() {
            tokio::select! {
                request = requests.next::<WatchRequest>(), if is_open => match request? {
                    Some(request) => session.on_request(request).await?,
                    None => is_open = false,
                },
                answer = session.stream.next() => session.on_answer(answer).await?,
            }
        }
        Ok(())
    }
}

impl<N: Node> Session<'_, N> {
    async fn on_request(&mut self, request: WatchRequest) -> Result<()> {
        match request.request_union {
            Some(Asked::CreateRequest(options)) => self.create(options).await,
            Some(Asked::CancelRequest(cancel)) => {
                if let Some(number) = self.numbers.remove(&cancel.watch_id) {
                    self.stream.cancel(number);
                    self.watches.entry(number).and_modify(|watch| watch.is_cancelled = true);
                }
                Ok(())
            }
            Some(Asked::ProgressRequest(_)) => {
                self.etcd.calls.catch_up().await;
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
        // The smallest key stands for none.
        let key = if options.key.is_empty() { vec![0] } else { options.key.to_vec() };
        let is_empty = !matches!(&*options.range_end, b"" | b"\0") && *options.range_end <= *key;
        let refusal = if options.start_revision < 0 {
            Some(COMPACTED.message)
        } else if is_empty {
            Some("mvcc: watcher range is empty".into())
        } else if options.watch_id != 0 && self.numbers.contains_key(&options.watch_id) {
            Some("mvcc: duplicate watch ID provided on the WatchStream".into())
        } else {
            None
        };
        if let Some(reason) = refusal {
            // Clients match these answers with their requests by the order.
            while self.uncreated > 0 {
                let answer = self.stream.next().await;
                self.on_answer(answer).await?;
            }
            return self.refuse(&reason).await;
        }
        let id = if options.watch_id == 0 { self.free_id() } else { options.watch_id };
        let mut watch = Watch::new(key, options.range_end.to_vec());
        watch.options.from = asked_revision(options.start_revision);
        watch.options.prev = options.prev_kv;
        watch.options.progress = options.progress_notify;
        // The node takes one filter. `on_answer` applies all of them.
        watch.options.only = options.filters().next().map(|filter| match filter {
            FilterType::Noput => EventKind::Delete,
            FilterType::Nodelete => EventKind::Put,
        });
        // The client knows the writes that this node has answered. A watch from now on begins after
        // them.
        self.etcd.calls.catch_up().await;
        let number = self.next_number;
        self.next_number += 1;
        self.numbers.insert(id, number);
        let (is_created, is_cancelled, events) = (false, false, Vec::new());
        self.watches.insert(number, Watching { id, options, is_created, is_cancelled, events });
        self.stream.create(number, watch);
        self.uncreated += 1;
        // The client will take the answer to an earlier question for this watch too.
        if let Some(progress) = &mut self.progress {
            progress.waiting.insert(number);
            self.stream.request_progress(number);
        }
        Ok(())
    }

    fn free_id(&mut self) -> i64 {
        while self.numbers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Answers that there is no watch. The stream lives on.
    async fn refuse(&self, reason: &str) -> Result<()> {
        let answer = WatchResponse {
            header: Some(self.etcd.current_header().await?),
            watch_id: NO_WATCH,
            created: true,
            canceled: true,
            cancel_reason: reason.to_owned(),
            ..WatchResponse::default()
        };
        self.answers.send(&answer).await
    }

    /// Passes on an answer of the node. As long as this runs, its events count as not fetched.
    async fn on_answer(&mut self, answer: WatchAnswer) -> Result<()> {
        let (number, header) = (answer.id, answer.header);
        let Some(watch) = self.watches.get_mut(&number) else { return Ok(()) };
        let response = WatchResponse {
            header: Some(self.etcd.header(&header)),
            watch_id: watch.id,
            ..WatchResponse::default()
        };
        if !watch.is_created {
            self.uncreated -= 1;
        }
        if !matches!(answer.reply, WatchReply::Progress) {
            self.reported = self.reported.max(header.revision);
        }
        match answer.reply {
            WatchReply::Created => {
                watch.is_created = true;
                self.answers.send(&WatchResponse { created: true, ..response }).await
            }
            WatchReply::Events { .. } if watch.is_cancelled => Ok(()),
            WatchReply::Events { events, continues } => {
                let left_out = &watch.options.filters;
                let is_wanted = |event: &Event| {
                    let filter = match event.kind {
                        EventKind::Put => FilterType::Noput,
                        EventKind::Delete => FilterType::Nodelete,
                    };
                    !left_out.contains(&(filter as i32))
                };
                watch.events.extend(events.into_iter().filter(is_wanted).map(event));
                if continues || watch.events.is_empty() {
                    return Ok(());
                }
                let events = std::mem::take(&mut watch.events);
                if watch.options.fragment {
                    return self.send_fragments(response, events).await;
                }
                self.answers
                    .send_events(WatchResponse { events, ..response }, answer.unfetched)
                    .await
            }
            WatchReply::Progress => {
                let is_notified = watch.options.progress_notify
                    && !watch.is_cancelled
                    && watch.has_begun(header.revision);
                if !self.has_progressed(number, header).await? && is_notified {
                    self.answers.send(&response).await?;
                }
                Ok(())
            }
            WatchReply::Ended(why) => self.end(number, why, response).await,
            // A later release of `kv-proto` may have more.
            _ => Ok(()),
        }
    }

    async fn send_fragments(
        &self,
        response: WatchResponse,
        events: Vec<messages::Event>,
    ) -> Result<()> {
        let mut part = WatchResponse { fragment: true, ..response };
        let mut part_bytes = 0;
        for event in events {
            let bytes = event.encoded_len();
            if !part.events.is_empty() && part_bytes + bytes > MAX_ANSWER_BYTES {
                self.answers.send(&part).await?;
                (part_bytes, part.events) = (0, Vec::new());
            }
            part_bytes += bytes;
            part.events.push(event);
        }
        self.answers.send(&WatchResponse { fragment: false, ..part }).await
    }

    async fn end(&mut self, number: u64, why: WatchEnd, response: WatchResponse) -> Result<()> {
        let Some(watch) = self.watches.remove(&number) else { return Ok(()) };
        if self.numbers.get(&watch.id) == Some(&number) {
            self.numbers.remove(&watch.id);
        }
        let ended = WatchResponse { canceled: true, ..response };
        match why {
            WatchEnd::Cancelled => self.answers.send(&ended).await?,
            WatchEnd::Compacted { compacted } => {
                if !watch.is_created {
                    let created = WatchResponse { created: true, canceled: false, ..ended.clone() };
                    self.answers.send(&created).await?;
                }
                // The client begins again at the compacted revision. The header has none.
                let header = ended.header.map(|header| ResponseHeader { revision: 0, ..header });
                let compact_revision = signed(compacted.get());
                let ended = WatchResponse { header, compact_revision, ..ended };
                self.answers.send(&ended).await?;
            }
            // With another connection, perhaps to another node, the client gets the rest.
            WatchEnd::Failed(error) if watch.is_created || error.is_temporary() => {
                return Err(Status { code: Code::Unavailable, ..Status::from(error) });
            }
            WatchEnd::Failed(error) => self.refuse(&Status::from(error).message).await?,
            _ => return Err(Status::new(Code::Unavailable, "etcdserver: the watch has ended")),
        }
        // It holds up the answer for all watches no more.
        if let Some(progress) = &mut self.progress {
            progress.waiting.remove(&number);
        }
        self.settle_progress().await
    }

    fn ask_for_progress(&mut self) {
        // Without a watch, there is no answer either.
        let asked = self.watches.iter().filter(|(_, watch)| !watch.is_cancelled);
        let waiting: HashSet<u64> = asked.map(|(number, _)| *number).collect();
        for number in &waiting {
            self.stream.request_progress(*number);
        }
        self.progress = (!waiting.is_empty()).then_some(Progress {
            waiting,
            header: None,
            is_asked_again: false,
        });
    }

    /// Notes the progress of a watch. Returns false if the client has not asked for it.
    async fn has_progressed(&mut self, number: u64, header: Header) -> Result<bool> {
        let Some(progress) = &mut self.progress else { return Ok(false) };
        if !progress.waiting.remove(&number) {
            return Ok(false);
        }
        if progress.header.is_none_or(|lowest| header.revision < lowest.revision) {
            progress.header = Some(header);
        }
        self.settle_progress().await.map(|()| true)
    }

    /// Answers for all watches, if each of them has answered or ended.
    async fn settle_progress(&mut self) -> Result<()> {
        let settled = self.progress.take_if(|progress| progress.waiting.is_empty());
        let Some(Progress { header, is_asked_again, .. }) = settled else { return Ok(()) };
        // One watch has had an event after another one had answered.
        let is_overtaken = header.is_some_and(|header| header.revision < self.reported);
        if let Some(header) = header
            && !is_overtaken
            && self.watches.values().all(|watch| watch.has_begun(header.revision))
        {
            let header = Some(self.etcd.header(&header));
            let answer = WatchResponse { header, watch_id: NO_WATCH, ..WatchResponse::default() };
            self.answers.send(&answer).await?;
        }
        if is_asked_again || is_overtaken {
            self.ask_for_progress();
        }
        Ok(())
    }
}

fn event(event: Event) -> messages::Event {
    let kind = match event.kind {
        EventKind::Put => EventType::Put,
        EventKind::Delete => EventType::Delete,
    };
    messages::Event {
        r#type: kind as i32,
        kv: Some(key_value(event.kv)),
        prev_kv: event.prev.map(key_value),
    }
}
