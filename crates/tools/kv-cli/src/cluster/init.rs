//! `init`: permits waiting nodes to create their cluster.

use std::io::Write;

use kv_client::kv_proto::ExitCode;
use kv_client::{Bootstrap, Client};
use serde_json::json;

use crate::failure::Failure;
use crate::output::{self, Format};

const WHO_MAY: &str = "present root's certificate or the node's own, or run 'kv-server resolve DIR \
    --bootstrap' on the node's machine";

pub(crate) fn run(client: &Client, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let outcome = client.bootstrap().map_err(|error| match error.exit_code() {
        ExitCode::NotPermitted => Failure::Client(error).with_advice(WHO_MAY),
        _ => Failure::Client(error),
    })?;

    let is_new = outcome == Bootstrap::Permitted;
    let text = if is_new { "the cluster has started" } else { "the cluster exists already" };
    output::result(out, format, text, &json!({ "permitted": is_new }))
}
