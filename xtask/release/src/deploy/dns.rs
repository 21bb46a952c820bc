//! A name server for the pods. Like that of a real cluster, it learns of a new address late.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

/// For this long, a name keeps its earlier address, or stays unknown.
const DELAY: Duration = Duration::from_secs(1);

const HEADER_BYTES: usize = 12;

/// The addresses of each name, with the times from which they count.
type Records = BTreeMap<String, Vec<(Instant, Ipv4Addr)>>;

/// A server that runs until the process ends.
#[derive(Debug)]
pub(super) struct NameServer(Arc<Mutex<Records>>);

impl NameServer {
    pub(super) fn start(address: Ipv4Addr) -> io::Result<Self> {
        let (socket, records) = (UdpSocket::bind((address, 53))?, Arc::<Mutex<Records>>::default());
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

    pub(super) fn publish(&self, name: &str, address: Ipv4Addr) {
        let mut records = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        records.entry(name.to_owned()).or_default().push((Instant::now() + DELAY, address));
    }
}

/// Follows RFC 1035, section 4.1, for queries with one question.
fn respond(query: &[u8], records: &Records) -> Option<Vec<u8>> {
    let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(std::str::from_utf8(query.get(at + 1..=at + length)?).ok()?);
        at += 1 + length;
    }
    // The name ends with an empty label, and the type and the class follow.
    let mut response = query.get(..at + 5)?.to_vec();
    let wants_ipv4 = response[at + 1..at + 3] == [0, 1];
    let mut known = records.get(&labels.join(".")).into_iter().flatten();
    let address = known.rfind(|(from, _)| *from <= Instant::now()).map(|(_, address)| address);
    let code = if address.is_some() { 0 } else { 3 };
    let address = address.filter(|_| wants_ipv4);
    let answers = u8::from(address.is_some());
    response[2..HEADER_BYTES].copy_from_slice(&[0x85, 0x80 | code, 0, 1, 0, answers, 0, 0, 0, 0]);
    if let Some(address) = address {
        // A pointer to the name, type A, class IN, a TTL of 0, and four bytes of data.
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4]);
        response.extend(address.octets());
    }
    Some(response)
}
