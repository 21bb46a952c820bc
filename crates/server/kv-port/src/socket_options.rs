//! The TCP options that are set only on Linux. Other systems keep their defaults.

#![cfg_attr(not(target_os = "linux"), allow(unused_variables, clippy::unnecessary_wraps))]

use std::io;
use std::net::TcpStream;
use std::time::Duration;

/// Lets the kernel buffer only little beyond what it can send immediately. The kernel would
/// otherwise hold megabytes for each client that does not read, outside all limits of the node.
pub(crate) fn limit_unsent(stream: &TcpStream) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(32 << 10)?;
    Ok(())
}

/// Lets the kernel close the connection when sent bytes stay unacknowledged for this long.
pub(crate) fn limit_unacknowledged(stream: &TcpStream, timeout: Duration) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    socket2::SockRef::from(stream).set_tcp_user_timeout(Some(timeout))?;
    Ok(())
}
