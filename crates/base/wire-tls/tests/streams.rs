//! An open connection behaves like a socket.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use wire::transport::Transport;
use wire_tls::Stream;

use crate::pki::Pki;
use crate::{client, connect, server};

fn ends() -> [Arc<Stream>; 2] {
    let pki = Pki::new();
    pki.authority("ca", None);
    connect(&client(&pki, "ca"), &server(&pki, "ca")).unwrap()
}

/// More than the buffers of two sockets hold.
fn much() -> Vec<u8> {
    (0..=250).collect::<Vec<u8>>().repeat(64 << 10)
}

#[test]
fn what_is_reported_as_sent_arrives_once_and_without_a_flush() {
    let [sender, receiver] = ends();
    let bytes = much();

    let mut sent = 0;
    let mut arrived = Vec::new();
    let mut stalls = 0;
    for message in bytes.chunks(20_000) {
        let start = sent;
        let end = sent + message.len();
        while sent < end {
            match sender.send_now(&message[sent - start..]) {
                Ok(count) => sent += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    assert_eq!(error.kind(), ErrorKind::WouldBlock);
                    // All earlier messages are complete, so they arrive without the sender.
                    let missing = start.saturating_sub(arrived.len()) as u64;
                    (&*receiver as &dyn Transport).take(missing).read_to_end(&mut arrived).unwrap();
                    stalls += 1;
                }
            }
        }
    }

    sender.socket().shutdown(std::net::Shutdown::Write).unwrap();
    (&*receiver as &dyn Transport).read_to_end(&mut arrived).unwrap();
    assert!(stalls > 0 && arrived == bytes, "{stalls} stalls, {} bytes", arrived.len());
}

#[test]
fn a_blocked_writer_and_a_blocked_reader_do_not_hold_each_other_up() {
    let [client, server] = ends();
    let bytes = much();
    let mut writer: &dyn Transport = &*client;
    let mut reader: &dyn Transport = &*client;
    let mut input: &dyn Transport = &*server;
    let mut output: &dyn Transport = &*server;

    let mut echo = Vec::new();
    thread::scope(|scope| {
        scope.spawn(|| writer.write_all(&bytes).and_then(|()| writer.end_sending()).unwrap());
        scope.spawn(|| {
            std::io::copy(&mut input, &mut output).and_then(|_| output.end_sending()).unwrap();
        });
        reader.read_to_end(&mut echo).unwrap();
    });

    assert!(echo == bytes);
}

#[test]
fn a_server_that_closes_before_the_handshake_may_be_at_its_connection_limit() {
    let pki = Pki::new();
    pki.issue("alice", &pki.authority("ca", None));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();

    // With unread input, closing a socket resets the connection.
    for awaits_hello in [false, true] {
        let socket = TcpStream::connect(&address).unwrap().into();
        let (accepted, _) = listener.accept().unwrap();
        let closed = thread::spawn(move || awaits_hello.then(|| accepted.peek(&mut [0])).is_some());

        let why = client(&pki, "alice").connect(socket, &address, crate::TIMEOUT).unwrap_err();
        crate::assert_says(&why.to_string(), &["connection limit"]);
        closed.join().unwrap();
    }
}

#[test]
fn a_large_write_begins_with_a_record_that_fits_into_one_packet() {
    let [sender, receiver] = ends();
    sender.send(&vec![7; 20_000]).unwrap();

    let mut header = [0; 5];
    receiver.socket().read_exact(&mut header).unwrap();
    let record_bytes = u16::from_be_bytes([header[3], header[4]]);
    assert!((1000..1200).contains(&record_bytes), "{record_bytes}");
}

#[test]
fn a_step_of_reading_does_not_wait_for_the_rest_of_a_record() {
    let [sender, receiver] = ends();
    receiver.socket().set_read_timeout(Some(Duration::from_secs(10))).unwrap();

    // Takes a record off the wire, to send it again in two parts.
    sender.send(b"slow").unwrap();
    let mut header = [0; 5];
    receiver.socket().read_exact(&mut header).unwrap();
    let mut body = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
    receiver.socket().read_exact(&mut body).unwrap();

    let mut plaintext = [0; 4];
    sender.socket().write_all(&header).unwrap();
    let error = receiver.receive_step(&mut plaintext).unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Interrupted);

    sender.socket().write_all(&body).unwrap();
    receiver.receive_step(&mut plaintext).unwrap();
    assert_eq!(&plaintext, b"slow");
}

#[test]
fn connections_of_one_thread_keep_what_does_not_fit_into_a_read() {
    let connections = [ends(), ends()];
    let messages = [b"first", b"other"].map(|word| word.repeat(1500));
    for ([sender, _], message) in connections.iter().zip(&messages) {
        (&**sender as &dyn Transport).write_all(message).unwrap();
        sender.end_sending().unwrap();
    }

    // The first read ends inside the second record.
    for part in [0..1500, 1500..1501, 1501..7500] {
        for ([_, receiver], message) in connections.iter().zip(&messages) {
            let mut bytes = vec![0; part.len()];
            (&**receiver as &dyn Transport).read_exact(&mut bytes).unwrap();
            assert!(bytes == message[part.clone()], "{part:?}");
        }
    }
}
