//! Reads a living etcd through its JSON interface, which every version since 3.4 has.

use std::time::Duration;

use addresses::Address;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use ureq::Agent;

use super::source::{Lease, Pair, Selection, Source, TakePair};
use crate::failure::Failure;

/// Longest time for one answer. Filtering millions of keys takes etcd seconds.
const TIMEOUT: Duration = Duration::from_mins(1);

/// An answer should have about this many bytes.
const PAGE_BYTES: usize = 4 << 20;

const MOST_PAIRS: usize = 10_000;

/// etcd itself limits an answer to 2 GiB.
const MOST_BYTES: u64 = 2 << 30;

/// `OUT_OF_RANGE`: the requested revision was compacted.
const OUT_OF_RANGE: u32 = 11;

/// The key and the range end that stand for all keys: one zero byte, in base64.
const ALL: &str = "AA==";

/// A living etcd.
pub(super) struct Etcd {
    agent: Agent,
    /// As `http://HOST:PORT`.
    url: String,
}

#[derive(Serialize)]
struct RangeRequest {
    key: String,
    range_end: &'static str,
    limit: usize,
    revision: u64,
    min_mod_revision: u64,
    keys_only: bool,
    count_only: bool,
}

#[derive(Deserialize)]
struct RangeAnswer {
    header: Header,
    #[serde(default)]
    kvs: Vec<KeyValue>,
    #[serde(default)]
    more: bool,
}

#[derive(Deserialize)]
struct Header {
    #[serde(default, deserialize_with = "number")]
    revision: i64,
}

#[derive(Deserialize)]
struct KeyValue {
    #[serde(deserialize_with = "bytes")]
    key: Vec<u8>,
    #[serde(default, deserialize_with = "bytes")]
    value: Vec<u8>,
    #[serde(default, deserialize_with = "number")]
    create_revision: i64,
    #[serde(default, deserialize_with = "number")]
    mod_revision: i64,
    #[serde(default, deserialize_with = "number")]
    version: i64,
    #[serde(default, deserialize_with = "number")]
    lease: i64,
}

#[derive(Deserialize)]
struct LeasesAnswer {
    #[serde(default)]
    leases: Vec<LeaseStatus>,
}

#[derive(Deserialize)]
struct LeaseStatus {
    #[serde(rename = "ID", default, deserialize_with = "number")]
    id: i64,
}

#[derive(Serialize)]
struct TimeToLiveRequest {
    #[serde(rename = "ID")]
    id: String,
}

#[derive(Deserialize)]
struct TimeToLiveAnswer {
    /// Missing if the lease has just ended.
    #[serde(rename = "grantedTTL", default, deserialize_with = "number")]
    granted_seconds: i64,
}

#[derive(Deserialize)]
struct Names {
    #[serde(default, alias = "users", alias = "roles")]
    names: Vec<String>,
}

/// An error. Some versions call the text `error`.
#[derive(Default, Deserialize)]
struct Refusal {
    #[serde(default)]
    code: u32,
    #[serde(default)]
    message: String,
    #[serde(default)]
    error: String,
}

impl Etcd {
    /// Prepares to read the etcd whose clients connect to `address`. Opens no connection yet.
    pub(super) fn new(address: &str) -> Result<Self, Failure> {
        let address = address.trim();
        if address.starts_with("https://") {
            return Err(Failure::Usage(
                "cannot connect to etcd over TLS: save a snapshot with 'etcdctl snapshot save \
                 FILE', and import it with --from-snapshot FILE"
                    .into(),
            ));
        }
        let address = address.strip_prefix("http://").unwrap_or(address).trim_end_matches('/');
        let address: Address =
            address.parse().map_err(|error| Failure::Usage(format!("--from-etcd: {error}")))?;
        let config = Agent::config_builder()
            .timeout_global(Some(TIMEOUT))
            // The sentence of an error is in the body.
            .http_status_as_error(false)
            .proxy(None)
            .build();
        Ok(Self { agent: Agent::new_with_config(config), url: format!("http://{address}") })
    }

    /// Returns the answer, or the error with which etcd refused the request.
    fn ask<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
    ) -> Result<Result<T, Refusal>, Failure> {
        let url = format!("{}/v3/{path}", self.url);
        let failed = |error: ureq::Error| {
            Failure::Source(format!("request to etcd at {} failed: {error}", self.url))
        };
        let mut answer = self.agent.post(&url).send_json(request).map_err(failed)?;
        let is_done = answer.status().is_success();
        let body = answer.body_mut().with_config().limit(MOST_BYTES);
        if is_done {
            body.read_json().map(Ok).map_err(failed)
        } else {
            Ok(Err(body.read_json().unwrap_or_default()))
        }
    }

    fn refused(&self, refusal: &Refusal) -> Failure {
        let Refusal { message, error, .. } = refusal;
        let text = if message.is_empty() { error } else { message };
        let text = if text.is_empty() { "no reason given" } else { text };
        // etcd's message when authentication is enabled and a request carries no token.
        let remedy = if text.contains("user name is empty") {
            "; it requires authentication, so save a snapshot with 'etcdctl --user NAME snapshot \
             save FILE', and import it with --from-snapshot FILE"
        } else {
            ""
        };
        Failure::Source(format!("etcd at {} rejected the read: {text}{remedy}", self.url))
    }
}

