//! Keys whose list is larger than the memory that a node has for responses.

use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use etcd_messages::{RangeRequest, RangeResponse};
use kv_proto::Setting;

use crate::etcd::{Served, range};
use crate::{Cluster, http};

/// Together, the values fill several pages of the node, and more than the buffers of a socket.
pub const KEYS: usize = 120;

const VALUE_BYTES: usize = 100_000;

pub type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

pub fn pairs() -> Pairs {
    let pair = |at| (format!("key/{at:03}").into_bytes(), vec![at; VALUE_BYTES]);
    (0..u8::try_from(KEYS).unwrap()).map(pair).collect()
}

/// Stores the [`pairs`], and sets the lowest limit for responses.
pub fn filled(cluster: Cluster) -> Served {
    let served = Served::new(cluster);
    served.cluster.set(Setting::MaxAnswerMemory, 4 << 20);

    let mut client = served.cluster.client();
    for (key, value) in pairs() {
        client.put(&key, &value).unwrap();
    }
    served
}

/// Returns a request for all [`pairs`].
pub fn all() -> RangeRequest {
    range("key/", "key0")
}

pub fn pairs_of(response: &RangeResponse) -> Pairs {
    response.kvs.iter().map(|pair| (pair.key.to_vec(), pair.value.to_vec())).collect()
}

/// Requests all pairs as JSON, and reads no more than the head of the response.
pub fn begin_json(cluster: &Cluster) -> BufReader<TcpStream> {
    begin_json_of(cluster, r#"{"key":"a2V5Lw==","range_end":"a2V5MA=="}"#)
}

/// Like [`begin_json`], with another request body.
pub fn begin_json_of(cluster: &Cluster, body: &str) -> BufReader<TcpStream> {
    let address = cluster.client_address(1);
    // With HTTP/1.0, the body has no chunks.
    let head = format!("POST /v3/kv/range HTTP/1.0\r\nHost: {address}");
    let request = format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    let mut stream = BufReader::new(http::send(&address, &request));

    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        assert!(stream.read_line(&mut head).unwrap() > 0, "{head}");
    }
    assert!(head.contains(" 200 "), "{head}");
    stream
}

/// Reads the rest of the response to [`begin_json`], and returns its pairs.
pub fn finish_json(mut stream: impl Read) -> Pairs {
    let mut body = Vec::new();
    stream.read_to_end(&mut body).unwrap();
    let response: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert_eq!(response["count"], KEYS.to_string());

    let bytes = |text: &serde_json::Value| BASE64_STANDARD.decode(text.as_str().unwrap()).unwrap();
    let pairs = response["kvs"].as_array().unwrap().iter();
    pairs.map(|pair| (bytes(&pair["key"]), bytes(&pair["value"]))).collect()
}
