//! The example `tokio`: many clients of one thread write and read at the same time.

#[allow(dead_code, reason = "the test has its own `main`")]
#[path = "../examples/tokio.rs"]
mod example;

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use raft_node::{Node, Settings};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};

const CLIENTS: usize = 100;

/// Sends a line, and returns the answer.
async fn ask(client: &mut BufReader<TcpStream>, line: &str) -> std::io::Result<String> {
    client.write_all(format!("{line}\n").as_bytes()).await?;
    let mut answer = String::new();
    client.read_line(&mut answer).await?;
    Ok(answer)
}

#[tokio::test]
async fn many_clients_write_and_read_on_one_thread() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let mut settings = Settings::new("map", 1, [(1, "127.0.0.1:0".to_owned())], dir.path());
    // On a busy machine, a sync can take longer than the default timeout.
    settings.timeout = Duration::from_mins(1);
    settings.log_file_bytes = Some(1 << 20);
    let node = Arc::new(Node::start(settings, example::map::Map::default())?);
    // This waits until the node leads.
    node.read(|_| ())?;

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(example::serve(node, listener));

    let clients = (0..CLIENTS).map(|number| {
        tokio::spawn(async move {
            let mut client = BufReader::new(TcpStream::connect(address).await?);
            for (line, answer) in [("=0", "nothing"), ("=1", "0"), ("", "1")] {
                let found = ask(&mut client, &format!("key{number}{line}")).await?;
                assert_eq!(found, format!("{answer}\n"));
            }
            Ok::<(), std::io::Error>(())
        })
    });

    // Spawn all clients before waiting for the first.
    for client in clients.collect::<Vec<_>>() {
        client.await??;
    }
    Ok(())
}
