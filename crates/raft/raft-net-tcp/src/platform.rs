//! Wakes a thread that is blocked in `accept`, which differs between operating systems.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use socket2::SockRef;

/// Wakes the thread that waits on `listener`, which is bound to `address`.
pub(crate) fn wake_acceptor(listener: &TcpListener, address: SocketAddr) {
    // Linux can shut down a listening socket. macOS returns `ENOTCONN`.
    if SockRef::from(listener).shutdown(Shutdown::Both).is_err() {
        wake_by_connecting(address);
    }
}

fn wake_by_connecting(mut address: SocketAddr) {
    match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(ip) if ip.is_unspecified() => address.set_ip(Ipv6Addr::LOCALHOST.into()),
        IpAddr::V4(_) | IpAddr::V6(_) => {}
    }

    if let Err(error) = TcpStream::connect_timeout(&address, Duration::from_secs(1)) {
        log::debug!("could not wake the listener thread on {address}: {error}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fallback_makes_accept_return() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = SockRef::from(&listener);
        socket.set_read_timeout(Some(Duration::from_secs(30))).unwrap();

        wake_by_connecting(listener.local_addr().unwrap());
        listener.accept().expect("a connection is waiting");
    }
}
