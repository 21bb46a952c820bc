//! This server with the client of `h2`, and with frames that no client sends.

use std::future::pending;

use h2::client::SendRequest;
use hyper::Request;
use hyper::header::HeaderValue;
use tokio::io::AsyncReadExt;
use tokio::net::{TcpListener, TcpSocket, TcpStream};

use crate::frame::{
    CONTINUATION, DATA, END_HEADERS, END_STREAM, Frame, GOAWAY, HEADERS, PING, PREFACE, RST_STREAM,
    SETTINGS, WINDOW_UPDATE,
};
use crate::session::WINDOW_PROBE;
use crate::*;

/// Responds with the fields and the content of the request.
struct Echo;

pub(crate) const LIMITS: Limits = Limits {
    streams: 200,
    advertised_streams: None,
    memory_bytes: 64 << 20,
    explain: |_, _| None,
    kind_of: |_| StreamKind::Other,
};

impl Service for Echo {
    fn limits(&self) -> Limits {
        LIMITS
    }

    fn begin(self: &Arc<Self>, head: Head, stream: StreamHandle) {
        let (head, body) = head.into_request(stream.clone()).into_parts();
        stream.respond_later(async move {
            let mut content = Vec::new();
            while let Some(Ok(data)) = body.data(0, &mut WaitLimit::default()).await {
                content.extend_from_slice(&data);
                body.release(data.len());
            }

            let mut response = Response::new(Body::Whole(content.into()));
            *response.headers_mut() = head.headers;
            response
        });
    }
}

const NEVER: Duration = Duration::from_hours(1);

async fn connect(
    memory: &Memory,
    head_timeout: Duration,
    stop: impl Future<Output: Send> + Send + 'static,
) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (socket, _) = listener.accept().await.unwrap();
    socket.set_nodelay(true).and(client.set_nodelay(true)).unwrap();

    let memory = memory.for_connection();
    tokio::spawn(serve(socket, Vec::new(), Arc::new(Echo), memory, head_timeout, stop));
    client
}

async fn client(socket: TcpStream, window_bytes: u32) -> SendRequest<Bytes> {
    let handshake = h2::client::Builder::new().initial_window_size(window_bytes).handshake(socket);
    let (client, connection) = handshake.await.unwrap();
    tokio::spawn(connection);
    client
}

fn post() -> Request<()> {
    Request::post("http://node/echo").body(()).unwrap()
}

/// Sends fields and content that depend on `number`, and checks that they come back.
async fn echo(client: SendRequest<Bytes>, number: usize, content_bytes: usize) {
    let text = |length| -> Bytes { (b'!'..=b'~').cycle().skip(number).take(length).collect() };
    let mut request = post();
    let long = if number == 9 { 40_000 } else { number * 7 % 900 };
    for (name, value) in [("x-text", text(long)), ("via", text(3)), ("grpc-status", "0".into())] {
        request.headers_mut().insert(name, HeaderValue::from_maybe_shared(value).unwrap());
    }
    let fields = request.headers().clone();

    let (response, mut sender) =
        client.ready().await.unwrap().send_request(request, false).unwrap();
    sender.send_data(text(content_bytes), true).unwrap();
    let (head, mut body) = response.await.unwrap().into_parts();
    assert_eq!(head.headers, fields);

    let mut content = Vec::new();
    while let Some(part) = body.data().await.transpose().unwrap() {
        body.flow_control().release_capacity(part.len()).unwrap();
        content.extend_from_slice(&part);
    }
    assert!(content == text(content_bytes), "request {number}");
}

