//! `--secure`: a cluster that issues its own certificates.
//!
//! The certificate authorities (CAs), with their private keys, are in the replicated
//! [`Keyring`](kv_proto::keyring::Keyring). So every node issues its own certificates, and needs no
//! other node to renew them. It keeps a copy of the keyring in a file, because it must connect to
//! the others before its state is up to date.
//!
//! Reading order: `issue` makes authorities and certificates. `saved` is the copy of the keyring,
//! and `files` writes the certificates that follow from it, where `wire-tls` reads them. `prepare`
//! obtains the first copy when a node starts, if necessary through the protocol in `enrol`, with a
//! `join_token`. `agent` is the thread that follows the keyring, and `calls` responds to operators.
//! `expiry` warns them, and `reset` lets them back in.
//!
//! What it does not do: it does not protect members from each other. Each of them can issue any
//! certificate, so a node's certificate says only that its holder is a member.

mod agent;
pub(crate) mod calls;
mod enrol;
mod expiry;
mod files;
mod issue;
mod join_token;
mod prepare;
pub(crate) mod reset;
mod rotation;
mod saved;

pub(crate) use self::agent::{Agent, AgentThread};
pub(crate) use self::files::has_credentials;
pub(crate) use self::issue::{now, presented, validity_of};
pub(crate) use self::prepare::{follow_keyring, prepare};
pub(crate) use self::rotation::old_certificates;
pub(crate) use self::saved::{
    FirstKeyring, has_only_own_authority, keyring_file, newest_authority,
};
