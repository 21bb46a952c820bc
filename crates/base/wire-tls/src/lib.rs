//! TLS from files, as a [`Transport`](wire::transport::Transport).
//!
//! [`ClientTls`] connects, [`ServerTls`] accepts, and [`PeerTls`] does both with a certificate on
//! each side. All three are loaded from [`Options`], and are cheap to clone.
//!
//! ```no_run
//! use wire_tls::{KeyFiles, Options, PeerTls};
//!
//! let mut options = Options::default();
//! options.identity = Some(KeyFiles::new("node.crt", "node.key"));
//! options.trusted_ca_file = Some("ca.crt".into());
//! let tls = PeerTls::load(options)?;
//! # Ok::<(), wire_tls::Error>(())
//! ```
//!
//! # Guarantees
//!
//! 1. A thread reads the files every second. Each key pair, the authorities and the revocation
//!    lists are replaced separately, and only by contents that are valid.
//! 2. A connection is closed when its certificate becomes revoked or untrusted. Expiry is checked
//!    only in the handshake. A [`ClientTls`] also closes its connections when it gets a certificate
//!    from another CA.
//! 3. Sessions are never resumed, because that would skip the verification.
//! 4. Every [`Error`] names the certificate or file, the cause and the remedy. None quotes a key.
//!
//! # Reading order
//!
//! - `options` and `endpoints` are the interface, and `context` is the state behind it.
//! - `files` reads PEM, `certificate` and `der` read X.509, and `identity` is a key pair.
//! - `reload` keeps the last valid contents of the files.
//! - `trust` decides whether a chain is accepted, with `revocation`; `verifier` connects it to
//!   rustls, and `explain` has the messages. `inspect` checks a file without a connection.
//! - `expiry` finds the dates that matter, and `usage` tracks the CAs of recent clients for it.
//! - `version_1` reads the client certificates of X.509 version 1, which webpki rejects.
//! - `handshake` opens a connection, and `stream` carries its bytes.
//! - `authority` issues certificates, with the feature of that name.
//!
//! # What it does not do
//!
//! It has no OCSP, fetches no revocation lists, accepts overdue ones, and reads no encrypted keys.

#![warn(missing_docs, clippy::missing_errors_doc)]

#[cfg(feature = "authority")]
mod authority;
mod certificate;
#[cfg(test)]
mod comparison;
mod context;
mod der;
mod endpoints;
mod error;
mod expiry;
mod explain;
mod files;
mod handshake;
mod identity;
mod inspect;
mod options;
mod reload;
mod revocation;
mod stream;
mod summary;
mod trust;
mod usage;
mod verifier;
mod version_1;

#[cfg(feature = "authority")]
pub use authority::{Authority, Subject};
pub use endpoints::{ClientTls, PeerTls, ServerTls};
pub use error::Error;
pub use expiry::{Expiry, ExpiryKind};
pub use handshake::{Handshake, begins_handshake};
#[cfg(feature = "self-signed")]
pub use identity::self_signed;
pub use inspect::{Inspection, inspect};
pub use options::{KeyFiles, Options, Step, Version};
pub use stream::Stream;
pub use summary::{Summary, summary};

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`. No code panics while it holds one of these locks, so their contents are valid.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
