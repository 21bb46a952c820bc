//! Retries and forwarding, with scripted nodes.

use std::io::Write as _;
use std::net::{TcpListener, TcpStream};

use kv_node::admission::Action;
use kv_proto::write_id::MAX_VALID_MILLIS;
use kv_proto::{
    Command, DiskState, FrameReader, LeaseCommand, LeaseReply, Limits, Member, NodeStatus, Outcome,
    PROTOCOL_VERSION, Put, PutReply, Revision, Role, RpcResponse, Welcome,
};
use tokio::sync::oneshot;

use super::*;
use crate::node::stub_other_methods;
use crate::{Connections, MemberConnection, Report, Responder, WatchCall};

impl<N: Node> Calls<N> {
    /// Acts as if the leader had acknowledged a write that this node never applies.
    pub(crate) fn fall_behind(&self) {
        raise(&self.shared.revisions.written, u64::MAX);
    }
}

/// A node that fails with these errors in turn, and from then on with the last one.
struct Failing(Mutex<Vec<RpcError>>);

impl Node for Failing {
    type Request = ();

    fn admit(&self, _: Caller, _: RpcRequest<'_>) -> Result<(), RpcError> {
        let mut errors = self.0.lock().unwrap();
        Err(if errors.len() > 1 { errors.remove(0) } else { errors[0].clone() })
    }

    fn submit(&self, _: Vec<()>) {}
    stub_other_methods!();
}

#[tokio::test]
async fn a_write_that_may_be_applied_is_never_reported_as_refused() {
    use RpcError::{Busy, KeyNotFound, LeadershipLost, NoLeader, ShuttingDown};

    let short = 4 * POLL_INTERVAL;
    let long = Duration::from_mins(1);
    let timed_out = |outcome| RpcError::Timeout { waited_millis: 1, outcome };

    for (errors, timeout, right) in [
        (vec![timed_out(Outcome::Unknown)], short, timed_out(Outcome::Unknown)),
        (vec![LeadershipLost, timed_out(Outcome::NotApplied)], short, LeadershipLost),
        (vec![timed_out(Outcome::Unknown), Busy], short, timed_out(Outcome::Unknown)),
        (vec![Busy], short, Busy),
        (vec![Busy, Busy, KeyNotFound], long, KeyNotFound),
        (vec![LeadershipLost, Busy], short, LeadershipLost),
        (vec![LeadershipLost, NoLeader], short, LeadershipLost),
        (vec![LeadershipLost, ShuttingDown], long, LeadershipLost),
        (vec![LeadershipLost, Busy, KeyNotFound], long, KeyNotFound),
    ] {
        let calls = Calls::new(Arc::new(Failing(Mutex::new(errors))), timeout);
        calls.state().write_ids.learn_time(Some(0), Duration::ZERO);
        let put = Write::Command(Command::Put(Put::new(b"k", b"v")));
        let error = match calls.write(&put).await.unwrap_err() {
            RpcError::Timeout { outcome, .. } => timed_out(outcome),
            error => error,
        };
        assert_eq!(error, right);
    }
}

#[tokio::test]
async fn a_write_that_the_leader_has_shed_is_not_queued_again() {
    use RpcError::{Busy, KeyNotFound};

    // The node's own timeout is far longer than that of the client.
    for (timeout, right) in [(Duration::ZERO, Busy), (Duration::from_mins(10), KeyNotFound)] {
        let calls =
            Calls::new(Arc::new(Failing(Mutex::new(vec![KeyNotFound]))), Duration::from_hours(1));
        calls.state().write_ids.learn_time(Some(0), Duration::ZERO);

        let began = Instant::now();
        let first =
            FirstAttempt { began, timeout, write_id: None, leader: None, result: Err(Busy) };
        let put = Write::Command(Command::Put(Put::new(b"k", b"v")));
        assert_eq!(calls.after(first).write(&put).await.unwrap_err(), right);
    }
}

