//! A name server for the pods. Like that of a real cluster, it learns of a new address late.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

/// For this long, a name keeps its earlier address, or stays unknown.
const DELAY: Duration = Duration::from_secs(1);

const HEADER_BYTES: usize = 12;

/// The record type of an IPv4 address.
const TYPE_A: [u8; 2] = [0, 1];

// Response codes.
const NO_ERROR: u8 = 0;
const NAME_ERROR: u8 = 3;

/// The addresses of each name, with the times at which they become visible.
type Records = BTreeMap<String, Vec<(Instant, Ipv4Addr)>>;

/// A server that runs until the process ends.
#[derive(Debug)]
pub(super) struct NameServer(Arc<Mutex<Records>>);

impl NameServer {
    pub(super) fn start(address: Ipv4Addr) -> io::Result<Self> {
        let socket = UdpSocket::bind((address, 53))?;
        let records = Arc::<Mutex<Records>>::default();
        let server = Self(Arc::clone(&records));

        thread::spawn(move || {
            let mut query = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut query) {
                let records = records.lock().unwrap_or_else(PoisonError::into_inner);
                if let Some(response) = respond(&query[..length], &records) {
                    // The pod may be gone.
                    let _ = socket.send_to(&response, client);
                }
            }
        });
        Ok(server)
    }

    /// Gives `name` a new address, which queries return after [`DELAY`].
    pub(super) fn publish(&self, name: &str, address: Ipv4Addr) {
        let mut records = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        records.entry(name.to_owned()).or_default().push((Instant::now() + DELAY, address));
    }
}

/// Follows RFC 1035, section 4.1, for queries with one question.
fn respond(query: &[u8], records: &Records) -> Option<Vec<u8>> {
    // The name is a sequence of labels, each preceded by its length.
    let mut labels = Vec::new();
    let mut at = HEADER_BYTES;
    while let length @ 1.. = usize::from(*query.get(at)?) {
        let label = query.get(at + 1..=at + length)?;
        labels.push(std::str::from_utf8(label).ok()?);
        at += 1 + length;
    }

    // The name ends with an empty label, and the type and the class follow.
    let mut response = query.get(..at + 5)?.to_vec();
    let wants_ipv4 = response[at + 1..at + 3] == TYPE_A;

    let mut known = records.get(&labels.join(".")).into_iter().flatten();
    let address = known.rfind(|(from, _)| *from <= Instant::now()).map(|(_, address)| address);
    let code = if address.is_some() { NO_ERROR } else { NAME_ERROR };
    let address = address.filter(|_| wants_ipv4);

    // After the query's ID come the flags of an authoritative response, and the sizes of the four
    // sections: one question, the answers, and no other records.
    let answers = u8::from(address.is_some());
    response[2..HEADER_BYTES].copy_from_slice(&[0x85, 0x80 | code, 0, 1, 0, answers, 0, 0, 0, 0]);

    if let Some(address) = address {
        // A pointer to the name, type A, class IN, a TTL of 0, and four bytes of data.
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        response.extend(address.octets());
    }
    Some(response)
}
