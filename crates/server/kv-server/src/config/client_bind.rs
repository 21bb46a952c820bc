//! [`ClientBind`]: a value of `--client-bind`.

use std::net::SocketAddr;
use std::str::FromStr;
use std::{fmt, io};

use addresses::Address;
use kv_port::{ListenAddress, Listener};

/// Where a node listens for clients. `A` is its TCP address, as written or resolved.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientBind<A = SocketAddr> {
    /// The port or the socket.
    pub address: ListenAddress<A>,
    /// Clients need no TLS here, even if the node has a certificate.
    pub accepts_plaintext: bool,
}

impl<A> ClientBind<A> {
    /// Returns the address, unless this is a Unix socket.
    pub fn tcp(&self) -> Option<&A> {
        match &self.address {
            ListenAddress::Tcp(address) => Some(address),
            ListenAddress::Unix(_) => None,
        }
    }
}

impl ClientBind {
    pub(crate) fn listen(&self) -> io::Result<Listener> {
        Listener::bind(&self.address, self.accepts_plaintext)
    }
}

impl From<Address> for ClientBind<Address> {
    fn from(address: Address) -> Self {
        Self { address: ListenAddress::Tcp(address), accepts_plaintext: false }
    }
}

impl FromStr for ClientBind<Address> {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        // A host may be called "unix".
        let is_host = |rest: &str| rest.parse::<u16>().is_ok();
        match text.split_once(':') {
            Some((scheme @ ("unix" | "unixs"), rest)) if !is_host(rest) => {
                let path = rest.strip_prefix("//").unwrap_or(rest);
                if path.is_empty() {
                    return Err(format!("expected a path, as in {scheme}:/run/kv.sock"));
                }
                flags::NewPath::File.check(path.as_ref())?;

                Ok(Self {
                    address: ListenAddress::Unix(path.into()),
                    accepts_plaintext: scheme == "unix",
                })
            }
            _ => Ok(Self {
                address: ListenAddress::Tcp(
                    text.parse::<Address>().map_err(|why| why.to_string())?,
                ),
                accepts_plaintext: text.starts_with("http://"),
            }),
        }
    }
}

impl<A: fmt::Display> fmt::Display for ClientBind<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.address {
            ListenAddress::Tcp(address) => address.fmt(f),
            ListenAddress::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_are_written_as_for_etcd() {
        for (text, shown, accepts_plaintext) in [
            ("a:1", "a:1", false),
            ("http://a:1", "a:1", true),
            ("unix:1", "unix:1", false),
            ("unix:///run/a", "unix:/run/a", true),
            ("unix://localhost:1", "unix:localhost:1", true),
            (" unixs:/run/a", "unix:/run/a", false),
        ] {
            let bind: ClientBind<Address> = text.parse().unwrap();
            assert_eq!((&*bind.to_string(), bind.accepts_plaintext), (shown, accepts_plaintext));
            assert_eq!(bind.tcp().is_some(), text.ends_with("a:1") || text == "unix:1");
        }
        assert!("unix://".parse::<ClientBind<Address>>().is_err());
    }
}