#[tokio::test]
async fn requests_of_any_size_share_a_connection_with_one_that_is_never_read() {
    let memory = Memory::default();
    let mut client = client(connect(&memory, NEVER, pending::<()>()).await, 20_000).await;
    let (stalled, mut sender) = client.send_request(post(), false).unwrap();
    sender.send_data(vec![0; 20 << 20].into(), true).unwrap();
    let stalled = stalled.await.unwrap();

    let sizes = [0, 1, 300, 16_384, 16_385, 70_000].into_iter().cycle().take(120);
    let start = |(number, size)| tokio::spawn(echo(client.clone(), number, size));
    for request in sizes.chain([1_200_000]).enumerate().map(start).collect::<Vec<_>>() {
        request.await.unwrap();
    }

    drop((stalled, sender));
    // The reset arrives before this request.
    echo(client, 0, 0).await;
    assert_eq!(memory.all_bytes(), 0);
}

#[tokio::test]
async fn only_the_client_that_holds_the_memory_is_refused() {
    let memory = Memory::default();
    let mut greedy = client(connect(&memory, NEVER, pending::<()>()).await, 65_535).await;
    let (unread, mut sender) = greedy.send_request(post(), false).unwrap();
    sender.send_data(vec![0; LIMITS.memory_bytes].into(), true).unwrap();
    let _unread = unread.await.unwrap();

    let (refused, _) = greedy.send_request(post(), true).unwrap();
    assert_eq!(refused.await.unwrap_err().reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));
    echo(client(connect(&memory, NEVER, pending::<()>()).await, 65_535).await, 1, 200_000).await;
}

#[tokio::test]
async fn a_stream_beyond_the_limit_is_refused_at_once() {
    let mut client =
        client(connect(&Memory::default(), NEVER, pending::<()>()).await, 65_535).await;
    let open = |_| client.send_request(post(), false).unwrap();
    let mut streams: Vec<_> = (0..=LIMITS.streams).map(open).collect();

    let (refused, _) = streams.pop().unwrap();
    assert_eq!(refused.await.unwrap_err().reason(), Some(h2::Reason::ENHANCE_YOUR_CALM));

    let (response, mut sender) = streams.pop().unwrap();
    sender.send_data(Bytes::new(), true).unwrap();
    response.await.unwrap();
    echo(client, 1, 1).await;
}

#[tokio::test]
async fn a_stop_waits_for_requests_under_way_and_takes_no_others() {
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let mut client = client(connect(&Memory::default(), NEVER, stopped).await, 65_535).await;
    let (response, mut sender) = client.send_request(post(), false).unwrap();
    echo(client.clone(), 1, 1).await;

    drop(stop);
    let late = loop {
        let asked = async { client.clone().send_request(post(), true)?.0.await };
        if let Err(error) = asked.await {
            break error;
        }
    };
    assert!(late.is_go_away(), "{late}");

    sender.send_data("last".into(), true).unwrap();
    assert_eq!(response.await.unwrap().into_body().data().await.unwrap().unwrap(), "last");
}

/// Sends ten events to each client, and reports whether that has taken one turn.
struct Backlogged(tokio::sync::mpsc::UnboundedSender<bool>);

impl Service for Backlogged {
    fn limits(&self) -> Limits {
        LIMITS
    }

    fn begin(self: &Arc<Self>, _: Head, stream: StreamHandle) {
        let events = vec![Bytes::from(vec![0; 20_000]); 10];
        let (_, nothing_more) = tokio::sync::mpsc::channel(1);
        stream.respond(Response::new(Body::Parts(events.into_iter(), nothing_more)));

        // This task has its turn right after that of the response.
        let verdict = self.0.clone();
        tokio::spawn(async move { verdict.send(!stream.is_open()) });
    }
}

#[tokio::test]
async fn a_stream_sends_its_backlog_in_one_turn_if_its_client_has_space() {
    let listener = TcpSocket::new_v4().unwrap();
    listener.set_send_buffer_size(200_000).unwrap();
    listener.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let listener = listener.listen(1).unwrap();
    let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (socket, _) = listener.accept().await.unwrap();
    socket.writable().await.unwrap();

    let input = frames([
        (HEADERS, END_HEADERS | END_STREAM, 1, POST),
        (WINDOW_UPDATE, 0, 0, &[1, 0, 0, 0]),
        (WINDOW_UPDATE, 0, 1, &[1, 0, 0, 0]),
    ]);
    let (sender, mut verdict) = tokio::sync::mpsc::unbounded_channel();
    let service = Arc::new(Backlogged(sender));
    tokio::spawn(serve(socket, input, service, Memory::default(), NEVER, pending::<()>()));

    assert_eq!(verdict.recv().await, Some(true));
}

