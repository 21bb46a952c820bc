//! Tells every member how far the archive reaches.
//!
//! The members then retain the entries that it lacks, so that the follower can change to any of
//! them. And they export its age, which an archiver that has died could not.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use kv_client::Consistency;
use kv_client::kv_proto::log_feed::LogCall;
use log::debug;

use super::cluster::Cluster;
use super::status::Status;
use crate::failure::Failure;

const INTERVAL: Duration = Duration::from_secs(1);

/// Each member has a thread, so that one that hangs delays no other.
pub(super) fn run(cluster: &Cluster, status: &Status) {
    thread::scope(|scope| {
        let mut threads = BTreeMap::new();
        loop {
            // An archiver that stands by has nothing to report.
            let addresses = status.archived().map(|_| cluster.addresses()).unwrap_or_default();
            for address in addresses {
                threads.entry(address.clone()).or_insert_with(|| {
                    scope.spawn(move || {
                        if let Err(failure) = report_to(&address, cluster, status) {
                            debug!("cannot report: {failure}");
                            status.sleep(INTERVAL);
                        }
                    })
                });
            }
            if !status.sleep(INTERVAL / 10) {
                return;
            }
            threads.retain(|_, thread| !thread.is_finished());
        }
    });
}

fn report_to(address: &str, cluster: &Cluster, status: &Status) -> Result<(), Failure> {
    let mut connection = cluster.connect(address)?;
    loop {
        let mut call = LogCall::default();
        call.consistency = Consistency::Stale;
        call.archived = status.archived();
        cluster.read(address, &mut connection, call)?;
        cluster.learn_members(address, &mut connection)?;
        cluster.renew_login(address, &mut connection);
        if !status.sleep(INTERVAL) || !cluster.addresses().iter().any(|it| it == address) {
            return Ok(());
        }
    }
}
