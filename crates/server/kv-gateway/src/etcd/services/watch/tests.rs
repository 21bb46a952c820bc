//! The encoding of events, and streams at a follower that lags.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use etcd_messages::WatchProgressRequest;
use http_body_util::BodyExt;
use hyper::body::Bytes;
use kv_node::admission::Action;
use kv_proto::{Caller, KeyValue, RpcRequest};

use super::*;
use crate::etcd::basics::paths::WATCH;
use crate::etcd::encoding::grpc::Buffered;
use crate::etcd::entry::json;
use crate::{Report, Settings, WatchCall};

/// The header's revision and the number of events, for each response of [`encode_report`].
const RESPONSES: [(i64, usize); 3] = [(4, 2), (5, 2), (7, 1)];

fn event(revision: u64) -> SharedEvent {
    let pair = KeyValue {
        key: b"key".as_slice().into(),
        value: b"value".as_slice().into(),
        create_revision: Revision::new(2),
        mod_revision: Revision::new(revision),
        version: 1,
        lease: None,
    };
    SharedEvent::new(Event::new(EventKind::Put, pair, None), Arc::default())
}

/// Encodes one report up to revision 9, for a watch that was created at revision 4.
fn encode_report(format: Format, options: WatchCreateRequest) -> Vec<Bytes> {
    let events = [2, 3, 5, 5, 7].map(event);
    let watch = ActiveWatch {
        id: 0,
        options,
        is_created: true,
        created_at: Revision::new(4),
        is_cancelled: false,
        partial: None,
    };

    let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
    let response = WatchResponse { header, ..WatchResponse::default() };
    watch.encode(format, response, &events).into_parts()
}

#[test]
fn each_new_revision_has_a_grpc_message_and_all_share_one_buffer() {
    for fragment in [false, true] {
        let options = WatchCreateRequest { fragment, ..WatchCreateRequest::default() };
        let parts = encode_report(Format::Grpc, options);
        assert_eq!(parts.len(), 1);

        let mut received = Buffered::default();
        received.push(parts[0].clone());
        let mut responses = Vec::new();
        while let Some((_, message)) = received.take(usize::MAX).unwrap() {
            let response = WatchResponse::decode(message).unwrap();
            assert!(!response.fragment);
            responses.push((response.header.unwrap().revision, response.events.len()));
        }
        assert_eq!(responses, RESPONSES);
    }
}

#[test]
fn each_new_revision_has_a_json_line_in_its_own_chunk() {
    let format = Format::Json(json::method("/v3/watch").unwrap());

    let mut responses = Vec::new();
    for chunk in encode_report(format, WatchCreateRequest::default()) {
        let line: serde_json::Value = serde_json::from_slice(&chunk).unwrap();
        let revision = line["result"]["header"]["revision"].as_str().unwrap();
        let events = line["result"]["events"].as_array().unwrap();
        responses.push((revision.parse::<i64>().unwrap(), events.len()));
    }
    assert_eq!(responses, RESPONSES);
}

type Admitted = std::result::Result<(), RpcError>;

/// A follower that has one event for every watch, and completes no read.
struct Lagging {
    /// The result of admitting a read.
    admitted: Admitted,
    reads: AtomicUsize,
}

impl Node for Lagging {
    type Request = ();

    fn admit(&self, _: Caller, _: RpcRequest<'_>) -> Admitted {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.admitted.clone()
    }

    fn watch(&self, _: Caller, _: u64, call: WatchCall) -> Admitted {
        let WatchCall::Create { id, responses, .. } = call else { return Ok(()) };

        let events = SharedReply::Events { events: vec![event(2)], continues: false };
        for reply in [SharedReply::Created, events] {
            let header = Header::default();
            let unfetched = kv_node::watches::Unfetched::none();
            responses.send(WatchUpdate { id, header, reply, excerpt: None, unfetched });
        }
        Ok(())
    }

    fn admit_action(&self, _: Caller, _: Action) -> Admitted {
        Ok(())
    }

    fn submit(&self, _: Vec<()>) {}
    fn report(&self, _: Caller, _: crate::Responder<Report>) {}
    fn confirm_read(&self, _: Caller, _: crate::Responder<()>) {}
}

/// Returns the kinds of request that wait until the node has caught up.
fn waiting_requests() -> [Received; 2] {
    let create = RequestKind::CreateRequest(WatchCreateRequest::default());
    let progress = RequestKind::ProgressRequest(WatchProgressRequest::default());
    [create, progress].map(|kind| Ok(Some(WatchRequest { request_union: Some(kind) })))
}

#[tokio::test]
async fn events_continue_while_a_request_waits_for_the_leader() {
    for request in waiting_requests() {
        let node = Lagging { admitted: Ok(()), reads: AtomicUsize::new(0) };
        let etcd = Etcd::new(Arc::new(node), Settings::without_timeouts());
        let call = etcd.meters().start(WATCH);
        let (responder, mut body) = Responder::for_watches(Format::Grpc, etcd.meters(), &call);

        let mut session = WatchSession::new(&etcd, &responder);
        session.create(WatchCreateRequest::default()).await.unwrap();
        etcd.calls.fall_behind();

        let second_message = async {
            body.frame().await;
            body.frame().await.unwrap().unwrap().into_data().unwrap()
        };
        let message = tokio::select! {
            message = second_message => message,
            _ = session.on_requests(vec![request]) => panic!("the request has not waited"),
            () = tokio::time::sleep(Duration::from_secs(30)) => panic!("the event is held back"),
        };
        assert_eq!(WatchResponse::decode(&message[5..]).unwrap().events.len(), 1);
    }
}

#[tokio::test]
async fn requests_that_arrive_together_ask_the_leader_once() {
    let admitted = Err(RpcError::invalid("any final result ends the wait"));
    let node = Arc::new(Lagging { admitted, reads: AtomicUsize::new(0) });
    let etcd = Etcd::new(Arc::clone(&node), Settings::without_timeouts());
    let call = etcd.meters().start(WATCH);
    let (responder, _body) = Responder::for_watches(Format::Grpc, etcd.meters(), &call);
    etcd.calls.fall_behind();

    let batch = (0..5).flat_map(|_| waiting_requests()).collect();
    WatchSession::new(&etcd, &responder).on_requests(batch).await.unwrap();

    assert_eq!(node.reads.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_client_that_reads_nothing_does_not_suspend_the_wait_for_the_leader() {
    let node = Arc::new(Lagging { admitted: Ok(()), reads: AtomicUsize::new(0) });
    let etcd = Etcd::new(Arc::clone(&node), Settings::without_timeouts());
    let call = etcd.meters().start(WATCH);
    let (responder, _unread) = Responder::new(Format::Grpc, etcd.meters(), &call);

    // More responses than the responder holds.
    let mut session = WatchSession::new(&etcd, &responder);
    for _ in 0..10 {
        session.create(WatchCreateRequest::default()).await.unwrap();
    }
    etcd.calls.fall_behind();

    // After its read, the wait asks whether there still is a leader.
    let second_read = async {
        while node.reads.load(Ordering::Relaxed) < 2 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        () = second_read => {}
        _ = session.catch_up() => panic!("the client has read nothing"),
        () = tokio::time::sleep(Duration::from_secs(30)) => panic!("the wait is suspended"),
    }
}
