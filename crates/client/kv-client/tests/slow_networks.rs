//! Tests connections on a network that is slow, or that loses a connection without notice.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use kv_client::kv_proto::{PutReply, RangeReply, Role, Rpc, RpcReply};
use kv_client::{Client, Deadline, Error, Kv, Options};

use crate::fake::{Fake, Greeting, Play, Store, status};

const LONG: Duration = Duration::from_mins(1);

/// A node may be silent for a third of this, and a large value takes longer than that to pass.
const OPTIONS: Options = Options { timeout: Duration::from_secs(3) };

const LARGE_BYTES: usize = 1 << 20;

/// Returns a listener, and a client that knows only its address.
fn client() -> (TcpListener, Kv) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("a bound socket").to_string();
    (listener, Kv::with_options([address], OPTIONS).expect("an address"))
}

/// Passes further connections on to `server`, at 640 KiB/s in each direction.
fn relay_slowly(listener: TcpListener, server: &Fake) {
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let mut buffer = vec![0; 32 << 10];
        while let Ok(count @ 1..) = from.read(&mut buffer)
            && to.write_all(&buffer[..count]).is_ok()
        {
            thread::sleep(Duration::from_micros(count as u64 * 1_000_000 / (640 << 10)));
        }
        let _ = to.shutdown(Shutdown::Both);
    };

    let address = server.address.clone();
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept()
            && let Ok(server) = TcpStream::connect(&address)
        {
            thread::spawn(move || {
                thread::scope(|scope| {
                    scope.spawn(|| copy(&client, &server));
                    copy(&server, &client);
                });
            });
        }
    });
}

/// On a loaded machine, any one call may time out.
fn eventually<T>(call: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let deadline = Deadline::after(LONG);
    loop {
        match call() {
            Err(error) if error.is_temporary() && deadline.remaining().is_some() => {}
            result => return result,
        }
    }
}

#[test]
fn a_node_that_is_still_receiving_a_large_request_is_not_silent() -> Result<(), Error> {
    let server = Fake::start(|_| Play::Reply(RpcReply::Put(PutReply::default()))).with_time(5);
    let (listener, kv) = client();
    relay_slowly(listener, &server);

    eventually(|| kv.put("k", vec![0; LARGE_BYTES])).map(drop)
}

#[test]
fn a_node_that_is_still_sending_a_large_response_is_not_silent() -> Result<(), Error> {
    // Unlike `Fake::store`, it reports no address, so the client has no way around the relay.
    let store = Mutex::new(Store::default());
    let server = Fake::start(move |call| store.lock().expect("no panic").call(call));
    let direct = Kv::with_options([&server.address], Options { timeout: LONG })?;
    direct.put("k", vec![0; LARGE_BYTES])?;

    let (listener, kv) = client();
    relay_slowly(listener, &server);
    assert_eq!(eventually(|| kv.get("k"))?.map(|pair| pair.value.len()), Some(LARGE_BYTES));
    Ok(())
}

#[test]
fn a_patient_call_whose_handshake_is_lost_holds_up_no_other_call() -> Result<(), Error> {
    let server = Fake::start(|_| Play::Reply(RpcReply::Range(RangeReply::default())));
    let (listener, kv) = client();

    let patient = kv.and_options(Options { timeout: Duration::from_hours(1) });
    thread::spawn(move || patient.get("k"));
    let _lost = listener.accept().expect("a client");

    relay_slowly(listener, &server);
    eventually(|| kv.get("k")).map(drop)
}

#[test]
fn rare_calls_with_a_short_timeout_leave_a_node_that_never_completes_a_handshake()
-> Result<(), Error> {
    let hung = Fake::start_with(2, Greeting::Silence, |_| Play::Hang);
    let server = Fake::start(|_| Play::Reply(RpcReply::Range(RangeReply::default())));
    let kv = Kv::new([&hung.address, &server.address])?;

    // This timeout leaves no time for a second node.
    let hasty = kv.and_options(Options { timeout: Duration::from_millis(100) });
    hasty.get("k").expect_err("the first node hangs");
    assert_eq!(kv.with(|client| client.endpoints().current().to_owned()), server.address);
    Ok(())
}

/// The node responds to nothing but probes, like one whose disk is slow.
#[test]
fn a_write_is_not_sent_again_to_a_node_that_shows_signs_of_life() {
    let is_sent_once = || {
        let server = Fake::single(|_| Play::Hang).with_time(5);
        let mut client = Client::new([&server.address], OPTIONS).expect("an address");
        client.put(b"k", b"v").expect_err("it is never committed");
        server.identities().len() == 1
    };

    // On a loaded machine, the response to a probe may be late.
    assert!((0..5).any(|_| is_sent_once()));
}

/// Delivers each handshake of `server` in ten pieces, over 1.7 seconds.
fn relay_with_slow_handshake(listener: TcpListener, server: &Fake) {
    let relay = |mut client: TcpStream, mut server: TcpStream| {
        let mut requests = client.try_clone()?;
        let mut to_server = server.try_clone()?;
        thread::spawn(move || std::io::copy(&mut requests, &mut to_server));

        client.set_nodelay(true)?;
        for _ in 0..10 {
            let mut byte = [0];
            server.read_exact(&mut byte)?;
            client.write_all(&byte)?;
            thread::sleep(Duration::from_millis(170));
        }
        std::io::copy(&mut server, &mut client)
    };

    let address = server.address.clone();
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept()
            && let Ok(server) = TcpStream::connect(&address)
        {
            thread::spawn(move || relay(client, server));
        }
    });
}

#[test]
fn a_handshake_that_makes_progress_may_take_most_of_the_timeout() {
    let server = Fake::start(|call| match call {
        Rpc::Status => Play::Reply(status(1, Role::Leader, &[(1, None)])),
        _ => Play::Reply(RpcReply::Range(RangeReply::default())),
    });
    let (listener, shared) = client();
    let address = listener.local_addr().expect("a bound socket").to_string();
    relay_with_slow_handshake(listener, &server);

    let own = || Client::new([&address], OPTIONS);
    thread::scope(|scope| {
        scope.spawn(|| eventually(|| shared.get("k")).expect("a shared connection opens"));
        scope.spawn(|| eventually(|| own()?.get(b"k")).expect("a client's own connection opens"));
        scope.spawn(|| eventually(|| own()?.cluster_status()).expect("the node is reachable"));
    });
}