const HEADER: Header = Header { cluster_id: 7, node_id: 1, revision: Revision::FRESH, term: 1 };

/// The id and the address of a leader. After the id has become 0, the follower knows none. Without
/// an address, no connection succeeds.
type Led = Arc<Mutex<(u64, String)>>;

/// A node that names a leader for every write. Its store stays at the time 0.
struct Follower(Connections, Led);

impl Node for Follower {
    type Request = RpcResponse;

    fn admit(&self, _: Caller, request: RpcRequest<'_>) -> Result<RpcResponse, RpcError> {
        let leader = self.1.lock().unwrap().0;
        let reply = match request.call {
            Rpc::Time => RpcReply::Time(Some(0)),
            Rpc::Status => {
                let node = NodeStatus {
                    member: Member { id: 1, raft_address: String::new(), client_address: None },
                    role: Role::Follower,
                    term: 1,
                    leader: (leader != 0).then_some(leader),
                    commit_index: 0,
                    applied_index: 0,
                    last_index: 0,
                    state_digest: 0,
                    version: String::new(),
                    disk: DiskState::Fine,
                    sending: Vec::new(),
                };
                RpcReply::Status(StatusReply { node, members: Vec::new() })
            }
            _ => {
                let redirect = RpcError::NotLeader { leader, client_address: None };
                return Ok(RpcResponse::new(request.id, Err(redirect)));
            }
        };
        Ok(RpcResponse::new(request.id, Ok((HEADER, reply))))
    }

    fn connect(&self, id: u64, responder: Responder<MemberConnection>) {
        let (node_id, address) = self.1.lock().unwrap().clone();
        assert_eq!(id, node_id);
        if address.is_empty() {
            return;
        }

        let welcome = Welcome {
            version: PROTOCOL_VERSION,
            cluster_id: HEADER.cluster_id,
            node_id,
            limits: Limits::default(),
            server: String::new(),
        };
        responder.send(MemberConnection {
            stream: Arc::new(TcpStream::connect(address).unwrap()),
            welcome,
        });
    }

    fn submit(&self, responses: Vec<RpcResponse>) {
        self.0.respond(responses, ());
    }

    stub_other_methods!();
}

/// No request times out before its test does.
const TIMEOUT: Duration = Duration::from_hours(1);

/// Runs `test` with the calls of a node.
async fn at_node<N: Node, T>(
    node: impl FnOnce(Connections) -> N,
    test: impl AsyncFnOnce(&Calls<N>) -> T,
) -> T {
    let (connections, mut arrivals) = crate::connections(1);
    let calls = Calls::new(Arc::new(node(connections)), TIMEOUT);

    tokio::select! {
        done = test(&calls) => done,
        () = calls.dispatcher().submit() => unreachable!(),
        () = calls.dispatcher().deliver(arrivals.by_thread.remove(0).responses) => unreachable!(),
        () = sleep(Duration::from_secs(30)) => panic!("a request has no response"),
    }
}

async fn write_at_follower(led: Led, write: &Write<'_>) -> Result<RpcReply, RpcError> {
    let result = at_node(|it| Follower(it, led), async |calls| calls.write(write).await).await;
    result.map(|(_, reply)| reply)
}

/// No attempt may get only a share of the time.
fn assert_has_whole_timeout(timeout_millis: u32) {
    assert!(Duration::from_millis(timeout_millis.into()) > TIMEOUT / 10 * 9, "{timeout_millis}");
}

