//! The backlog and the timers of a connection, without its socket.

use kv_proto::{Caller, Limits, Outcome, Principal, Rpc, RpcRequest};
use tokio::sync::oneshot::{Receiver, Sender, channel};

use super::*;

impl Callback for Sender<RpcResult> {
    fn is_waiting(&self, _: Instant) -> bool {
        !self.is_closed()
    }

    fn call(self: Box<Self>, result: RpcResult) {
        let _ = self.send(result);
    }
}

/// Queues a write of this size for the client with this port. Its response is due immediately.
fn push(backlog: &Backlog, port: u16, bytes: usize) -> Receiver<RpcResult> {
    let caller = Caller::Client(([127, 0, 0, 1], port).into(), Principal::Anonymous);
    let (sender, result) = channel::<RpcResult>();
    let waiter = || Waiter::Callback(Box::new(sender));
    let time = (Instant::now(), Duration::ZERO);
    backlog.push((caller, Rpc::Write(&vec![0; bytes])), time, waiter).unwrap();
    result
}

fn welcome(max_in_flight: u32) -> Welcome {
    let limits = Limits { max_in_flight, ..Limits::default() };
    Welcome {
        version: kv_proto::PROTOCOL_VERSION,
        cluster_id: 0,
        node_id: 0,
        limits,
        server: String::new(),
    }
}

/// Returns the IDs in the next write to the socket.
fn next_batch(backlog: &Backlog, max_in_flight: u32) -> Vec<u64> {
    let mut bytes = Vec::new();
    backlog.encode_batch(&welcome(max_in_flight), &mut bytes).unwrap();

    let mut unread = bytes.as_slice();
    let mut frames = FrameReader::new(1 << 20);
    let mut ids = Vec::new();
    while frames.fill(&mut unread).unwrap() > 0 {
        while let Some(body) = frames.next_frame().unwrap() {
            ids.push(RpcRequest::decode(body).unwrap().id);
        }
    }
    ids
}

#[tokio::test]
async fn an_overdue_response_closes_only_a_connection_that_is_silent_for_a_whole_timeout() {
    const SHORT: Duration = Duration::from_millis(16);
    let backlog = Backlog::default();
    let has_received = AtomicBool::new(false);
    let stays_open = async |timeout, time| {
        let patience = Leader::new(timeout, Lane::Ordinary).patience;
        tokio::time::timeout(time, patience.run_out(&backlog, &has_received)).await.is_err()
    };
    assert!(stays_open(SHORT, 5 * SHORT).await, "the connection is idle");

    let _result = push(&backlog, 1, 10);
    next_batch(&backlog, 1);
    assert!(stays_open(10 * SHORT, 5 * SHORT).await, "the leader is slow");

    let receiving = poll_fn(|_| {
        has_received.store(true, Ordering::Relaxed);
        Poll::Pending
    });
    tokio::select! {
        biased;
        () = receiving => {}
        is_open = stays_open(SHORT, 5 * SHORT) => assert!(is_open, "the connection makes progress"),
    }

    assert!(!stays_open(SHORT, Duration::from_mins(1)).await);
}

/// Watches a silent connection with an overdue response until it must close. Returns whether it
/// was replaced before that, and whether its request has timed out instead of starting over.
async fn fall_silent(lane: Lane, does_successor_receive: bool) -> (bool, bool) {
    let backlog = Backlog::default();
    let mut result = push(&backlog, 1, 10);
    next_batch(&backlog, 1);

    let patience = Leader::new(Duration::from_millis(40), lane).patience;
    let has_received = AtomicBool::new(false);
    let mut was_replaced = false;
    let successor = async {
        was_replaced = !backlog.wait_for_batch(&welcome(1)).await;
        patience.has_any_received.store(does_successor_receive, Ordering::Relaxed);
        std::future::pending::<()>().await;
    };
    tokio::select! {
        biased;
        () = patience.run_out(&backlog, &has_received) => {}
        () = successor => {}
    }
    (was_replaced, result.try_recv().is_ok())
}

#[tokio::test]
async fn a_silent_connection_is_replaced_and_keeps_its_requests_unless_its_path_is_dead() {
    assert_eq!(fall_silent(Lane::Ordinary, false).await, (true, true));
    assert_eq!(fall_silent(Lane::Ordinary, true).await, (true, false));
}

#[tokio::test]
async fn the_renewals_of_a_silent_connection_start_over() {
    assert_eq!(fall_silent(Lane::Renewals, false).await, (false, false));
}

#[test]
fn the_requests_of_a_silent_connection_time_out() {
    let backlog = Backlog::default();
    let mut results = [push(&backlog, 1, 10), push(&backlog, 1, 10)];
    assert_eq!(next_batch(&backlog, 1), [1]);

    backlog.time_out(Duration::from_secs(7));

    let timed_out = |outcome| Ok(Err(RpcError::Timeout { waited_millis: 7000, outcome }));
    let expected = [Outcome::Unknown, Outcome::NotApplied].map(timed_out);
    assert_eq!(results.each_mut().map(Receiver::try_recv), expected);
}

#[test]
fn a_small_request_is_written_before_the_backlog_of_another_client() {
    let backlog = Backlog::default();
    let _large: Vec<_> = (0..20).map(|_| push(&backlog, 1, 70_000)).collect();
    assert_eq!(next_batch(&backlog, 100), [1, 2, 3, 4]);

    let _small = push(&backlog, 2, 10);
    assert_eq!(next_batch(&backlog, 100), [21, 5, 6, 7, 8]);
}

#[test]
fn a_cancelled_request_is_not_written() {
    let backlog = Backlog::default();
    drop(push(&backlog, 1, 10));
    let _result = push(&backlog, 1, 10);

    assert_eq!(next_batch(&backlog, 100), [2]);
}

#[test]
fn only_a_request_that_was_never_written_fails_as_not_applied() {
    for fail in [Backlog::close, Backlog::fail_callbacks] {
        let backlog = Backlog::default();
        let mut written = push(&backlog, 1, 10);
        let mut queued = push(&backlog, 1, 10);
        assert_eq!(next_batch(&backlog, 1), [1]);

        fail(&backlog);

        assert_eq!(written.try_recv(), Ok(Err(RpcError::LeadershipLost)));
        assert_eq!(queued.try_recv(), Ok(Err(RpcError::NoLeader)));
    }
}

#[test]
fn an_abandoned_request_counts_as_in_flight_until_its_response() {
    let backlog = Backlog::default();
    let _abandoned = push(&backlog, 1, 10);
    next_batch(&backlog, 1);
    backlog.fail_callbacks();

    let _next = push(&backlog, 1, 10);
    assert_eq!(next_batch(&backlog, 1), Vec::<u64>::new());

    backlog.respond(1, Err(RpcError::Busy));
    assert_eq!(next_batch(&backlog, 1), [2]);
}

#[tokio::test]
async fn a_cancelled_request_leaves_the_queue_of_a_stalled_connection() {
    let backlog = Backlog::default();
    let _stalled = push(&backlog, 1, 10);
    next_batch(&backlog, 1);
    drop(push(&backlog, 1, 10));
    backlog.mark_replaced();

    let welcome = welcome(1);
    tokio::select! {
        has_more = backlog.wait_for_batch(&welcome) => assert!(!has_more),
        () = backlog.sweep() => unreachable!(),
        () = sleep(Duration::from_secs(30)) => panic!("the request is still queued"),
    }
}
