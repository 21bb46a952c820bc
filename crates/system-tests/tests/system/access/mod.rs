//! TLS, certificates, users and the audit log.

mod audit;
mod certificates;
mod credentials;
pub(crate) mod secure;
mod tls;
mod users;
