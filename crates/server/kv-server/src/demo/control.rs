//! The commands that stop, restart and partition the nodes of a demo.
//!
//! The prompt and the nodes' consoles send them over loopback, as one line `SECRET COMMAND`. The
//! response is a JSON object with a `message` or an `error`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::nodes::Nodes;
use crate::system::random_key;

const MAX_LINE_BYTES: u64 = 256;
const TIMEOUT: Duration = Duration::from_secs(5);

const USAGE: &str =
    "expected stop, restart, partition, write or log, with a node's id or 'leader'; or heal";

/// The port for commands. Other local users can connect to it, but lack the secret.
pub(super) struct Control {
    listener: TcpListener,
    secret: String,
}

impl Control {
    pub(super) fn bind() -> io::Result<Self> {
        let secret = random_key()?.expose().to_owned();
        Ok(Self { listener: TcpListener::bind("127.0.0.1:0")?, secret })
    }

    /// Returns the value of [`kv_console::DEMO_VARIABLE`].
    pub(super) fn variable(&self) -> io::Result<String> {
        Ok(format!("{} {}", self.listener.local_addr()?, self.secret))
    }

    /// Executes commands on another thread, until the process exits.
    pub(super) fn serve(self, nodes: Arc<Mutex<Nodes>>) {
        thread::spawn(move || {
            for stream in self.listener.incoming().flatten() {
                // The sender may be the very node that its command has stopped.
                let _ = self.respond(&stream, &nodes);
            }
        });
    }

    fn respond(&self, mut stream: &TcpStream, nodes: &Mutex<Nodes>) -> io::Result<()> {
        stream.set_read_timeout(Some(TIMEOUT))?;
        let mut line = String::new();
        BufReader::new(stream.take(MAX_LINE_BYTES)).read_line(&mut line)?;
        let words: Vec<_> = line.split_whitespace().collect();

        // Digests are compared, so that the time of the comparison reveals nothing of the secret.
        let Some((secret, command)) = words.split_first() else { return Ok(()) };
        if Sha256::digest(*secret) != Sha256::digest(&self.secret) {
            return Ok(());
        }

        let mut nodes = nodes.lock().unwrap_or_else(PoisonError::into_inner);
        let response: Value = match execute(command, &mut nodes) {
            Ok(message) => json!({ "message": message, "partitioned": nodes.partitioned() }),
            Err(why) => json!({ "error": why }),
        };
        stream.write_all(response.to_string().as_bytes())
    }
}

/// All commands but `write` are idempotent: the page repeats one if its response was lost.
fn execute(command: &[&str], nodes: &mut Nodes) -> Result<String, String> {
    let [verb, node] = *command else {
        return match command {
            [] => Ok(nodes.describe()),
            ["heal"] => {
                nodes.partition(None);
                Ok("all nodes can reach each other".into())
            }
            _ => Err(USAGE.into()),
        };
    };
    if !matches!(verb, "stop" | "start" | "restart" | "partition" | "write" | "log") {
        return Err(USAGE.into());
    }

    let id = nodes.find(node)?;
    Ok(match verb {
        "stop" => {
            nodes.stop(id);
            format!("node {id} is stopped, as by a crash")
        }
        "partition" => {
            nodes.partition(Some(id));
            format!("node {id} is cut off from the others")
        }
        "log" => nodes.log(id)?,
        "write" => format!("node {id} was sent: {}", nodes.write(id)?),
        _ => {
            if verb == "restart" {
                nodes.stop(id);
            }
            nodes.start(id)?;
            format!("node {id} is running")
        }
    })
}