/// Starts a leader, and returns its address. `None` stands for no response.
fn start_leader(
    script: impl FnMut(Rpc<'_>) -> Option<Result<RpcReply, RpcError>> + Send + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();

    let script = Arc::new(Mutex::new(script));
    let serve = move |mut socket: TcpStream| {
        let mut frames = FrameReader::new(1024);
        let mut out = Vec::new();
        while frames.fill(&mut socket).is_ok_and(|count| count > 0) {
            while let Some(body) = frames.next_frame().unwrap() {
                let RpcRequest { id, call, timeout_millis, .. } = RpcRequest::decode(body).unwrap();
                assert_has_whole_timeout(timeout_millis);
                let Rpc::Forward(forward) = call else { panic!("{call:?} has no caller") };
                let call = RpcRequest::decode(forward.request).unwrap().call;
                let Some(result) = script.lock().unwrap()(call) else { continue };
                let response = RpcResponse::new(id, result.map(|reply| (HEADER, reply)));
                response.write(&mut out).unwrap();
            }
            let _ = socket.write_all(&std::mem::take(&mut out));
        }
    };

    std::thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let serve = serve.clone();
            std::thread::spawn(move || serve(socket));
        }
    });
    address
}

/// Starts a leader that never responds. Its first request makes the one at `next` its successor.
fn led_by_silent_leader(next: String) -> Led {
    let led = Led::default();
    let elected = Arc::clone(&led);
    let silent = start_leader(move |_| {
        *elected.lock().unwrap() = (3, next.clone());
        None
    });
    *led.lock().unwrap() = (2, silent);
    led
}

#[tokio::test]
async fn a_renewal_leaves_a_silent_leader_and_is_repeated_until_it_has_an_answer() {
    let timed_out = RpcError::Timeout { waited_millis: 1, outcome: Outcome::Unknown };
    let mut errors = vec![RpcError::LeadershipLost, timed_out, RpcError::LeadershipLost];
    let next = start_leader(move |_| Some(errors.pop().map_or_else(|| Ok(renewed()), Err)));
    let led = led_by_silent_leader(next);

    assert_eq!(write_at_follower(led, &renewal()).await, Ok(renewed()));
}

#[tokio::test]
async fn no_write_waits_for_a_silent_leader_once_its_successor_is_known() {
    let put = Command::Put(Put::new(b"k", b"v"));
    let without_identity = Command::Compact(kv_proto::Compact::Keep(1));
    for (command, right) in [(put, Ok(stored())), (without_identity, Err(RpcError::LeadershipLost))]
    {
        let next = start_leader(move |_| Some(Ok(stored())));
        let led = led_by_silent_leader(next);
        assert_eq!(write_at_follower(led, &Write::Command(command)).await, right);
    }
}

#[tokio::test]
async fn a_write_with_the_time_of_a_node_far_behind_is_sent_again_unless_it_may_be_applied() {
    use WriteOutcome::{Forgotten, NotApplied};
    const NOW_MILLIS: u64 = 10 * MAX_VALID_MILLIS;

    for (too_late, mut loses_response, right) in [
        (NotApplied, false, Ok(stored())),
        (NotApplied, true, Ok(stored())),
        (Forgotten, false, Ok(stored())),
        (Forgotten, true, Err(RpcError::LeadershipLost)),
    ] {
        let applied = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&applied);
        let leader = start_leader(move |call| {
            Some(match call {
                Rpc::Time => Ok(RpcReply::Time(Some(NOW_MILLIS))),
                _ if std::mem::take(&mut loses_response) => Err(RpcError::LeadershipLost),
                Rpc::WriteOnce(identity, _) if identity.until_millis < NOW_MILLIS => {
                    Ok(RpcReply::Outcome(too_late))
                }
                _ => {
                    counted.fetch_add(1, Ordering::SeqCst);
                    Ok(stored())
                }
            })
        });

        let put = Write::Command(Command::Put(Put::new(b"k", b"v")));
        assert_eq!(write_at_follower(Arc::new(Mutex::new((2, leader))), &put).await, right);
        assert_eq!(applied.load(Ordering::SeqCst), u64::from(right.is_ok()));
    }
}

/// A leader that loses the outcome of every other write, and records their numbers.
struct Shaky(Connections, Mutex<Vec<u64>>);

impl Node for Shaky {
    type Request = RpcResponse;