/// `POST /` with `http`, from the static table.
pub(crate) const POST: &[u8] = &[0x83, 0x84, 0x86];

#[test]
fn a_request_that_crosses_the_announcement_of_a_stop_is_served() {
    let mut session = Session::new(Memory::default(), LIMITS);
    let mut requests = Vec::new();
    session.announce_stop();

    let whole = END_HEADERS | END_STREAM;
    let acknowledged = (PING, frame::ACK, 0, [0; 8].as_slice());
    let input = frames([(HEADERS, whole, 1, POST), acknowledged, (HEADERS, whole, 3, POST)]);
    session.receive(&input, &mut requests).unwrap();

    assert_eq!(requests.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [1]);
}

#[test]
fn a_request_beyond_the_advertised_limit_may_be_retried() {
    let limits = Limits { advertised_streams: Some(1), ..LIMITS };
    let mut session = Session::new(Memory::default(), limits);

    let mut requests = Vec::new();
    let input = frames([1, 3].map(|id| (HEADERS, END_HEADERS, id, POST)));
    session.receive(&input, &mut requests).unwrap();
    assert_eq!(requests.len(), 1);

    let mut output = session.output();
    let settings = Frame::take(&mut output).unwrap().unwrap();
    assert!(settings.payload.ends_with(&[0, 3, 0, 0, 0, 1]), "{settings:?}");
    let last = std::iter::from_fn(|| Frame::take(&mut output).unwrap()).last().unwrap();
    assert_eq!((last.kind, last.stream, last.number()), (RST_STREAM, 3, 7));
}

/// Returns the handshake of a client, and these frames.
pub(crate) fn frames<'a>(
    frames: impl IntoIterator<Item = (u8, u8, StreamId, &'a [u8])>,
) -> Vec<u8> {
    let mut bytes = PREFACE.to_vec();
    frame::put(&mut bytes, SETTINGS, 0, 0, &[]);
    for (kind, flags, stream, payload) in frames {
        frame::put(&mut bytes, kind, flags, stream, payload);
    }
    bytes
}

#[tokio::test]
async fn abuse_costs_its_connection_and_nothing_else() {
    let opened_and_ended = |kind, payload: &'static [u8]| {
        let ids = (1..20_500).step_by(2);
        frames(ids.flat_map(|id| [(HEADERS, END_HEADERS, id, POST), (kind, 0, id, payload)]))
    };
    let endless = |part, count| {
        let parts = std::iter::repeat_n((CONTINUATION, 0, 1, part), count);
        frames([(HEADERS, 0, 1, POST)].into_iter().chain(parts))
    };
    let windows: [&[u8]; 2] = [&[0, 4, 0, 0, 0, 1], &[0, 4, 0, 0, 0, 2]];
    let settings = windows.into_iter().cycle().take(500).map(|it| (SETTINGS, 0, 0, it));
    let short = Duration::from_millis(20);

    let cases = [
        (opened_and_ended(RST_STREAM, &[0, 0, 0, 8]), NEVER, "too many resets"),
        (opened_and_ended(WINDOW_UPDATE, &[0x7f, 0xff, 0xff, 0xff]), NEVER, "too many resets"),
        (frames(settings), NEVER, "settings"),
        (endless([0x90; 10].as_slice(), 5000), NEVER, "too many CONTINUATION frames"),
        (endless(&[], 5000), NEVER, "too many CONTINUATION frames"),
        (frames([3, 1].map(|id| (HEADERS, END_HEADERS, id, POST))), NEVER, "too low"),
        (frames([(DATA, 0, 1, POST)]), NEVER, "unexpected frame"),
        (frames([(PING, 0, 0, POST)]), NEVER, "invalid frame length"),
        (endless(&[], 1), short, "timed out"),
        (PREFACE.to_vec(), short, "timed out"),
    ];

    let memory = Memory::default();
    let other = client(connect(&memory, NEVER, pending::<()>()).await, 65_535).await;
    for (sent, head_timeout, reason) in cases {
        let mut socket = connect(&memory, head_timeout, pending::<()>()).await;
        let (mut reader, mut writer) = socket.split();
        let mut response = Vec::new();
        // The server may close the connection before everything is sent.
        let _ = tokio::join!(writer.write_all(&sent), reader.read_to_end(&mut response));

        let mut response = response.as_slice();
        let last = std::iter::from_fn(|| Frame::take(&mut response).unwrap()).last().unwrap();
        let said = String::from_utf8_lossy(last.payload);
        assert!(last.kind == GOAWAY && said.contains(reason), "{reason}: {last:?}");

        echo(other.clone(), 1, 100).await;
        assert_eq!(memory.all_bytes(), 0, "{reason}");
    }
}

