//! Lease renewals on a connection whose window is filled with watch events.

use std::io::{Read, Write};
use std::net::TcpStream;

use etcd_messages::{
    LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest, WatchRequestRequestUnion,
};
use kv_testkit::etcd::Served;
use kv_testkit::{grpc, http, wait_until};
use prost::Message;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;
const END_HEADERS: u8 = 4;

const FIRST_WINDOW_BYTES: usize = 65_535;
const FRAME_BYTES: u16 = 16 << 10;

const LEASE_STREAM: u32 = 1;
const WATCH_STREAMS: u32 = 20;
const RENEWALS: u32 = 30;

/// A client whose streams have large windows, so that only that of the connection counts.
struct Client {
    socket: TcpStream,
    /// The content of the lease stream so far.
    responses: Vec<u8>,
}

impl Client {
    fn connect(address: &str) -> Self {
        let socket = http::send(address, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        socket.set_nodelay(true).unwrap();

        let mut client = Self { socket, responses: Vec::new() };
        client.send_frame(SETTINGS, 0, 0, &[0, 4, 0x10, 0, 0, 0]);
        client
    }

    fn send_frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        let length = u32::try_from(payload.len()).unwrap().to_be_bytes();
        let frame = [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat();
        self.socket.write_all(&frame).unwrap();
    }

    fn open(&mut self, stream: u32, path: &str) {
        // `POST`, `http`, a path and a content type, with the names from HPACK's static table.
        let start = [0x83, 0x86, 0x04, u8::try_from(path.len()).unwrap()];
        let head = [&start, path.as_bytes(), b"\x0f\x10\x10application/grpc"].concat();
        self.send_frame(HEADERS, END_HEADERS, stream, &head);
    }

    fn send(&mut self, stream: u32, message: &impl Message) {
        self.send_frame(DATA, 0, stream, &grpc::encode(message));
    }

    /// Reads until this much content has arrived.
    fn receive(&mut self, mut content_bytes: usize) {
        while content_bytes > 0 {
            let mut header = [0; 9];
            self.socket.read_exact(&mut header).unwrap();
            let mut payload = vec![0; u16::from_be_bytes([header[1], header[2]]).into()];
            self.socket.read_exact(&mut payload).unwrap();

            if header[3] == DATA {
                content_bytes -= payload.len();
                if header[5..] == LEASE_STREAM.to_be_bytes() {
                    self.responses.extend(payload);
                }
            }
        }
    }

    fn count_responses(&self) -> u32 {
        let mut rest = self.responses.as_slice();
        let mut count = 0;
        while let [0, 0, 0, 0, length, messages @ ..] = rest {
            rest = &messages[usize::from(*length)..];
            count += 1;
        }
        count
    }
}

#[test]
fn renewals_and_their_responses_do_not_wait_behind_watch_events() {
    let mut served = Served::start(1);
    let id = served.grant(0, 600).id;
    served.cluster.kv().put("key", vec![7; 200_000]).unwrap();
    let address = served.cluster.client_address(1);

    let mut client = Client::connect(&address);
    client.open(LEASE_STREAM, "/etcdserverpb.Lease/LeaseKeepAlive");
    for stream in (1..=WATCH_STREAMS).map(|number| LEASE_STREAM + 2 * number) {
        let key = "key".into();
        let watch = WatchCreateRequest { key, start_revision: 1, ..WatchCreateRequest::default() };
        let request_union = Some(WatchRequestRequestUnion::CreateRequest(watch));
        client.open(stream, "/etcdserverpb.Watch/Watch");
        client.send(stream, &WatchRequest { request_union });
    }
    client.receive(FIRST_WINDOW_BYTES);

    // The window is used up, so no response can leave.
    for count in 1..=RENEWALS {
        client.send(LEASE_STREAM, &LeaseKeepAliveRequest { id });
        wait_until("the renewal", || {
            http::metrics(&address).value("kv_leases_renewed_total") >= count.into()
        });
    }

    // That is less than one frame for each watch, and for each renewal.
    for _ in 0..WATCH_STREAMS / 2 {
        client.send_frame(WINDOW_UPDATE, 0, 0, &u32::from(FRAME_BYTES).to_be_bytes());
        client.receive(FRAME_BYTES.into());
    }
    assert_eq!(client.count_responses(), RENEWALS);
}
