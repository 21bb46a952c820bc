//! What ten thousand concurrent calls and watches cost a program that uses the asynchronous client.

use std::process::Command;
use std::{env, fs};

use kv_client::{AsyncKv, Options, Watch};
use kv_testkit::{Cluster, TIMEOUT, run};

const COUNT: usize = 10_000;

/// Makes this test program act as the client of these nodes.
const ENDPOINTS: &str = "MANY_FUTURES_ENDPOINTS";

#[test]
fn ten_thousand_calls_and_watches_take_at_most_8_threads_and_10_descriptors() {
    if let Ok(endpoints) = env::var(ENDPOINTS) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        return runtime.block_on(call_and_watch(&endpoints));
    }

    let cluster = Cluster::start(3);
    // The client runs in its own process, so that the other tests' threads and files do not count.
    let mut client = Command::new(env::current_exe().unwrap());
    client.args(["many_futures::", "--test-threads=1", "--nocapture"]);
    let (code, stdout, stderr) = run(client.env(ENDPOINTS, cluster.endpoints().join(",")));
    assert!(code == Some(0) && stdout.contains("descriptors at most"), "{stdout}{stderr}");
    println!("{stdout}");
}

async fn call_and_watch(endpoints: &str) {
    let options = Options { timeout: 4 * TIMEOUT };
    let kv = AsyncKv::with_options(endpoints.split(','), options).unwrap();

    // The standard streams and the listing itself count, but not what the test runner passes on.
    let inherited = fs::read_dir("/proc/self/fd").unwrap().count() - 4;
    let mut peaks = [0; 2];
    let mut measure = |number: usize| {
        if !number.is_multiple_of(100) {
            return;
        }
        for (peak, dir) in peaks.iter_mut().zip(["/proc/self/task", "/proc/self/fd"]) {
            *peak = fs::read_dir(dir).unwrap().count().max(*peak);
        }
    };

    let watch = |number| {
        let kv = kv.clone();
        tokio::spawn(async move { kv.watch(Watch::key(format!("key/{number}"))).await.unwrap() })
    };
    let mut readers = Vec::new();
    for (number, task) in (0..COUNT).map(watch).collect::<Vec<_>>().into_iter().enumerate() {
        let mut watcher = task.await.unwrap();
        readers.push(tokio::spawn(async move { (watcher.recv().await, watcher) }));
        measure(number);
    }

    let put = |number| {
        let kv = kv.clone();
        tokio::spawn(async move { kv.put(format!("key/{number}"), "").await.unwrap() })
    };
    let puts: Vec<_> = (0..COUNT).map(put).collect();
    for (number, (put, reader)) in puts.into_iter().zip(readers).enumerate() {
        let revision = put.await.unwrap();
        let (event, _) = reader.await.unwrap();
        assert_eq!(event.unwrap().unwrap().kv.mod_revision, revision);
        measure(number);
    }

    let threads = peaks[0];
    let descriptors = peaks[1] - inherited;
    println!("{threads} threads and {descriptors} descriptors at most");
    assert!(threads <= 8 && descriptors <= 10);
}
