//! A program for the latest release that uses every public item of the embedded store.

use std::error::Error;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::path::Path;

use kv_server::kv_client::{AsyncKv, Kv};
use kv_server::{Embedded, EmbeddedError};

fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let temporary: Result<Embedded, EmbeddedError> = Embedded::temporary();
    let _: Kv = shared(temporary?).kv();

    let store: kv_server::embedded::Embedded = Embedded::open("data")?;
    store.kv().put("colour", "green")?;
    let _: AsyncKv = store.async_kv();
    let address: SocketAddr = store.address();
    let directory: &Path = store.data_dir();
    println!("{} is served at {address}", directory.display());
    let failure: Option<kv_server::embedded::EmbeddedError> = store.failure();
    if let Some(failure) = failure {
        return Err(failure.into());
    }
    store.stop()?;
    Ok(())
}

/// Programs keep a store in a static, or hand it to other threads.
fn shared<T: Debug + Send + Sync + 'static>(store: T) -> T {
    store
}
