//! Requests and responses on a stream of etcd's `Watch` service.

use etcd_messages::{
    EventType, PutRequest, PutResponse, WatchCreateRequest, WatchRequest,
    WatchRequestRequestUnion as Request, WatchResponse,
};

use crate::etcd::{PUT, Served, put};
use crate::grpc::{Client, Stream};

/// The number of keys that [`write_huge_revision`] deletes.
pub const HUGE_KEYS: usize = 24;

/// Sends a request without waiting for its response.
pub fn ask(stream: &mut Stream<'_>, request: Request) {
    stream.send(&WatchRequest { request_union: Some(request) });
}

pub fn create(stream: &mut Stream<'_>, options: WatchCreateRequest) -> WatchResponse {
    ask(stream, Request::CreateRequest(options));
    next(stream)
}

pub fn next(stream: &mut Stream<'_>) -> WatchResponse {
    stream.receive().unwrap().unwrap()
}

pub fn keys(key: &'static str, range_end: &'static str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..WatchCreateRequest::default()
    }
}

/// Returns the events of a response: what happened, the key, and its revision.
pub fn events(response: &WatchResponse) -> Vec<(EventType, &str, i64)> {
    let events = response.events.iter().map(|event| {
        let pair = event.kv.as_ref().unwrap();
        let key = std::str::from_utf8(&pair.key).unwrap();
        (EventType::try_from(event.r#type).unwrap(), key, pair.mod_revision)
    });
    events.collect()
}

/// Deletes 12 MB with one revision, and then writes the key `last`. Returns a watch of both.
pub fn write_huge_revision(served: &mut Served) -> WatchCreateRequest {
    for number in 0..HUGE_KEYS {
        let key = format!("key/{number:02}").into();
        let value = vec![0; 500_000].into();
        let put = PutRequest { key, value, ..put("", "") };
        served.client.call::<PutResponse>(PUT, &put).unwrap();
    }

    served.delete("a", "z");
    let start_revision = served.put("last", "").header.unwrap().revision - 1;
    WatchCreateRequest { start_revision, prev_kv: true, ..keys("a", "z") }
}

/// Watches all keys from now on. Returns the stream, and the revision at the watch's creation.
pub fn watch_all(client: &mut Client) -> (Stream<'_>, i64) {
    let mut stream = client.open("/etcdserverpb.Watch/Watch", &[]).unwrap();
    let created = create(&mut stream, keys("\0", "\0"));
    (stream, created.header.unwrap().revision)
}
