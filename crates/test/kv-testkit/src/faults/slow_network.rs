//! Hosts in network namespaces, with slow links between them.
//!
//! Each host is connected only to the caller's namespace, where the kernel forwards nothing.
//! Instead, a thread captures the IP packets between hosts, and sends them on when they are due.
//! Unlike a TCP relay, this covers every port, and delays handshakes and acknowledgements too.
//! Unlike netem, it needs no kernel module. The caller's own traffic with a host is not delayed.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};
use std::{fs, thread};

use socket2::{Domain, Socket, Type};

use crate::{programs, run};

const ETH_P_IP: u16 = 0x0800;
const IPPROTO_TCP: u8 = 6;
const IPPROTO_RAW: i32 = 255;

/// Jumbo frames save CPU time, most of which is spent per packet.
const MTU: usize = 9000;

/// A link drops a packet that would wait longer than this, as a router with a full buffer does.
const MAX_QUEUE_TIME: Duration = Duration::from_millis(250);

/// The properties of each direction between each pair of hosts.
#[derive(Clone, Copy, Debug)]
pub struct Link {
    pub delay: Duration,
    pub megabits_per_second: Option<u32>,
}

impl Link {
    /// Returns how long this many bytes occupy the link.
    pub fn transmission_time(self, bytes: usize) -> Duration {
        let at_one_megabit = Duration::from_micros(8 * bytes as u64);
        self.megabits_per_second.map_or(Duration::ZERO, |rate| at_one_megabit / rate)
    }
}

/// A network of hosts that are numbered from 1. It lasts until the process exits.
#[derive(Debug)]
pub struct SlowNetwork(());

impl SlowNetwork {
    /// The address at which every host reaches the caller.
    pub const ROUTER: Ipv4Addr = Ipv4Addr::new(10, 77, 1, 1);

    /// Creates the hosts. The process must have new network and mount namespaces to itself.
    pub fn create(hosts: u8, link: Link) -> Self {
        assert_eq!(execute("ip link show up"), "", "the network namespace is in use");

        fs::create_dir_all("/run/netns").unwrap();
        execute("mount -t tmpfs none /run/netns");
        fs::write("/proc/sys/net/ipv4/ip_forward", "0").unwrap();

        for host in 1..=hosts {
            let name = format!("host{host}");
            let gateway = Ipv4Addr::new(10, 77, host, 1);
            execute(&format!("ip netns add {name}"));
            execute(&format!("ip link add {name} type veth peer name eth0 netns {name}"));
            execute(&format!("ip address add {gateway}/24 dev {name}"));
            execute(&format!("ip link set {name} mtu {MTU} up"));

            // Segmentation offload would produce packets that are too large to send on.
            execute(&format!("ip -n {name} link set eth0 mtu {MTU} gso_max_segs 1 up"));
            execute(&format!("ip -n {name} link set lo up"));
            execute(&format!("ip -n {name} address add {}/24 dev eth0", Self::address(host)));
            execute(&format!("ip -n {name} route add default via {gateway} congctl cubic"));
        }

        let protocol = i32::from(ETH_P_IP.to_be()).into();
        let capture = Socket::new(Domain::PACKET, Type::DGRAM, Some(protocol)).unwrap();
        capture.set_recv_buffer_size(4 << 20).unwrap();
        thread::spawn(move || route(&capture, hosts, link));
        Self(())
    }

    pub fn address(host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, host, 2)
    }

    /// Returns a command that runs `inner` on a host.
    pub fn on_host(&self, host: u8, inner: &Command) -> Command {
        let mut nsenter = Command::new("nsenter");
        nsenter.arg(format!("--net=/run/netns/host{host}"));
        programs::wrap(nsenter, inner)
    }
}

fn execute(command_line: &str) -> String {
    let mut words = command_line.split(' ');
    let (code, output, error) = run(Command::new(words.next().unwrap()).args(words));
    assert_eq!(code, Some(0), "{command_line}: {error}");
    output
}

