//! TLS, certificates, users and the audit log.

mod audit;
mod certificates;
mod credentials;
mod expiry;
mod joins;
mod nested;
mod other_machines;
pub(crate) mod secure;
mod side_files;
mod teams;
mod tls;
mod users;