    fn admit(&self, _: Caller, request: RpcRequest<'_>) -> Result<RpcResponse, RpcError> {
        let Rpc::WriteOnce(id, _) = request.call else { panic!("{request:?}") };
        assert_has_whole_timeout(request.timeout_millis);
        let mut numbers = self.1.lock().unwrap();
        numbers.push(id.number);

        let stored = (HEADER, RpcReply::Put(PutReply::default()));
        let result = numbers.len().is_multiple_of(2).then_some(stored);
        Ok(RpcResponse::new(request.id, result.ok_or(RpcError::LeadershipLost)))
    }

    fn submit(&self, responses: Vec<RpcResponse>) {
        self.0.respond(responses, ());
    }

    stub_other_methods!();
}

#[tokio::test]
async fn a_write_keeps_the_id_of_its_first_attempt_until_it_ends_or_is_cancelled() {
    let (connections, mut arrivals) = crate::connections(3);
    let node = Arc::new(Shaky(connections, Mutex::default()));
    let calls = Calls::new(Arc::clone(&node), TIMEOUT).for_thread(2);
    calls.state().write_ids.learn_time(Some(0), Duration::ZERO);
    let put = Write::Command(Command::Put(Put::new(b"k", b"v")));

    let attempt = async || {
        let (sender, first) = oneshot::channel::<FirstAttempt>();
        calls.begin_write((&put, 2), None, || sender).unwrap();
        calls.after(first.await.unwrap())
    };
    let test = async {
        attempt().await.write(&put).await.unwrap();
        let cancelled = attempt().await;
        assert!(calls.state().write_ids.has_pending());
        drop(cancelled);
    };

    tokio::select! {
        () = test => {}
        () = calls.dispatcher().submit() => unreachable!(),
        () = calls.dispatcher().deliver(arrivals.by_thread.remove(2).responses) => unreachable!(),
    }

    assert_eq!(*node.1.lock().unwrap(), [1, 1, 2]);
    assert!(!calls.state().write_ids.has_pending());
}

#[tokio::test]
async fn a_relayed_request_returns_to_its_client_when_the_follower_loses_its_leader() {
    let led = Led::default();
    let lost = Arc::clone(&led);
    let silent = start_leader(move |_| {
        lost.lock().unwrap().0 = 0;
        None
    });
    *led.lock().unwrap() = (2, silent);

    let read = Rpc::Range(nothing());
    let result =
        at_node(|it| Follower(it, led), async |calls| calls.call_once(&read, TIMEOUT).await).await;

    assert_eq!(result, Err(RpcError::LeadershipLost));
}

/// A follower whose disk is so slow that it redirects every read.
struct Lagging;

impl Node for Lagging {
    type Request = ();

    fn admit(&self, _: Caller, _: RpcRequest<'_>) -> Result<(), RpcError> {
        Err(RpcError::NotLeader { leader: 2, client_address: None })
    }

    fn confirm_read(&self, _: Caller, responder: Responder<()>) {
        responder.send(());
    }

    fn submit(&self, _: Vec<()>) {}
    fn report(&self, _: Caller, _: Responder<Report>) {}

    fn admit_action(&self, _: Caller, _: Action) -> Result<(), RpcError> {
        Ok(())
    }

    fn watch(&self, _: Caller, _: u64, _: WatchCall) -> Result<(), RpcError> {
        Ok(())
    }
}

#[tokio::test]
async fn a_follower_that_redirects_every_read_still_confirms_its_own_state() {
    assert_eq!(at_node(|_| Lagging, async |calls| calls.confirm_here().await).await, Ok(()));
}

impl Continuation for oneshot::Sender<FirstAttempt> {
    fn is_cancelled(&self) -> bool {
        self.is_closed()
    }

    fn finish(self, first: FirstAttempt) {
        let _ = self.send(first);
    }
}

const LEADER: u64 = 2;

fn put() -> Write<'static> {
    Write::Command(Command::Put(Put::new(b"k", b"v")))
}

fn stored() -> RpcReply {
    RpcReply::Put(PutReply::default())
}

