//! [`decide`]: whether a server may become a member.
//!
//! Nobody has all the evidence, so three parties ask, each with what it knows:
//!
//! * The server compares its cluster token. The token is no secret: it only prevents mistakes.
//! * The leader checks a request to be added, before that enters the log.
//! * Every member checks the certificate of a server that rejoins.
//!
//! These rules stop stray servers. They do not authenticate nodes: only TLS on the Raft port does.
//!
//! The rules depend on flags and certificates, so they are never checked when an entry is applied.
//! A member that starts with its own data directory is not checked at all. Otherwise, adding a user
//! with the name in a node's certificate could cost the quorum.

use std::fmt;

/// What is known about a server that wants the cluster's data.
#[derive(Clone, Copy, Debug, Default)]
pub struct Applicant<'a> {
    pub seat: Seat,
    /// The hash of the cluster token in its flags.
    pub cluster_token: Option<u64>,
    /// The user without the role root whose certificate it presents, unless nodes use that name.
    pub limited_user: Option<&'a str>,
}

/// The place that a server asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Seat {
    /// A new one, which nobody has offered.
    #[default]
    Uninvited,
    /// A new one, after `member add` or with a join token.
    Invited,
    /// That of a member that has lost its data.
    OfMember,
}

/// What a cluster demands of new members.
#[derive(Clone, Copy, Debug, Default)]
pub struct JoinRules {
    /// False only on loopback, without TLS and users.
    pub needs_invitation: bool,
    /// The hash of the token with which the cluster was bootstrapped, if that is known.
    pub cluster_token: Option<u64>,
}

/// Why a server stays out. The message is for its operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JoinRejection<'a> {
    NotInvited,
    OtherToken,
    LimitedUser(&'a str),
}

pub fn decide(applicant: Applicant<'_>, rules: JoinRules) -> Result<(), JoinRejection<'_>> {
    let tokens = applicant.cluster_token.zip(rules.cluster_token);
    let has_other_token = tokens.is_some_and(|(named, actual)| named != actual);

    match (applicant.seat, applicant.limited_user) {
        (Seat::Uninvited, _) if has_other_token => Err(JoinRejection::OtherToken),
        (Seat::Uninvited, _) if rules.needs_invitation => Err(JoinRejection::NotInvited),
        (Seat::OfMember, Some(user)) => Err(JoinRejection::LimitedUser(user)),
        // As in etcd, root's invitation outranks both the token and the certificate's name. A
        // cluster that needs no invitation has no users.
        (Seat::Invited | Seat::Uninvited, _) | (Seat::OfMember, None) => Ok(()),
    }
}

impl fmt::Display for JoinRejection<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotInvited => f.write_str(
                "the cluster expects no member at the node's address: run 'kv-cli member add \
                 ADDRESS' or 'etcdctl member add' first",
            ),
            Self::OtherToken => f.write_str(
                "its --initial-cluster-token is not that of the cluster: correct the token or \
                 --initial-cluster, or run 'etcdctl member add' first",
            ),
            // A handshake escapes quotes and has little space, so the name is cut as in X.509.
            Self::LimitedUser(user) => write!(
                f,
                "its peer certificate belongs to the user {:.64}, who lacks the role root: use the \
                 certificate of a node, or list the names of all members in --peer-cert-allowed-cn",
                user.escape_debug().to_string()
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::JoinRejection::{LimitedUser, NotInvited, OtherToken};
    use super::Seat::{Invited, OfMember, Uninvited};
    use super::*;

    #[test]
    fn only_an_uninvited_server_or_an_evident_stranger_is_rejected() {
        let open = JoinRules { needs_invitation: false, cluster_token: Some(1) };
        let closed = JoinRules { needs_invitation: true, ..open };
        let restored = JoinRules { cluster_token: None, ..open };

        for (rules, seat, cluster_token, limited_user, expected) in [
            (open, Uninvited, None, None, Ok(())),
            (open, Uninvited, Some(1), None, Ok(())),
            (open, Uninvited, Some(2), None, Err(OtherToken)),
            (restored, Uninvited, Some(2), None, Ok(())),
            (closed, Uninvited, Some(1), None, Err(NotInvited)),
            (closed, Invited, Some(2), Some("ann"), Ok(())),
            (closed, OfMember, Some(2), None, Ok(())),
            (open, OfMember, None, Some("ann"), Err(LimitedUser("ann"))),
        ] {
            let applicant = Applicant { seat, cluster_token, limited_user };
            assert_eq!(decide(applicant, rules), expected, "{applicant:?}, {rules:?}");
        }
    }

    #[test]
    fn a_rejection_fits_into_a_handshake() {
        assert!(LimitedUser(&"🦀".repeat(999)).to_string().len() <= 512);
    }
}
