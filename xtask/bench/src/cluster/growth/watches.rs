//! The cases of many watches on one stream.

use etcd_messages::WatchRequestRequestUnion::{CancelRequest, CreateRequest, ProgressRequest};
use etcd_messages::{
    PutRequest, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use kv_proto::auth::AuthCommand;
use kv_testkit::grpc::Stream;
use xtask::failure::Failure;

use super::trial::{Case, Measured, Trial, exchange, key, put, receive};

pub(super) const CASES: &[Case] = &[
    ("N watches of N keys: create", 30_000, create_all),
    ("N watches of N keys: deliver", 30_000, deliver_to_each),
    ("N watches of N keys: report progress", 30_000, report_progress),
    ("N watches of N keys: change a role", 30_000, change_role),
    ("N watches of one key: deliver 4 KiB", 30_000, deliver_to_all),
    ("N watches of one key: cancel", 60_000, cancel),
];

const WATCH: &str = "Watch/Watch";

/// Creates `count` watches, which are spread over this number of `keys`.
fn create(stream: &mut Stream<'_>, count: usize, keys: usize) -> Result<(), Failure> {
    let requests = (0..count).map(|number| {
        let watch = WatchCreateRequest { key: key(number % keys), ..WatchCreateRequest::default() };
        WatchRequest { request_union: Some(CreateRequest(watch)) }
    });

    match exchange::<WatchResponse>(stream, requests)?.iter().find(|it| it.canceled) {
        Some(it) => Err(Failure::new(format!("a watch was rejected: {}", it.cancel_reason))),
        None => Ok(()),
    }
}

/// Measures `work` after [`create`].
fn with_watches(
    trial: &mut Trial<'_>,
    count: usize,
    keys: usize,
    work: impl FnOnce(&mut Trial<'_>, &mut Stream<'_>) -> Result<(), Failure>,
) -> Measured {
    trial.with_stream(WATCH, |trial, stream| {
        create(stream, count, keys)?;
        trial.time(|trial| work(trial, stream))
    })
}

fn create_all(trial: &mut Trial<'_>, size: usize) -> Measured {
    trial.with_stream(WATCH, |trial, stream| trial.time(|_| create(stream, size, size)))
}

fn deliver_to_each(trial: &mut Trial<'_>, size: usize) -> Measured {
    with_watches(trial, size, size, |trial, stream| {
        trial.fill(size, |_| 0)?;
        (0..size).try_for_each(|_| receive(stream))
    })
}

fn deliver_to_all(trial: &mut Trial<'_>, size: usize) -> Measured {
    with_watches(trial, size, 1, |trial, stream| {
        trial.call("KV/Put", &PutRequest { value: vec![0; 4096].into(), ..put(0) })?;
        (0..size).try_for_each(|_| receive(stream))
    })
}

fn report_progress(trial: &mut Trial<'_>, size: usize) -> Measured {
    with_watches(trial, size, size, |_, stream| {
        let request = ProgressRequest(WatchProgressRequest {});
        stream.send(&WatchRequest { request_union: Some(request) });
        receive(stream)
    })
}

fn change_role(trial: &mut Trial<'_>, size: usize) -> Measured {
    with_watches(trial, size, size, |trial, stream| {
        trial.change_auth(AuthCommand::AddRole { name: "new".into() })?;
        // The node checks the existing watches before it creates another one.
        create(stream, 1, 1)
    })
}

fn cancel(trial: &mut Trial<'_>, size: usize) -> Measured {
    let requests = (0..).take(size).map(|watch_id| WatchRequest {
        request_union: Some(CancelRequest(WatchCancelRequest { watch_id })),
    });
    with_watches(trial, size, 1, |_, stream| exchange::<()>(stream, requests).map(drop))
}
