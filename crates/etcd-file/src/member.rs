//! The members of a cluster: the bucket `members`, whose values are JSON.

use serde_json::Value;

/// A member of an etcd cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub id: u64,
    /// Empty if it was added, and has never started.
    pub name: String,
    /// Where other members reach it.
    pub peer_urls: Vec<String>,
    /// Where clients reach it.
    pub client_urls: Vec<String>,
    /// Whether it has no vote.
    pub is_learner: bool,
}

impl Member {
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let member: Value = serde_json::from_slice(value).ok()?;
        // Empty fields are left out.
        let urls = |field: &str| {
            let urls = member[field].as_array().into_iter().flatten();
            urls.map(|url| url.as_str().map(str::to_owned)).collect::<Option<_>>()
        };
        Some(Self {
            id: member["id"].as_u64()?,
            name: member["name"].as_str().unwrap_or_default().to_owned(),
            peer_urls: urls("peerURLs")?,
            client_urls: urls("clientURLs")?,
            is_learner: member["isLearner"].as_bool().unwrap_or(false),
        })
    }
}
