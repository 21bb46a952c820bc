//! Tests `AsyncKv::run`, which the `async` feature adds.

#[allow(dead_code, unreachable_pub, reason = "each test file uses a part of it")]
mod fake;

use std::time::Duration;

use futures_lite::future::block_on;
use kv_client::{AsyncKv, Error, Options};

use crate::fake::Fake;

#[test]
fn a_closure_runs_with_the_blocking_client_and_may_return_a_guard() -> Result<(), Error> {
    let server = Fake::real_store();
    let options = Options { timeout: Duration::from_secs(30) };
    let ttl = Duration::from_mins(1);
    let kv = AsyncKv::with_options([server.address.as_str()], options)?;

    block_on(async {
        let lock = kv.run(move |kv| kv.lock("job", ttl)).await?;
        assert!(lock.is_held() && kv.count("job/").await? == 1);
        lock.release_async().await
    })
}