/// Returns the streams of the requests in `input`, and the resets with their codes.
fn requests_and_resets(input: &[u8]) -> (Vec<StreamId>, Vec<(StreamId, u32)>) {
    let mut session = Session::new(Memory::default(), LIMITS);
    let mut requests = Vec::new();
    session.receive(input, &mut requests).unwrap();

    let mut output = session.output();
    let sent = std::iter::from_fn(|| Frame::take(&mut output).unwrap());
    let resets = sent.filter(|it| it.kind == RST_STREAM).map(|it| (it.stream, it.number()));
    (requests.iter().map(|(id, _)| *id).collect(), resets.collect())
}

#[test]
fn an_oversized_head_costs_only_its_stream() {
    // A field of 126 bytes enters the table, and is then named a thousand times.
    let repeated = [&[0x40, 1, b'x', 126][..], &[b'y'; 126], &[0xbe; 1000]].concat();
    // A value of 2 MiB and 127 bytes.
    let long = [vec![0x40, 1, b'x', 127, 0x80, 0x80, 0x80, 1], vec![b'y'; (2 << 20) + 127]];

    for fields in [repeated, long.concat()] {
        // The next request names the field that follows in the same block.
        let block = [POST, &fields, &[0x40, 1, b'z', 0]].concat();
        let parts = block.chunks(16_000).map(|part| (CONTINUATION, 0, 1, part));
        let last = [(CONTINUATION, END_HEADERS, 1, [].as_slice()), (DATA, END_STREAM, 1, &[0])];
        let next = (HEADERS, END_HEADERS, 3, [0x83, 0x84, 0x86, 0xbe].as_slice());
        let all = [(HEADERS, 0, 1, [].as_slice())].into_iter().chain(parts).chain(last);
        let expected = (vec![3], vec![(1, Code::NoError as u32)]);
        assert_eq!(requests_and_resets(&frames(all.chain([next]))), expected);
    }
}

#[test]
fn a_malformed_request_is_reset() {
    let [two_bytes, invalid] = b"2x".map(|digit| [POST, &[0x0f, 0x0d, 1, digit]].concat());
    let head = (HEADERS, END_HEADERS, 1, &*two_bytes);
    let whole = END_HEADERS | END_STREAM;
    let resets = |sent: &[_]| requests_and_resets(&frames(sent.iter().copied())).1;
    assert_eq!(resets(&[head, (DATA, 0, 1, b"a"), (DATA, END_STREAM, 1, b"b")]), []);

    for sent in [
        [head, (DATA, 0, 1, b"abc")].as_slice(),
        &[head, (DATA, END_STREAM, 1, b"a")],
        &[head, (HEADERS, whole, 1, &[])],
        &[head, (DATA, 0, 1, b"ab"), (HEADERS, whole, 1, POST)],
        &[(HEADERS, whole, 1, &two_bytes)],
        &[(HEADERS, END_HEADERS, 1, &invalid)],
    ] {
        assert_eq!(resets(sent), [(1, Code::ProtocolError as u32)], "{sent:?}");
    }

    let late = [head, (RST_STREAM, 0, 1, &[0; 4]), (DATA, 0, 1, b"a"), (DATA, 0, 1, b"b")];
    assert_eq!(resets(&late), [(1, Code::StreamClosed as u32)]);
}

