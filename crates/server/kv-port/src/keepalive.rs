//! TCP keepalive: detects clients whose machine or network has failed.
//!
//! Such a client sends no packet that closes its connection, which would stay open for ever. So the
//! operating system probes idle connections, and closes one about a minute after the last response.
//! A client that is only slow, idle or stopped stays connected, because its kernel responds.

use std::io;
use std::net::TcpStream;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};

use crate::socket_options;

/// The idle time before the first probe.
const IDLE: Duration = Duration::from_secs(30);

const INTERVAL: Duration = Duration::from_secs(10);

/// The number of unanswered probes after which the connection is closed.
const PROBES: u32 = 3;

/// How long sent bytes may stay unacknowledged. While there are any, the system repeats them
/// instead of probing, and would do so for a quarter of an hour. This also closes the connection of
/// a client that reads nothing from full buffers for this long.
const UNACKNOWLEDGED: Duration = Duration::from_mins(1);

/// Lets the operating system close the connection if the client has disappeared.
pub(crate) fn enable(stream: &TcpStream) -> io::Result<()> {
    socket_options::limit_unacknowledged(stream, UNACKNOWLEDGED)?;

    let keepalive =
        TcpKeepalive::new().with_time(IDLE).with_interval(INTERVAL).with_retries(PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}
