//! The replicated map of `map.rs` on tokio: it serves concurrent clients without blocking a thread.
//!
//! ```text
//! MAP_CLIENTS=127.0.0.1:7201 cargo run --example tokio -- 1 data/map1
//! nc 127.0.0.1 7201
//! ```
//!
//! A client sends the same lines as in `map.rs`, and gets the same responses.

#[allow(dead_code, reason = "this program has its own `main`")]
#[path = "map.rs"]
pub(crate) mod map;

use std::sync::Arc;

use raft_node::{Node, RequestError};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

use map::Map;

/// Writes a value, or reads one.
async fn execute(node: &Node<Map>, line: String) -> Result<Option<String>, RequestError> {
    if line.contains('=') {
        node.submit(line.into_bytes()).await
    } else {
        node.read_async(move |map| map.0.get(&line).cloned()).await
    }
}

async fn serve_client(node: Arc<Node<Map>>, mut client: TcpStream) -> std::io::Result<()> {
    let (reader, mut writer) = client.split();
    let mut lines = BufReader::new(reader).lines();

    while let Some(line) = lines.next_line().await? {
        let response = map::describe(execute(&node, line).await);
        writer.write_all(format!("{response}\n").as_bytes()).await?;
    }
    Ok(())
}

/// Accepts clients, and serves each one in its own task.
pub(crate) async fn serve(node: Arc<Node<Map>>, clients: TcpListener) -> std::io::Result<()> {
    loop {
        let (client, _) = clients.accept().await?;
        tokio::spawn(serve_client(Arc::clone(&node), client));
    }
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = Arc::new(map::start()?);
    let clients = TcpListener::bind(std::env::var("MAP_CLIENTS")?).await?;
    Ok(serve(node, clients).await?)
}
