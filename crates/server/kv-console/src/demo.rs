//! The controls of `kv-server demo`. Only its nodes know where to send them.

use std::io::{self, Read, Write};
use std::net::TcpStream;

use serde::Deserialize;
use serde_json::Value;

use crate::failure::{Failure, Result};
use crate::node::{Node, Requests};

/// The environment variable in which a demo passes `ADDRESS SECRET` to its nodes and its prompt.
pub const DEMO_VARIABLE: &str = "QUORATE_DEMO";

/// The address and secret of the process that runs a demo: the value of [`DEMO_VARIABLE`].
#[derive(Clone)]
pub struct DemoControl(pub String);

#[derive(Deserialize)]
pub(crate) struct Control {
    command: String,
}

impl DemoControl {
    /// Sends the secret and a command on one line. The response is a JSON object.
    fn send(&self, command: &str) -> io::Result<Value> {
        let (address, secret) = self.0.split_once(' ').ok_or(io::ErrorKind::InvalidInput)?;
        let mut stream = TcpStream::connect(address)?;
        stream.write_all(format!("{secret} {command}\n").as_bytes())?;

        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        Ok(serde_json::from_slice(&response)?)
    }
}

impl std::fmt::Debug for DemoControl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DemoControl")
    }
}

pub(crate) fn control(node: &impl Node, Control { command }: &Control) -> Result {
    let demo = node.demo().ok_or(Failure::Unknown)?;
    node.require(kv_store::Need::Root)?;

    let response =
        demo.send(command).map_err(|why| Failure::Invalid(format!("the demo has ended: {why}")))?;
    match response["error"].as_str() {
        Some(why) => Err(Failure::Invalid(why.to_owned())),
        None => Ok(response),
    }
}

/// Returns the nodes that the demo has cut off. Outside a demo, there are none.
pub(crate) fn partitioned(node: &impl Node) -> Vec<u64> {
    // An empty command only queries the demo's state.
    let response = node.demo().and_then(|demo| demo.send("").ok()).unwrap_or_default();
    let ids = response["partitioned"].as_array().into_iter().flatten();
    ids.filter_map(|id| id.as_str()?.parse().ok()).collect()
}
