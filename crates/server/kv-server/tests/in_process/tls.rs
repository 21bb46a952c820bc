//! Protocol detection on a client port with TLS.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;

use kv_client::tls::{ClientTls, Options};
use kv_testkit::{Cluster, TIMEOUT};
use wire::transport::Transport;

#[test]
fn http_2_is_recognised_in_the_decrypted_bytes() {
    let mut cluster = Cluster::unstarted_in_process(1).with_flags(&["--auto-tls"]);
    cluster.start_all();

    let address = cluster.client_address(1);
    let mut options = Options::default();
    options.trusted_ca_file = Some(cluster.data_dir(1).join("fixtures/client/cert.pem"));
    let socket = Arc::new(TcpStream::connect(&address).unwrap());
    let stream: Arc<dyn Transport> =
        ClientTls::load(options).unwrap().connect(socket, &address, TIMEOUT).unwrap();

    // The client's preface, and so many pings that the first read cannot take all of them.
    let ping = [&[0, 0, 8, 6, 0, 0, 0, 0, 0][..], b"12345678"].concat();
    let preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let last = [&ping[..9], b"the last"].concat();
    (&*stream).write_all(&[&preface[..], &ping.repeat(800), &last].concat()).unwrap();
    let mut received = Vec::new();
    let mut buffer = [0; 4096];
    while !received.ends_with(b"the last") {
        let count = stream.receive(&mut buffer).unwrap();
        assert_ne!(count, 0, "{}", received.escape_ascii());
        received.extend(&buffer[..count]);
    }
}
