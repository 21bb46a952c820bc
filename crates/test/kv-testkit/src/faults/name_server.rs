//! A DNS server that can stop responding.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

const HEADER_BYTES: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];
const NAME_ERROR: u8 = 3;

/// Serves IPv4 addresses on port 53, until the process exits.
#[derive(Debug)]
pub struct NameServer {
    is_silent: Arc<AtomicBool>,
}

impl NameServer {
    pub fn start(address: Ipv4Addr, names: BTreeMap<String, Ipv4Addr>) -> Self {
        let socket = UdpSocket::bind((address, 53)).unwrap();
        let server = Self { is_silent: Arc::default() };

        let is_silent = Arc::clone(&server.is_silent);
        thread::spawn(move || {
            let mut query = [0; 512];
            loop {
                let (length, client) = socket.recv_from(&mut query).unwrap();
                if !is_silent.load(Ordering::SeqCst)
                    && let Some(response) = respond(&query[..length], &names)
                {
                    socket.send_to(&response, client).unwrap();
                }
            }
        });
        server
    }

    /// Ignores all further queries, so that lookups time out.
    pub fn silence(&self) {
        self.is_silent.store(true, Ordering::SeqCst);
    }
}

/// Returns `None` for a truncated query.
fn respond(query: &[u8], names: &BTreeMap<String, Ipv4Addr>) -> Option<Vec<u8>> {
    let mut labels = Vec::new();
    let mut end = HEADER_BYTES;
    while let length @ 1.. = usize::from(*query.get(end)?) {
        labels.push(String::from_utf8_lossy(query.get(end + 1..=end + length)?));
        end += 1 + length;
    }

    // The name's terminator is followed by the type and the class.
    let question = query.get(HEADER_BYTES..end + 5)?;
    let address = names.get(&labels.join("."));
    let answer = address.filter(|_| query[end + 1..end + 3] == TYPE_A);
    let code = if address.is_some() { 0 } else { NAME_ERROR };

    // The query's ID, the flags of an authoritative response, and the sizes of the four sections.
    let mut response = vec![query[0], query[1], 0x85, 0x80 | code];
    response.extend([0, 1, 0, u8::from(answer.is_some()), 0, 0, 0, 0]);
    response.extend(question);

    if let Some(address) = answer {
        // A pointer to the question's name, type A, class IN, a TTL of zero, and the data's length.
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        response.extend(address.octets());
    }
    Some(response)
}
