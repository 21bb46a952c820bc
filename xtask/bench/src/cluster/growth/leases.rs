//! The cases of many keys on a lease, and of many leases.

use std::iter;

use etcd_messages::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseLeasesRequest, LeaseRevokeRequest,
    LeaseTimeToLiveRequest,
};
use xtask::failure::Failure;

use super::trial::{Case, Measured, Trial, exchange};

pub(super) const CASES: &[Case] = &[
    ("lease with N keys: attach N", 5000, attach),
    ("lease with N keys: renew N times", 5000, renew),
    ("lease with N keys: time to live, with keys", 16_000, list_keys),
    ("lease with N keys: revoke", 16_000, revoke),
    ("N leases with a key: list", 110_000, list),
];

const LEASE: i64 = 1;

fn grant(id: i64) -> LeaseGrantRequest {
    LeaseGrantRequest { id, ttl: 3600 }
}

fn prepare(trial: &mut Trial<'_>, keys: usize) -> Result<(), Failure> {
    trial.call("Lease/LeaseGrant", &grant(LEASE))?;
    trial.fill(keys, |_| LEASE)
}

fn attach(trial: &mut Trial<'_>, size: usize) -> Measured {
    prepare(trial, size)?;
    trial.time(|trial| trial.fill(size, |_| LEASE))
}

fn renew(trial: &mut Trial<'_>, size: usize) -> Measured {
    prepare(trial, size)?;

    let renewals = iter::repeat_n(LeaseKeepAliveRequest { id: LEASE }, size);
    trial.with_stream("Lease/LeaseKeepAlive", |trial, stream| {
        trial.time(|_| exchange::<()>(stream, renewals).map(drop))
    })
}

fn list_keys(trial: &mut Trial<'_>, size: usize) -> Measured {
    prepare(trial, size)?;
    trial.time_call("Lease/LeaseTimeToLive", &LeaseTimeToLiveRequest { id: LEASE, keys: true })
}

fn revoke(trial: &mut Trial<'_>, size: usize) -> Measured {
    prepare(trial, size)?;
    trial.time_call("Lease/LeaseRevoke", &LeaseRevokeRequest { id: LEASE })
}

fn list(trial: &mut Trial<'_>, size: usize) -> Measured {
    let lease_of = |number| (number as u64 + 1).cast_signed();
    let grants: Vec<_> = (0..size).map(lease_of).map(grant).collect();
    trial.call_all("Lease/LeaseGrant", &grants)?;
    trial.fill(size, lease_of)?;

    trial.time_call("Lease/LeaseLeases", &LeaseLeasesRequest {})
}