/// Returns the payloads of the pings that the output acknowledges.
fn acknowledged_pings(session: &Session) -> Vec<&[u8]> {
    let mut output = session.output();
    let frames = std::iter::from_fn(|| Frame::take(&mut output).unwrap());
    frames.filter(|it| it.kind == PING && it.has(frame::ACK)).map(|it| it.payload).collect()
}

#[test]
fn a_window_probe_is_acknowledged_when_either_window_is_used_up() {
    for enlarged in [0, 1] {
        let mut session = Session::new(Memory::default(), LIMITS);
        let input = frames([
            (HEADERS, END_HEADERS, 1, POST),
            (WINDOW_UPDATE, 0, enlarged, &[1, 0, 0, 0]),
            (PING, 0, 0, &WINDOW_PROBE),
        ]);
        session.receive(&input, &mut Vec::new()).unwrap();

        session.send_data(1, vec![0; 40_000].into());
        assert_eq!(acknowledged_pings(&session), Vec::<&[u8]>::new());

        session.send_data(1, vec![0; 40_000].into());
        assert_eq!(acknowledged_pings(&session), [WINDOW_PROBE]);
    }
}

#[test]
fn a_window_probe_delays_no_other_ping() {
    let mut session = Session::new(Memory::default(), LIMITS);
    let pings = [WINDOW_PROBE, WINDOW_PROBE, [0; 8]];

    let input = frames(pings.iter().map(|payload| (PING, 0, 0, payload.as_slice())));
    session.receive(&input, &mut Vec::new()).unwrap();

    assert_eq!(acknowledged_pings(&session), pings);
}

#[test]
fn a_client_that_fetches_no_answers_is_not_read() {
    let mut session = Session::new(Memory::default(), LIMITS);
    let pings = frames(std::iter::repeat_n((PING, 0, 0, [0; 8].as_slice()), 20_000));
    session.receive(&pings, &mut Vec::new()).unwrap();
    assert!(!session.takes_input());

    session.on_written(session.output().len());
    assert!(session.takes_input());
}

#[test]
fn explanations_that_are_not_fetched_give_way_to_resets() {
    let explain = |_, _: &_| {
        let long = HeaderValue::from_bytes(&[b'x'; 1000]).unwrap();
        Some([(hyper::header::WARNING, long)].into_iter().collect())
    };
    let mut session = Session::new(Memory::default(), Limits { streams: 0, explain, ..LIMITS });

    let opened = frames((1..10_000).step_by(2).map(|id| (HEADERS, END_HEADERS, id, POST)));
    session.receive(&opened, &mut Vec::new()).unwrap();

    assert!(!session.takes_input() && session.output().len() < 400 << 10);
    assert!(session.output().ends_with(&(Code::EnhanceYourCalm as u32).to_be_bytes()));
}

#[test]
fn answers_that_are_not_fetched_stay_within_the_limit() {
    let memory = Memory::default();
    let mut session = Session::new(memory.for_connection(), LIMITS);
    let mut requests = Vec::new();
    let opened = frames((1..400).step_by(2).map(|id| (HEADERS, END_HEADERS, id, POST)));
    session.receive(&opened, &mut requests).unwrap();

    let response = Bytes::from(vec![0; 1 << 20]);
    for (id, _) in requests {
        assert!(!session.send_data(id, response.clone()));
        assert!(memory.all_bytes() <= LIMITS.memory_bytes + response.len());
    }
    assert!(session.output().ends_with(&(Code::InternalError as u32).to_be_bytes()));
}

