//! [`Member`]: a member of a cluster, which etcd stores as JSON.

use serde_json::Value;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub id: u64,
    /// Empty if the member was added, and has never started.
    pub name: String,
    /// The addresses for other members.
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

impl Member {
    pub(crate) fn decode(value: &[u8]) -> Option<Self> {
        let member: Value = serde_json::from_slice(value).ok()?;
        Self::of_parts(member["id"].as_u64()?, &member, &member)
    }

    /// Combines what etcd calls the Raft attributes with those that the member has published.
    pub(crate) fn of_parts(id: u64, raft: &Value, published: &Value) -> Option<Self> {
        // etcd omits empty fields.
        let urls = |urls: &Value| {
            let urls = urls.as_array().into_iter().flatten();
            urls.map(|url| url.as_str().map(str::to_owned)).collect::<Option<_>>()
        };

        Some(Self {
            id,
            name: published["name"].as_str().unwrap_or_default().to_owned(),
            peer_urls: urls(&raft["peerURLs"])?,
            client_urls: urls(&published["clientURLs"])?,
            is_learner: raft["isLearner"].as_bool().unwrap_or(false),
        })
    }
}