fn renewal() -> Write<'static> {
    Write::Lease(LeaseCommand::Renew { ids: Vec::new() })
}

fn renewed() -> RpcReply {
    RpcReply::Lease(LeaseReply::Renewed { ttl_millis: Vec::new() })
}

fn led_by(address: String) -> Led {
    Arc::new(Mutex::new((LEADER, address)))
}

/// Begins a put that goes to [`LEADER`] without a task.
fn begin_put<N: Node>(
    calls: &Calls<N>,
    timeout: Option<Duration>,
) -> Option<oneshot::Receiver<FirstAttempt>> {
    calls.state().write_ids.learn_time(Some(0), calls.shared.started_at.elapsed());
    // A name from the future does not expire on a slow machine.
    calls.state().named_leader = Recent(Some((LEADER, Instant::now() + TIMEOUT)));

    let (sender, first) = oneshot::channel::<FirstAttempt>();
    calls.begin_write((&put(), 2), timeout, || sender).map(|()| first)
}

#[tokio::test]
async fn forwarded_writes_share_one_task_and_make_stale_reads_wait() {
    let led = led_by(start_leader(|_| Some(Ok(stored()))));
    let test = async |calls: &Calls<Follower>| {
        let count = 2 * Limits::default().max_in_flight;
        let attempts: Vec<_> = (0..count).map(|_| begin_put(calls, None).unwrap()).collect();
        assert_eq!(tokio::runtime::Handle::current().metrics().num_alive_tasks(), 1);

        for first in attempts {
            let FirstAttempt { write_id, leader, result, .. } = first.await.unwrap();
            assert_eq!(result, Ok((HEADER, stored())));
            let ahead = Header { revision: Revision::new(9), ..HEADER };
            calls.conclude(write_id, leader, &ahead);
        }
        assert!(!calls.is_caught_up());
        assert!(!calls.state().write_ids.has_pending());
    };
    at_node(|it| Follower(it, led), test).await;
}

#[tokio::test]
async fn a_write_without_a_task_leaves_a_silent_leader_and_keeps_its_id() {
    let (sender, ids) = std::sync::mpsc::channel();
    let led = led_by_silent_leader(start_leader(move |call| {
        let Rpc::WriteOnce(id, _) = call else { panic!("{call:?}") };
        sender.send(id).unwrap();
        Some(Ok(stored()))
    }));

    let test = async |calls: &Calls<Follower>| {
        let first = begin_put(calls, None).unwrap().await.unwrap();
        let id = first.write_id.unwrap();
        assert_eq!(first.result, Err(RpcError::LeadershipLost));

        assert_eq!(calls.after(first).write(&put()).await, Ok((HEADER, stored())));
        assert_eq!(ids.try_iter().collect::<Vec<_>>(), [id]);
    };
    at_node(|it| Follower(it, led), test).await;
}

#[tokio::test]
async fn a_write_without_a_task_times_out_at_a_silent_leader() {
    let led = led_by(start_leader(|_| None));
    let test = async |calls: &Calls<Follower>| begin_put(calls, Some(POLL_INTERVAL)).unwrap().await;

    let first = at_node(|it| Follower(it, led), test).await.unwrap();

    assert!(matches!(first.result, Err(RpcError::Timeout { outcome: Outcome::Unknown, .. })));
}

#[tokio::test]
async fn a_write_without_a_task_follows_no_redirect_of_another_node() {
    // The redirect names the follower itself, which must not connect to its own port.
    let mut redirect = Some(RpcError::NotLeader { leader: HEADER.node_id, client_address: None });
    let led =
        led_by(start_leader(move |_| Some(redirect.take().map_or_else(|| Ok(stored()), Err))));

    let test = async |calls: &Calls<Follower>| {
        let first = begin_put(calls, None).unwrap().await.unwrap();
        let backlog = calls.backlog_for(LEADER, Lane::Ordinary);

        assert_eq!(calls.after(first).write(&put()).await, Ok((HEADER, stored())));
        assert!(Arc::ptr_eq(&backlog, &calls.backlog_for(LEADER, Lane::Ordinary)));
    };
    at_node(|it| Follower(it, led), test).await;
}

