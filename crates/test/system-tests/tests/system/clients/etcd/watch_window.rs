//! A watch whose client sizes its HTTP/2 window as Go's gRPC does. The client's clock is simulated.

use std::io::{Read, Write};
use std::net::TcpStream;

use etcd_messages::{
    PutRequest, PutResponse, WatchCreateRequest, WatchRequest, WatchRequestRequestUnion,
};
use kv_testkit::etcd::{PUT, connect, put};
use kv_testkit::{Cluster, http};
use prost::Message;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const WINDOW_UPDATE: u8 = 8;

const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

const PROBE: [u8; 8] = [2, 4, 16, 16, 9, 14, 7, 7];

struct Watcher {
    socket: TcpStream,
    /// All content of the stream so far.
    content: Vec<u8>,
    window_bytes: usize,
    now_millis: usize,
    /// The time and the length of the content at which the pending measurement began.
    probe: Option<(usize, usize)>,
    max_bytes_per_milli: usize,
}

impl Watcher {
    fn start(address: &str) -> Self {
        let socket = http::send(address, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        socket.set_nodelay(true).unwrap();
        let mut watcher = Self {
            socket,
            content: Vec::new(),
            window_bytes: 65_535,
            now_millis: 0,
            probe: None,
            max_bytes_per_milli: 0,
        };
        watcher.synchronize();

        // `POST`, `http`, a path and a content type, with the names from HPACK's static table.
        let head = b"\x83\x86\x04\x19/etcdserverpb.Watch/Watch\x0f\x10\x10application/grpc";
        watcher.send(HEADERS, END_HEADERS, 1, head);

        let create = WatchCreateRequest { key: "pod".into(), ..WatchCreateRequest::default() };
        let request_union = Some(WatchRequestRequestUnion::CreateRequest(create));
        let request = WatchRequest { request_union }.encode_to_vec();
        watcher.send(DATA, 0, 1, &[&[0][..], &big_endian(request.len()), &request].concat());
        watcher
    }

    /// Reads as much of the first `responses` as the window allows, and opens the window again.
    fn round_trip(&mut self, millis: usize, responses: usize) {
        let start = self.content.len();
        let granted = start + self.window_bytes;
        while self.responses() < responses && self.content.len() < granted {
            self.receive();
        }

        if self.probe.is_none() {
            self.probe = Some((self.now_millis, start));
            self.send(PING, 0, 0, &PROBE);
        }
        self.now_millis += millis;
        self.synchronize();

        let increment = big_endian(self.content.len() + self.window_bytes - granted);
        self.send(WINDOW_UPDATE, 0, 0, &increment);
        self.send(WINDOW_UPDATE, 0, 1, &increment);
    }

    /// Waits until the server has handled all frames so far.
    fn synchronize(&mut self) {
        self.send(SETTINGS, 0, 0, &[]);
        while self.receive() != (SETTINGS, ACK) {}
    }

    /// Handles a frame, and returns its type and its flags.
    fn receive(&mut self) -> (u8, u8) {
        let mut header = [0; 9];
        self.socket.read_exact(&mut header).unwrap();
        let [_, high, low, kind, flags, ..] = header;
        let mut payload = vec![0; u16::from_be_bytes([high, low]).into()];
        self.socket.read_exact(&mut payload).unwrap();

        match kind {
            DATA => self.content.extend(payload),
            PING => self.finish_measurement(),
            _ => {}
        }
        (kind, flags)
    }

    fn finish_measurement(&mut self) {
        let (began_millis, start) = self.probe.take().unwrap();
        let bytes = self.content.len() - start;
        let bytes_per_milli = bytes / (self.now_millis - began_millis);

        if bytes_per_milli >= self.max_bytes_per_milli {
            self.max_bytes_per_milli = bytes_per_milli;
            self.window_bytes = self.window_bytes.max(2 * bytes);
        }
    }

    /// Counts the complete messages.
    fn responses(&self) -> usize {
        let mut rest = self.content.as_slice();
        let next = || {
            let [_, length @ ..] = *rest.first_chunk::<5>()?;
            rest.split_off(..5 + u32::from_be_bytes(length) as usize)
        };
        std::iter::from_fn(next).count()
    }

    fn send(&mut self, kind: u8, flags: u8, stream: u8, payload: &[u8]) {
        let length = big_endian(payload.len());
        let frame = [&length[1..], &[kind, flags, 0, 0, 0, stream], payload].concat();
        self.socket.write_all(&frame).unwrap();
    }
}

fn big_endian(number: usize) -> [u8; 4] {
    u32::try_from(number).unwrap().to_be_bytes()
}

#[test]
fn a_watch_that_began_on_a_quiet_machine_keeps_up_on_a_busy_one() {
    let cluster = Cluster::start(1);
    let mut writer = connect(&cluster, 1);
    let mut update = |bytes| {
        let request = PutRequest { value: vec![0; bytes].into(), ..put("pod", "") };
        let _: PutResponse = writer.call(PUT, &request).unwrap();
    };
    update(0);

    // Another client stops reading after its watch is created.
    let [mut watcher, _paused] = [(); 2].map(|()| {
        let mut watcher = Watcher::start(&cluster.client_address(1));
        watcher.round_trip(1, 1);
        watcher
    });
    update(10_000);
    watcher.round_trip(1, 2);

    for responses in 3..=12 {
        update(200_000);
        watcher.round_trip(50, responses);
    }
    assert_eq!(watcher.responses(), 12, "with a window of {} bytes", watcher.window_bytes);
}
