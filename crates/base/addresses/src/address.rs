//! [`Address`]: `HOST:PORT`.

use std::fmt;
use std::net::{SocketAddr, SocketAddrV6};
use std::str::FromStr;

use crate::password::hide_password;

/// `HOST:PORT`, with a name or an IP address for the host.
///
/// A leading `http://` is accepted and removed, because the clients of other stores require it.
///
/// ```
/// let address: addresses::Address = "http://node-1:8080/".parse()?;
/// assert_eq!(address.to_string(), "node-1:8080");
/// # Ok::<(), addresses::AddressError>(())
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// An IPv6 address keeps its brackets.
    host: String,
    port: u16,
}

impl Address {
    /// Returns the host: a name or an IP address. An IPv6 address includes its brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Returns the same host with another port.
    #[must_use]
    pub fn with_port(&self, port: u16) -> Self {
        Self { host: self.host.clone(), port }
    }

    /// Returns the same host with a port that is higher by `offset`, or `None` if that port would
    /// be above 65535.
    pub fn with_offset(&self, offset: u16) -> Option<Self> {
        self.port.checked_add(offset).map(|port| self.with_port(port))
    }

    /// Returns the socket address, if the host is an IP address.
    pub fn to_socket_addr(&self) -> Option<SocketAddr> {
        self.to_string().parse().ok()
    }

    /// Returns true if the host is a loopback address or `localhost`.
    ///
    /// No name is resolved. Debian maps a machine's own name to loopback, although other machines
    /// reach it under that name.
    ///
    /// ```
    /// use addresses::Address;
    ///
    /// for local in ["127.0.1.1:1", "[::1]:1", "localhost:1", "kv1.LOCALHOST:1"] {
    ///     assert!(local.parse::<Address>()?.is_loopback());
    /// }
    /// for remote in ["0.0.0.0:1", "10.0.0.1:1", "kv1:1", "localhost.example:1"] {
    ///     assert!(!remote.parse::<Address>()?.is_loopback());
    /// }
    /// # Ok::<(), addresses::AddressError>(())
    /// ```
    pub fn is_loopback(&self) -> bool {
        if let Some(address) = self.to_socket_addr() {
            return address.ip().to_canonical().is_loopback();
        }

        // RFC 6761 reserves the whole domain.
        let mut labels = self.host.trim_end_matches('.').rsplit('.');
        labels.next().is_some_and(|top| top.eq_ignore_ascii_case("localhost"))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Self {
        let text = address.to_string();
        let host = text.rsplit_once(':').map_or("", |(host, _)| host);
        Self { host: host.to_owned(), port: address.port() }
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        parse(text.trim()).map_err(|reason| AddressError { text: hide_password(text), reason })
    }
}

/// Parses an address. The error becomes [`AddressError::reason`].
fn parse(text: &str) -> Result<Address, &'static str> {
    if hide_password(text).contains(":***@") {
        return Err("it cannot contain a user or a password; use HOST:PORT");
    }

    let text = match text.split_once("://") {
        None => text,
        Some(("http", rest)) => rest.strip_suffix('/').unwrap_or(rest),
        Some(_) => {
            return Err("use HOST:PORT; TLS is enabled by the options for certificates");
        }
    };

    let (host, port) = text.rsplit_once(':').ok_or("it has no port; use HOST:PORT")?;
    if host.is_empty() {
        return Err("it has no host; use HOST:PORT");
    }
    if host.starts_with('[') {
        let as_socket_address = format!("{host}:0").parse::<SocketAddrV6>();
        as_socket_address.map_err(|_| "the host in brackets is not an IPv6 address")?;
    } else if host.contains(':') {
        return Err("put an IPv6 host in brackets, as in [::1]:8080");
    } else if host.contains(|c: char| c.is_whitespace() || "=,/[]".contains(c)) {
        return Err("the host name is invalid; use HOST:PORT");
    }

    match port.parse() {
        Ok(0) | Err(_) => Err("its port is not a number from 1 to 65535"),
        Ok(port) => Ok(Address { host: host.to_owned(), port }),
    }
}

/// The error for a string that is not a valid [`Address`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not an address: {reason}")]
pub struct AddressError {
    text: String,
    reason: &'static str,
}

impl AddressError {
    /// Returns what is wrong with the text, and what to write instead.
    pub fn reason(&self) -> &'static str {
        self.reason
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_printed_as_it_was_written() {
        for text in ["host:1", "127.0.0.1:65535", "[::1]:80", "[fe80::1%3]:80"] {
            assert_eq!(text.parse::<Address>().map(|address| address.to_string()), Ok(text.into()));
        }
        assert_eq!(" http://a:1/ ".parse::<Address>(), "a:1".parse());
    }

    #[test]
    fn an_invalid_address_is_refused_with_the_reason() {
        let bad = [
            ("", "no port"),
            ("host", "no port"),
            (":80", "no host"),
            ("::1", "brackets, as in"),
            ("::1:80", "brackets, as in"),
            ("[::1", "brackets is not"),
            ("[::1]", "brackets is not"),
            ("[host]:80", "brackets is not"),
            ("1=host:80", "the host name is invalid"),
            ("my host:80", "the host name is invalid"),
            ("http://host:80/path", "1 to 65535"),
            ("https://host:80", "TLS is enabled by"),
            ("host:", "1 to 65535"),
            ("host:0", "1 to 65535"),
            ("host:65536", "1 to 65535"),
            ("host:http", "1 to 65535"),
        ];

        for (text, part) in bad {
            let error = text.parse::<Address>().expect_err(text).to_string();
            assert!(error.contains(part) && error.starts_with(&format!("{text:?}")), "{error}");
        }
    }

    #[test]
    fn a_port_stays_below_its_limit() {
        let address: Address = "a:8080".parse().unwrap();
        assert_eq!(address.with_offset(1000), Some(address.with_port(9080)));
        assert_eq!(address.with_offset(u16::MAX), None);
    }

    #[test]
    fn a_socket_address_is_an_address() {
        for text in ["127.0.0.1:80", "[::1]:80"] {
            let socket_address: SocketAddr = text.parse().unwrap();
            let address = Address::from(socket_address);

            assert_eq!(address.to_string(), text);
            assert_eq!(address.to_socket_addr(), Some(socket_address));
        }
        assert_eq!("localhost:80".parse::<Address>().unwrap().to_socket_addr(), None);
    }
}
