//! Identities for the puts of one connection. The bench repeats nothing: it measures their cost.

use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use kv_client::kv_proto::write_id::MAX_VALID_MILLIS;
use kv_client::kv_proto::{Feature, Rpc, RpcError, RpcReply, WriteId};
use kv_client::{Connection, ConnectionError, Deadline};

/// How long a time of the store is used for new identities.
const TIME_VALID: Duration = Duration::from_millis(MAX_VALID_MILLIS / 2);

/// The identities of one client.
pub(crate) struct Identities {
    client: u64,
    last_number: u64,
    until_millis: u64,
    asked_at: Instant,
}

impl Identities {
    /// Asks for the time of the store, and waits for the answer.
    pub(crate) fn new(
        connection: &mut Connection,
        deadline: &Deadline,
    ) -> Result<Self, ConnectionError> {
        let asked_at = Instant::now();
        let RpcReply::Time(Some(millis)) = connection.call(Rpc::Time, deadline)?.reply else {
            return Err(RpcError::LevelMissing(Feature::WriteIds).into());
        };
        let client = RandomState::new().hash_one(0);
        Ok(Self { client, last_number: 0, until_millis: millis + MAX_VALID_MILLIS, asked_at })
    }

    /// Returns true once whenever the time has to be asked for again.
    pub(crate) fn wants_time(&mut self, now: Instant) -> bool {
        let is_old = now.duration_since(self.asked_at) > TIME_VALID;
        if is_old {
            self.asked_at = now;
        }
        is_old
    }

    /// Notes the time of the store.
    pub(crate) fn learn_time(&mut self, millis: u64) {
        self.until_millis = millis + MAX_VALID_MILLIS;
    }

    /// Returns the next identity. `oldest` is the lowest earlier number without an answer.
    pub(crate) fn next(&mut self, oldest: Option<u64>) -> WriteId {
        self.last_number += 1;
        let Self { client, last_number: number, until_millis, .. } = *self;
        WriteId::new(client, number, oldest.unwrap_or(number), until_millis)
    }
}
