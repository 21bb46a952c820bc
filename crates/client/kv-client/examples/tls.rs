//! Writes and reads a key over TLS, with a client certificate.
//!
//! `kv-server demo --secure` starts a cluster, and prints its endpoints and credentials:
//!
//! ```text
//! cargo run --features tls --example tls -- --endpoints HOST:PORT,... --credentials DIR
//! ```

use std::env;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use kv_client::tls::{ClientTls, KeyFiles, Options};
use kv_client::{Config, Kv};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let ["--endpoints", endpoints, "--credentials", credentials] = arguments[..] else {
        return Err("expected --endpoints HOST:PORT,... --credentials DIR".into());
    };

    // This file contains both the certificate and its key.
    let identity = Path::new(credentials).join("client.pem");
    let mut files = Options::default();
    files.identity = Some(KeyFiles::new(&identity, &identity));
    files.trusted_ca_file = Some(Path::new(credentials).join("ca.crt"));

    let mut config = Config::default().with_timeout(Duration::from_mins(1));
    config.tls = Some(ClientTls::load(files)?);
    let kv = Kv::with_config(endpoints.split(','), config)?;

    kv.put("colour", "green")?;
    let pair = kv.get("colour")?.ok_or("the key is missing")?;
    assert_eq!(String::from_utf8_lossy(&pair.value), "green");
    println!("wrote and read a key over TLS");
    Ok(())
}
