//! Handshakes, files and streams, over real sockets.

mod expiry;
mod files;
mod pki;
mod streams;
mod verification;
mod version_1;

use std::io;
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use wire::transport::Transport;
use wire_tls::{ClientTls, KeyFiles, Options, ServerTls, Stream};

use crate::pki::Pki;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the options of a side that has the certificate `name`, and trusts `ca.crt`.
fn options(pki: &Pki, name: Option<&str>) -> Options {
    let files =
        |name| KeyFiles::new(pki.path(&format!("{name}.crt")), pki.path(&format!("{name}.key")));

    let mut options = Options::default();
    options.identity = name.map(files);
    options.trusted_ca_file = Some(pki.path("ca.crt"));
    options
}

fn server(pki: &Pki, name: &str) -> ServerTls {
    ServerTls::load(options(pki, Some(name))).unwrap()
}

fn client(pki: &Pki, name: &str) -> ClientTls {
    ClientTls::load(options(pki, Some(name))).unwrap()
}

/// Returns the ends of the client and the server, or what each of them says about the failure.
fn connect(client: &ClientTls, server: &ServerTls) -> Result<[Arc<Stream>; 2], [String; 2]> {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let socket = Arc::new(TcpStream::connect(&address).unwrap());

    let accept = || -> io::Result<_> {
        let stream = server.accept(Arc::new(listener.accept()?.0))?.complete(TIMEOUT)?;
        stream.send(b"!").map(|_| stream)
    };
    // A client of TLS 1.3 learns of its rejection when it reads.
    let open = || -> io::Result<_> {
        let stream = client.connect(socket, &address, TIMEOUT)?;
        stream.receive(&mut [0]).map(|_| stream)
    };

    let ends = thread::scope(|scope| {
        let accepted = scope.spawn(accept);
        [open(), accepted.join().unwrap()]
    });
    match ends {
        [Ok(client), Ok(server)] => Ok([client, server]),
        ends => Err(ends.map(|end| end.err().map_or_default(|why| why.to_string()))),
    }
}

fn wait_for(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < TIMEOUT, "timed out waiting for {what}");
        thread::sleep(Duration::from_millis(50));
    }
}

#[track_caller]
fn assert_says(message: &str, parts: &[&str]) {
    assert!(parts.iter().all(|part| message.contains(part)), "{message:?} lacks one of {parts:?}");
}