#[test]
fn a_connection_without_memory_keeps_short_responses() {
    let mut session = Session::new(Memory::default(), LIMITS);
    let mut requests = Vec::new();
    let opened = frames((1..400).step_by(2).map(|id| (HEADERS, END_HEADERS, id, POST)));
    session.receive(&opened, &mut requests).unwrap();

    let (renewal, _) = requests.pop().unwrap();
    let large = Bytes::from(vec![0; 1 << 20]);
    for (id, _) in &requests {
        session.send_data(*id, large.clone());
    }
    assert!(!session.has_stream(requests.last().unwrap().0));

    session.send_data(renewal, Bytes::from(vec![0; 100]));
    assert!(session.has_stream(renewal));
}

/// Returns a session with 200 kept responses of 1 MiB, most of them beyond its share, and the last.
fn session_with_excess(memory: &Memory) -> (Session, StreamId) {
    let limits = Limits { kind_of: |_| StreamKind::Call, ..LIMITS };
    let mut session = Session::new(memory.for_connection(), limits);
    let mut requests = Vec::new();
    let opened = frames((1..400).step_by(2).map(|id| (HEADERS, END_HEADERS, id, POST)));
    session.receive(&opened, &mut requests).unwrap();

    let response = Bytes::from(vec![0; 1 << 20]);
    for (id, _) in &requests {
        session.send_data(*id, response.clone());
    }
    assert!(requests.iter().all(|(id, _)| session.has_stream(*id)));
    (session, requests.last().unwrap().0)
}

#[test]
fn kept_responses_do_not_take_the_share_of_another_connection() {
    let memory = Memory::default();
    let _hoarder = session_with_excess(&memory);

    let mut requests = Vec::new();
    let opened = frames((1..400).step_by(2).map(|id| (HEADERS, END_HEADERS, id, POST)));
    Session::new(memory.for_connection(), LIMITS).receive(&opened, &mut requests).unwrap();

    assert_eq!(requests.len(), 200);
}

#[test]
fn a_modest_client_has_eight_calls_beside_any_number_of_hoarders() {
    let memory = Memory::default();
    let limits = Limits { streams: 5000, memory_bytes: 0, kind_of: |_| StreamKind::Call, ..LIMITS };
    let opened = frames((1..3000).step_by(2).map(|id| (HEADERS, END_HEADERS, id, POST)));

    let mut sessions = Vec::new();
    let mut requests = Vec::new();
    for _ in 0..40 {
        requests.clear();
        let mut session = Session::new(memory.for_connection(), limits);
        session.receive(&opened, &mut requests).unwrap();
        sessions.push(session);
    }

    assert_eq!(requests.len(), 8);
}

#[test]
fn a_connection_full_of_waits_still_gets_one_call_and_its_renewals() {
    /// `GET /` and `GET /index.html`, with `http`.
    const CALL: &[u8] = &[0x82, 0x84, 0x86];
    const RENEWALS: &[u8] = &[0x82, 0x85, 0x86];
    let kind_of = |head: &Head| match (head.method.as_str(), head.path.path()) {
        ("POST", _) => StreamKind::Wait,
        (_, "/") => StreamKind::Call,
        _ => StreamKind::Renewals,
    };
    let limits = Limits { streams: 5000, memory_bytes: 0, kind_of, ..LIMITS };
    let mut session = Session::new(Memory::default(), limits);

    let mut waits = Vec::new();
    let opened = frames((1..3000).step_by(2).map(|id| (HEADERS, END_HEADERS, id, POST)));
    session.receive(&opened, &mut waits).unwrap();
    assert!(waits.len() < 1500, "the connection is exhausted");

    let mut admitted = Vec::new();
    let heads = [(3001, CALL), (3003, CALL), (3005, RENEWALS), (3007, RENEWALS), (3009, RENEWALS)];
    let opened = frames(heads.map(|(id, head)| (HEADERS, END_HEADERS, id, head)));
    session.receive(&opened[PREFACE.len()..], &mut admitted).unwrap();
    assert_eq!(admitted.iter().map(|(id, _)| *id).collect::<Vec<_>>(), [3001, 3005, 3007]);
}

