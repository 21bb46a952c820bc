//! A TCP connection as a transport.

use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};

use wire::transport::Transport;

fn pair() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let one = TcpStream::connect(listener.local_addr().expect("it is bound"));
    (one.expect("it listens"), listener.accept().expect("it connected").0)
}

#[test]
fn bytes_arrive_as_they_are() {
    let (one, mut two) = pair();
    let mut transport: &dyn Transport = &one;

    transport.write_all(b"question").expect("a connection");
    let mut received = [0; 8];
    two.read_exact(&mut received).expect("a connection");
    assert_eq!(received, *b"question");

    two.write_all(b"answer").expect("a connection");
    drop(two);
    let mut received = Vec::new();
    transport.read_to_end(&mut received).expect("a connection");
    assert_eq!(received, b"answer");
}

#[cfg(unix)]
#[test]
fn a_write_that_would_wait_takes_only_a_part_and_does_not_change_the_socket() {
    let (one, mut two) = pair();
    let transport: &dyn Transport = &one;
    let bytes = vec![7; 1 << 20];

    // The other side does not read.
    let mut sent = 0;
    let error = loop {
        match transport.send_now(&bytes) {
            Ok(count) => sent += count,
            Err(error) => break error,
        }
    };
    assert_eq!(error.kind(), ErrorKind::WouldBlock);

    let reader = std::thread::spawn(move || {
        let mut received = Vec::new();
        two.read_to_end(&mut received).expect("a connection");
        received.len()
    });
    // An ordinary write waits for the reader.
    (&*transport).write_all(&bytes).expect("a connection");
    drop(one);
    assert_eq!(reader.join().expect("it only reads"), sent + bytes.len());
}