impl Source for Etcd {
    fn revision(&mut self) -> Result<u64, Failure> {
        let request = RangeRequest::all(0, Selection { at: 0, since: 0, keys_only: true });
        let answer =
            self.ask::<RangeAnswer>("kv/range", &RangeRequest { count_only: true, ..request });
        let answer = answer?.map_err(|refusal| self.refused(&refusal))?;
        Ok(answer.header.revision.cast_unsigned())
    }

    fn pairs(
        &mut self,
        selected: Selection,
        take: &mut TakePair<'_>,
    ) -> Result<Option<()>, Failure> {
        let mut request = RangeRequest::all(100, selected);
        loop {
            let answer = match self.ask::<RangeAnswer>("kv/range", &request)? {
                Ok(answer) => answer,
                Err(Refusal { code: OUT_OF_RANGE, .. }) => return Ok(None),
                Err(refusal) => return Err(self.refused(&refusal)),
            };
            let last = answer.kvs.last().map(|pair| [&pair.key, &b"\0"[..]].concat());
            let bytes: usize = answer.kvs.iter().map(|it| it.key.len() + it.value.len() + 64).sum();
            for pair in answer.kvs {
                take(pair.into())?;
            }
            let Some(next) = last.filter(|_| answer.more) else { return Ok(Some(())) };
            request.key = STANDARD.encode(next);
            request.limit = (request.limit * PAGE_BYTES / bytes).clamp(1, MOST_PAIRS);
        }
    }

    fn leases(&mut self) -> Result<Vec<Lease>, Failure> {
        let answer = self.ask::<LeasesAnswer>("lease/leases", &serde_json::json!({}))?;
        let answer = answer.map_err(|refusal| self.refused(&refusal))?;
        let mut leases = Vec::new();
        for LeaseStatus { id } in answer.leases {
            let request = TimeToLiveRequest { id: id.to_string() };
            let answer = self.ask::<TimeToLiveAnswer>("lease/timetolive", &request)?;
            let granted = answer.map_err(|refusal| self.refused(&refusal))?.granted_seconds;
            if let Ok(ttl_seconds @ 1..) = u64::try_from(granted) {
                leases.push(Lease { id: id.cast_unsigned(), ttl_seconds });
            }
        }
        Ok(leases)
    }

    fn users_and_roles(&mut self) -> (usize, usize) {
        let count = |path| match self.ask::<Names>(path, &serde_json::json!({})) {
            Ok(Ok(list)) => list.names.len(),
            Ok(Err(_)) | Err(_) => 0,
        };
        (count("auth/user/list"), count("auth/role/list"))
    }
}

impl RangeRequest {
    fn all(limit: usize, selected: Selection) -> Self {
        Self {
            key: ALL.into(),
            range_end: ALL,
            limit,
            revision: selected.at,
            min_mod_revision: selected.since,
            keys_only: selected.keys_only,
            count_only: false,
        }
    }
}

impl From<KeyValue> for Pair {
    fn from(pair: KeyValue) -> Self {
        Self {
            key: pair.key,
            value: pair.value,
            created: pair.create_revision.cast_unsigned(),
            modified: pair.mod_revision.cast_unsigned(),
            version: pair.version.cast_unsigned(),
            lease: pair.lease.cast_unsigned(),
        }
    }
}

/// Decodes a 64-bit number, which etcd writes as a string.
fn number<'de, D: Deserializer<'de>>(from: D) -> Result<i64, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Number {
        Text(String),
        Number(i64),
    }
    match Number::deserialize(from)? {
        Number::Text(text) => text.parse().map_err(serde::de::Error::custom),
        Number::Number(number) => Ok(number),
    }
}

fn bytes<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    let text = String::deserialize(from)?;
    STANDARD.decode(text).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_read_as_etcd_writes_it() {
        let answer = r#"{"header":{"cluster_id":"14841639068965178418","revision":"7"},
            "kvs":[{"key":"YQ==","create_revision":"5","mod_revision":"6","version":"2",
            "value":"AP8=","lease":"-3"},{"key":"Yg==","mod_revision":7}],"more":true,
            "count":"3"}"#;
        let answer: RangeAnswer = serde_json::from_str(answer).expect("it is an answer");
        assert_eq!((answer.header.revision, answer.more), (7, true));
        let pairs: Vec<Pair> = answer.kvs.into_iter().map(Pair::from).collect();
        let a = Pair {
            key: b"a".to_vec(),
            value: b"\0\xff".to_vec(),
            created: 5,
            modified: 6,
            version: 2,
            lease: u64::MAX - 2,
        };
        let b = Pair { key: b"b".to_vec(), modified: 7, ..Pair::default() };
        assert_eq!(pairs, [a, b]);
    }

    #[test]
    fn an_address_is_taken_as_people_write_it() {
        for address in ["db:2379", "http://db:2379", " http://db:2379/ "] {
            assert_eq!(Etcd::new(address).expect("it is right").url, "http://db:2379", "{address}");
        }
        let error = Etcd::new("https://db:2379").err().expect("it has TLS");
        assert!(error.to_string().contains("--from-snapshot"), "{error}");
        assert!(Etcd::new("db").is_err());
    }
}
