//! The message of each [`Rejection`]: what was wrong, with which value, and what to do.

use core::fmt;

use crate::api::Rejection;

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLeader { leader: Some(leader) } => {
                write!(f, "this node is not the leader: send the request to {leader}")
            }
            Self::NotLeader { leader: None } => {
                write!(f, "this node is not the leader, and no leader is known: try again shortly")
            }
            Self::Busy => write!(f, "too many pending requests: try again later"),
            Self::ChangeUnderWay => {
                write!(f, "another membership change is in progress: wait until it completes")
            }
            Self::NotReady => write!(
                f,
                "this leader has not yet committed an entry of its own term: try again shortly"
            ),
            Self::NotCaughtUp { node, behind: 0 } => {
                write!(f, "{node} cannot vote yet: it has not responded recently")
            }
            Self::NotCaughtUp { node, behind } => write!(
                f,
                "{node} cannot vote yet: it lacks {behind} entries; add it as a learner, and wait \
                 until it has caught up"
            ),
            Self::UnknownMember { node } => {
                write!(f, "{node} is not an eligible member of the cluster")
            }
            Self::NoVoters => write!(f, "the change would leave no voters: keep at least one"),
            Self::NoChange => write!(f, "the cluster already has this membership"),
            Self::TransferUnderWay { to } => {
                write!(f, "leadership is being transferred to {to}: retry there shortly")
            }
            Self::Leaving => {
                write!(f, "this leader is leaving the cluster: retry with the next leader shortly")
            }
            Self::TransferFailed { leader: Some(leader) } => {
                write!(f, "the leadership transfer failed: {leader} is now the leader")
            }
            Self::TransferFailed { leader: None } => {
                write!(f, "the leadership transfer failed, and there is currently no leader")
            }
            Self::TooLarge { size_bytes, limit_bytes } => {
                write!(
                    f,
                    "the request has {size_bytes} bytes, above the limit of {limit_bytes}: split \
                     it"
                )
            }
        }
    }
}

impl core::error::Error for Rejection {}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;

    use super::*;
    use crate::types::NodeId;

    #[test]
    fn a_refusal_names_the_value_and_says_what_to_do() {
        let node = NodeId::new(4);
        let told = Rejection::NotCaughtUp { node, behind: 7 }.to_string();
        let expected = "n4 cannot vote yet: it lacks 7 entries; add it as a learner, and wait \
                        until it has caught up";
        assert_eq!(told, expected);

        let told = Rejection::NotLeader { leader: Some(node) }.to_string();
        assert_eq!(told, "this node is not the leader: send the request to n4");

        let told = Rejection::TooLarge { size_bytes: 9, limit_bytes: 8 }.to_string();
        assert_eq!(told, "the request has 9 bytes, above the limit of 8: split it");
    }
}
