//! `demo`: stops, restarts and partitions nodes, at the prompt of `kv-server demo`.

use std::env;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use serde::Deserialize;

use crate::failure::Failure;
use crate::output::written;

/// The environment variable in which the demo passes `ADDRESS SECRET` to its prompt.
const VARIABLE: &str = "QUORATE_DEMO";

#[derive(Deserialize)]
struct Response {
    #[serde(default)]
    message: String,
    error: Option<String>,
}

/// Passes the words to the demo, which checks them.
pub(crate) fn run(words: &[String], out: &mut impl Write) -> Result<(), Failure> {
    let variable = env::var(VARIABLE).unwrap_or_default();
    let (address, secret) = variable.split_once(' ').ok_or_else(|| {
        Failure::Usage("this command works only at the prompt of 'kv-server demo'".into())
    })?;

    match send(address, secret, words) {
        Ok(Response { error: Some(why), .. }) => Err(Failure::Usage(why)),
        Ok(Response { message, .. }) => written(writeln!(out, "{message}")),
        Err(why) => Err(Failure::Usage(format!("the demo does not respond: {why}"))),
    }
}

/// Sends one line, and reads JSON until the demo closes the connection.
fn send(address: &str, secret: &str, words: &[String]) -> io::Result<Response> {
    let mut stream = TcpStream::connect(address)?;
    stream.write_all(format!("{secret} {}\n", words.join(" ")).as_bytes())?;

    let mut response = Vec::new();
    stream.read_to_end(&mut response)?;
    Ok(serde_json::from_slice(&response)?)
}
