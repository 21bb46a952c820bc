//! Tests the end of leases.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use kv_client::kv_proto::{
    LeaseCommand, LeaseId, LeaseReply, Revision, Rpc, RpcError, RpcReply, Write,
};
use kv_client::{Kv, Options};

use crate::fake::{Fake, Play};

#[test]
fn a_revocation_is_sent_again_until_the_server_confirms_it() {
    let revocations = Arc::new(AtomicUsize::new(0));
    let counted = Arc::clone(&revocations);
    let server = Fake::single(move |call| {
        let Rpc::Write(bytes) = call else { return Play::Drop };
        let id = LeaseId::new(7);
        match Write::decode(bytes) {
            Ok(Write::Lease(LeaseCommand::Grant { ttl_millis, .. })) => {
                Play::At(Revision::FRESH, RpcReply::Lease(LeaseReply::Granted { id, ttl_millis }))
            }
            _ if counted.fetch_add(1, Ordering::SeqCst) == 0 => {
                Play::Fail(RpcError::LeadershipLost)
            }
            _ => Play::Fail(RpcError::LeaseNotFound { lease: id }),
        }
    });

    let options = Options { timeout: Duration::from_secs(30) };
    let kv = Kv::with_options([server.address.as_str()], options).expect("the address is valid");
    let lease = kv.lease(Duration::from_hours(1)).expect("it is granted");

    lease.revoke().expect_err("the server fails");
    assert!(!lease.is_alive(), "it may be revoked");

    for _ in 0..2 {
        lease.revoke().expect("the lease is gone");
        assert_eq!(revocations.load(Ordering::SeqCst), 2);
    }

    drop(lease);
    assert_eq!(revocations.load(Ordering::SeqCst), 2);
}