fn route(mut capture: &Socket, hosts: u8, link: Link) {
    let addresses: Vec<_> = (1..=hosts).map(SlowNetwork::address).collect();
    let mut queues = BTreeMap::new();
    let mut buffer = [0; MTU];

    loop {
        let packet = match capture.read(&mut buffer) {
            Ok(length) => &buffer[..length],
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            Err(error) => panic!("cannot capture packets: {error}"),
        };
        let source = Ipv4Addr::new(packet[12], packet[13], packet[14], packet[15]);
        let target = Ipv4Addr::new(packet[16], packet[17], packet[18], packet[19]);
        if packet[9] != IPPROTO_TCP || !addresses.contains(&target) {
            continue;
        }

        let queue = queues.entry((source, target)).or_insert_with(|| {
            let (packets, receiver) = mpsc::channel();
            thread::spawn(move || deliver(receiver, target));
            Queue { link, busy_until: Instant::now(), packets }
        });
        queue.push(packet, Instant::now());
    }
}

/// One direction of a link.
struct Queue {
    link: Link,
    busy_until: Instant,
    /// The packets in flight, with their arrival times.
    packets: Sender<(Instant, Vec<u8>)>,
}

impl Queue {
    fn push(&mut self, packet: &[u8], now: Instant) {
        if self.busy_until > now + MAX_QUEUE_TIME {
            return;
        }

        self.busy_until = self.busy_until.max(now) + self.link.transmission_time(packet.len());
        self.packets.send((self.busy_until + self.link.delay, packet.to_vec())).unwrap();
    }
}

fn deliver(packets: Receiver<(Instant, Vec<u8>)>, target: Ipv4Addr) {
    let socket = Socket::new(Domain::IPV4, Type::RAW, Some(IPPROTO_RAW.into())).unwrap();
    let target = SocketAddr::from((target, 0)).into();

    for (arrival, mut packet) in packets {
        set_tcp_checksum(&mut packet);
        thread::sleep(arrival.saturating_duration_since(Instant::now()));
        socket.send_to(&packet, &target).unwrap();
    }
}

/// Computes the checksum, which the sender has left to its network device.
fn set_tcp_checksum(packet: &mut [u8]) {
    let header_length = usize::from(packet[0] & 0x0f) * 4;
    let (header, segment) = packet.split_at_mut(header_length);
    segment[16..18].fill(0);

    let pseudo_header = sum_words(&header[12..20]) + usize::from(IPPROTO_TCP) + segment.len();
    let mut sum = pseudo_header + sum_words(segment);
    while sum > 0xffff {
        sum = (sum & 0xffff) + (sum >> 16);
    }

    let checksum = !u16::try_from(sum).unwrap();
    segment[16..18].copy_from_slice(&checksum.to_be_bytes());
}

/// Adds up big-endian 16-bit words. An odd last byte is padded with zero.
fn sum_words(mut bytes: &[u8]) -> usize {
    let mut sum = 0;
    while let [high, low, rest @ ..] = bytes {
        sum += (usize::from(*high) << 8) + usize::from(*low);
        bytes = rest;
    }
    sum + bytes.first().map_or(0, |high| usize::from(*high) << 8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_is_spread_out_and_its_excess_is_dropped() {
        let link = Link { delay: Duration::from_millis(5), megabits_per_second: Some(1) };
        let start = Instant::now();
        let (packets, in_flight) = mpsc::channel();
        let mut queue = Queue { link, busy_until: start, packets };

        for _ in 0..10 {
            queue.push(&[0; 5000], start);
        }
        queue.push(&[0; 5000], start + Duration::from_secs(1));

        let arrivals = in_flight.try_iter().map(|(arrival, _)| (arrival - start).as_millis());
        assert_eq!(arrivals.collect::<Vec<_>>(), [45, 85, 125, 165, 205, 245, 285, 1045]);
    }
}
