//! TLS, certificates, users and the audit log.

mod audit;
mod certificates;
pub(crate) mod secure;
mod tls;
mod users;