#[test]
fn only_a_client_that_reads_too_little_loses_kept_responses() {
    for (read_mib, is_kept) in [(0_u32, false), (1, false), (16, true)] {
        let (mut session, last) = session_with_excess(&Memory::default());
        session.check_excess();
        assert!(session.has_stream(last));

        let mut updates = Vec::new();
        let more = (read_mib << 20).max(1).to_be_bytes();
        for id in [0].into_iter().chain((1..400).step_by(2)) {
            crate::frame::put(&mut updates, WINDOW_UPDATE, 0, id, &more);
        }
        session.receive(&updates, &mut Vec::new()).unwrap();
        while !session.output().is_empty() {
            session.on_written(session.output().len());
        }

        session.check_excess();
        assert_eq!(session.has_stream(last), is_kept, "{read_mib} MiB");
        session.check_excess();
        session.check_excess();
        assert!(!session.may_have_excess());
    }
}

#[test]
fn streams_without_a_login_have_a_small_limit_of_their_own() {
    let memory = Memory::default();
    let limits = Limits { streams: 5000, memory_bytes: 8 << 20, ..LIMITS };
    let opened = frames((1..3000).step_by(2).map(|id| (HEADERS, END_HEADERS, id, POST)));

    let [first, second, user] = [Login::Missing, Login::Missing, Login::Valid].map(|login| {
        let mut memory = memory.for_connection();
        memory.set_login(login);
        let mut requests = Vec::new();
        Session::new(memory, limits).receive(&opened, &mut requests).unwrap();
        requests.len()
    });
    assert!(first <= 512 && (8..=16).contains(&second), "{first}, {second}");
    assert_eq!(user, 1500);
}

#[test]
fn only_a_small_complete_request_after_a_login_is_free() {
    for (login, flags, bytes, is_free) in [
        (Login::Valid, END_STREAM, SMALL_REQUEST_BYTES, true),
        (Login::Valid, END_STREAM, SMALL_REQUEST_BYTES + 1, false),
        (Login::Valid, 0, 1, false),
        (Login::Missing, END_STREAM, 1, false),
    ] {
        let mut memory = Memory::default();
        memory.set_login(login);
        let mut session = Session::new(memory, LIMITS);

        let input = frames([(HEADERS, END_HEADERS, 1, POST), (DATA, flags, 1, &vec![0; bytes])]);
        session.receive(&input, &mut Vec::new()).unwrap();
        assert_eq!(session.is_free(1), is_free, "{login:?}, {flags}, {bytes}");
    }
}

#[test]
fn an_upload_reserves_in_proportion_to_what_has_arrived() {
    let memory = Memory::default();
    let mut session = Session::new(memory.for_connection(), LIMITS);
    session.receive(&frames([(HEADERS, END_HEADERS, 1, POST)]), &mut Vec::new()).unwrap();
    session.set_login(1, Login::Valid);

    let used_bytes = [(); 3].map(|()| {
        let mut input = Vec::new();
        frame::put(&mut input, DATA, 0, 1, &[0; 16 << 10]);
        session.receive(&input, &mut Vec::new()).unwrap();

        let context = Context::from_waker(std::task::Waker::noop());
        while session.poll_data(1, 1 << 20, &context).is_ready() {}
        memory.requests().used_bytes()
    });
    assert_eq!(used_bytes, [0, 0, 128 << 10]);
}