#[tokio::test]
async fn a_write_that_the_follower_does_not_admit_is_not_forwarded() {
    let calls = Calls::new(Arc::new(Failing(Mutex::new(vec![RpcError::NotPermitted]))), TIMEOUT);

    assert!(begin_put(&calls, None).is_none());
    assert!(!calls.state().write_ids.has_pending());
}

#[test]
fn a_thread_that_stops_drops_the_callbacks_of_forwarded_writes() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let calls = Calls::new(Arc::new(Follower(crate::connections(1).0, Led::default())), TIMEOUT);
    let entered = runtime.enter();
    let mut first = begin_put(&calls, None).unwrap();

    drop(entered);
    drop(runtime);

    assert!(matches!(first.try_recv(), Err(oneshot::error::TryRecvError::Closed)));
}

#[test]
fn one_write_renews_the_name_of_the_leader_before_it_expires() {
    let calls = Calls::new(Arc::new(Lagging), TIMEOUT);
    let mut state = calls.state();

    for _ in 0..2 {
        state.name_leader(LEADER);
        let named_at = state.named_leader.0.as_ref().unwrap().1;
        let ages = [Duration::ZERO, LEADER_CACHE_TTL / 2, LEADER_CACHE_TTL / 2, LEADER_CACHE_TTL];
        let is_forwarded = ages.map(|age| state.route_write(named_at + age).is_some());
        assert_eq!(is_forwarded, [true, false, true, false]);
    }
}

#[tokio::test]
async fn a_call_that_cannot_reach_a_living_leader_times_out() {
    let test = async |calls: &Calls<Follower>| {
        let deadline = Instant::now() + 4 * POLL_INTERVAL;
        calls.execute(&Rpc::Range(nothing()), deadline).await.unwrap()
    };

    let result = at_node(|it| Follower(it, led_by(String::new())), test).await;

    assert!(matches!(result, Err(RpcError::Timeout { .. })), "{result:?}");
}

#[tokio::test]
async fn a_renewal_passes_the_writes_that_fill_the_connection_to_the_leader() {
    let leader = start_leader(|call| matches!(call, Rpc::Write(_)).then(|| Ok(renewed())));
    let test = async |calls: &Calls<Follower>| {
        let count = Limits::default().max_in_flight;
        let _backlog: Vec<_> = (0..count).map(|_| begin_put(calls, None).unwrap()).collect();
        sleep(POLL_INTERVAL).await;
        calls.write(&renewal()).await
    };

    assert_eq!(at_node(|it| Follower(it, led_by(leader)), test).await, Ok((HEADER, renewed())));
}

/// A node that responds to nothing but renewals.
struct Congested(Connections);

impl Node for Congested {
    type Request = Option<RpcResponse>;

    fn admit(&self, _: Caller, request: RpcRequest<'_>) -> Result<Self::Request, RpcError> {
        let is_renewal = matches!(request.call, Rpc::Write(_));
        Ok(is_renewal.then(|| RpcResponse::new(request.id, Ok((HEADER, renewed())))))
    }

    fn submit(&self, responses: Vec<Self::Request>) {
        self.0.respond(responses.into_iter().flatten(), ());
    }

    stub_other_methods!();
}

#[tokio::test]
async fn renewals_pass_the_requests_that_fill_their_node() {
    let test = async |calls: &Calls<Congested>| {
        let begin_read = || calls.begin_read(nothing(), None, || oneshot::channel().0);
        while begin_read().is_some() {}

        // More than may be in flight, so that each must return its permit.
        for _ in 0..5000 {
            assert_eq!(calls.write(&renewal()).await, Ok((HEADER, renewed())));
        }
        assert!(begin_read().is_none());
    };
    at_node(Congested, test).await;
}
