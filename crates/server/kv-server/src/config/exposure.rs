//! [`check`]: no port is open to other machines, unless the operator has asked for that.
//!
//! With native flags, one address in `--cluster` opens both ports, and no flag mentions plaintext.
//! etcd's flags spell out each URL with its scheme, so they are the operator's consent already.
//!
//! A client port with TLS may still admit anyone. That depends on the cluster's users, which the
//! flags do not show, so `startup::local_only` covers it.

use addresses::Address;

use super::client_bind::ClientBind;
use super::tls::TlsOptions;

/// 0.5.0 ignores the variable but rejects the flag, so an upgrade that may be rolled back needs it.
const CONSENT: &str = "If everyone who can reach the port is trusted, add --insecure or set \
    KV_INSECURE=true";

/// Fails if another machine could use a port without TLS.
pub(super) fn check(
    raft: &Address,
    clients: &[ClientBind<Address>],
    tls: &TlsOptions,
) -> Result<(), String> {
    // Each step of the move to TLS is typed, and needs the plaintext ports of the step before.
    if tls.is_moving() {
        return Ok(());
    }

    if !raft.is_loopback() && !tls.verifies_peers() {
        return Err(format!(
            "the Raft port {raft} would let any machine act as a member, and read and change all \
             data: add --secure (or a --join-token, to join a secure cluster), or \
             --peer-cert-file, --peer-key-file and --peer-trusted-ca-file. {CONSENT}"
        ));
    }

    for bind in clients {
        let Some(address) = bind.tcp().filter(|address| !address.is_loopback()) else { continue };

        let remedy = if !tls.serves_clients() {
            "add --secure, or --cert-file, --key-file and --trusted-ca-file"
        } else if bind.accepts_plaintext {
            "remove the http:// from --client-bind"
        } else {
            continue;
        };
        return Err(format!(
            "the client port {address} would serve any machine without TLS: {remedy}. {CONSENT}"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::config::Options;

    /// Returns the port that is rejected.
    fn open_port(flags: &str) -> Option<&'static str> {
        let node = Options::parse_from(format!("kv-server {flags}").split_whitespace()).node;
        let raft = node.member.bind.unwrap_or_else(|| "127.0.0.1:1".parse().unwrap());

        let why = check(&raft, &node.client_bind, &node.tls).err()?;
        assert!(why.contains("KV_INSECURE=true"), "{why}");
        ["Raft", "client"].into_iter().find(|port| why.starts_with(&format!("the {port} port")))
    }

    #[test]
    fn a_port_beyond_loopback_needs_tls_or_a_typed_move_to_it() {
        let peers = "--peer-cert-file a --peer-key-file b --peer-trusted-ca-file c";
        let clients = "--cert-file a --key-file b";

        for (flags, expected) in [
            ("--bind localhost:1 --client-bind [::1]:2,unix:s".to_owned(), None),
            ("--bind 0.0.0.0:1".to_owned(), Some("Raft")),
            ("--bind kv1:1 --peer-auto-tls".to_owned(), Some("Raft")),
            (format!("--bind kv1:1 {clients}"), Some("Raft")),
            (format!("--bind kv1:1 --client-bind kv1:2 {peers}"), Some("client")),
            (format!("--bind kv1:1 --client-bind kv1:2 {peers} {clients}"), None),
            ("--client-bind 127.0.0.1:2,kv1:2".to_owned(), Some("client")),
            ("--secure --bind kv1:1 --client-bind kv1:2".to_owned(), None),
            ("--secure --client-bind http://kv1:2".to_owned(), Some("client")),
            ("--secure --client-bind kv1:2,http://127.0.0.1:3".to_owned(), None),
            (format!("--bind kv1:1 --client-bind kv1:2 {peers} --tls accept"), None),
        ] {
            assert_eq!(open_port(&flags), expected, "{flags}");
        }
    }
}
