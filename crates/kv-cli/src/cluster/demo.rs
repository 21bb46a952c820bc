//! `demo`: stops, restarts and partitions nodes, at the prompt of `kv-server demo`.

use std::env;
use std::io::{self, Read, Write};
use std::net::TcpStream;

use serde::Deserialize;

use crate::failure::Failure;
use crate::output::written;

/// The variable in which the demo gives its prompt `ADDRESS SECRET`.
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
    let send = || -> io::Result<Response> {
        let (mut stream, mut response) = (TcpStream::connect(address)?, Vec::new());
        stream.write_all(format!("{secret} {}\n", words.join(" ")).as_bytes())?;
        stream.read_to_end(&mut response)?;
        Ok(serde_json::from_slice(&response)?)
    };
    match send().map_err(|why| Failure::Usage(format!("the demo does not respond: {why}")))? {
        Response { error: Some(why), .. } => Err(Failure::Usage(why)),
        Response { message, .. } => written(writeln!(out, "{message}")),
    }
}