#[test]
fn the_window_of_a_connection_follows_its_throughput_and_counts_towards_the_budget() {
    for (login, used_bytes) in [(Login::Valid, (4 << 20) - 65_535), (Login::Missing, 0)] {
        let mut memory = Memory::default();
        memory.set_login(login);
        let requests = memory.requests().clone();
        let mut session = Session::new(memory, LIMITS);
        session.grant_windows(1 << 20);

        let mut output = session.output();
        let sent = std::iter::from_fn(|| Frame::take(&mut output).unwrap());
        let granted_bytes: u32 =
            sent.filter(|it| it.kind == WINDOW_UPDATE).map(|it| it.number()).sum();
        assert_eq!([requests.used_bytes(), granted_bytes.into()], [used_bytes; 2]);
    }
}

#[test]
fn a_resting_connection_returns_its_window_once_the_client_knows_the_narrow_one() {
    let memory = Memory::default();
    let mut session = Session::new(memory.for_connection(), LIMITS);
    let acknowledgement = (SETTINGS, frame::ACK, 0, [].as_slice());
    session.receive(&frames([acknowledgement]), &mut Vec::new()).unwrap();
    session.grant_windows(1 << 20);

    session.check_rest();
    session.grant_windows(1 << 20);
    assert!(session.output().ends_with(&[0, 4, 0, 0, 16, 0]), "an initial window of 4 KiB");
    assert_ne!(memory.requests().used_bytes(), 0);

    let mut input = Vec::new();
    frame::put(&mut input, SETTINGS, frame::ACK, 0, &[]);
    session.receive(&input, &mut Vec::new()).unwrap();
    session.grant_windows(1 << 20);
    assert_eq!(memory.requests().used_bytes(), 0);
}

#[test]
fn a_client_that_ignores_the_narrow_window_is_reset() {
    let mut session = Session::new(Memory::default(), LIMITS);
    session.receive(&frames([]), &mut Vec::new()).unwrap();

    // No task reads these requests, so all of their content is uncovered.
    for id in (1..40).step_by(2) {
        let mut input = Vec::new();
        frame::put(&mut input, HEADERS, END_HEADERS, id, POST);
        frame::put(&mut input, DATA, 0, id, &[0; 16 << 10]);
        session.receive(&input, &mut Vec::new()).unwrap();
        session.grant_windows(0);
    }

    let mut output = session.output();
    let last = std::iter::from_fn(|| Frame::take(&mut output).unwrap());
    let reset = last.filter(|it| it.kind == RST_STREAM).last().unwrap();
    assert_eq!((reset.stream, reset.number()), (39, Code::FlowControlError as u32));
}

#[test]
fn no_wrong_byte_causes_a_panic_or_leaves_memory_behind() {
    let right = frames([
        (SETTINGS, 0, 0, [0, 4, 0, 0, 0, 9, 0, 1, 0, 0, 0, 0].as_slice()),
        (HEADERS, 0x28, 1, &[1, 0, 0, 0, 0, 7, 0x83, 0x84, 0]),
        (CONTINUATION, END_HEADERS, 1, &[0x86, 0x41, 0x81, 0x1f]),
        (DATA, 8 | END_STREAM, 1, &[2, b'x', 0, 0]),
        (WINDOW_UPDATE, 0, 1, &[0, 0, 0, 1]),
        (HEADERS, END_HEADERS, 3, &[0x83, 0x84, 0x86, 0xbe]),
        (RST_STREAM, 0, 3, &[0; 4]),
    ]);

    let memory = Memory::default();
    let serve = |input: &[u8]| {
        let mut session = Session::new(memory.for_connection(), LIMITS);
        let mut requests = Vec::new();
        let taken = session.receive(input, &mut requests);
        for (id, _) in &requests {
            session.send_data(*id, Bytes::from_static(&[0; 20]));
        }
        session.close_streams();
        assert_eq!(memory.all_bytes(), 0);
        (taken, requests.len())
    };

    assert_eq!(serve(&right), (Ok(right.len()), 2));
    for place in PREFACE.len()..right.len() {
        let mut input = right.clone();
        for byte in 0..=u8::MAX {
            input[place] = byte;
            let _ = serve(&input);
        }
    }
}
