//! [`JsonTurns`]: keeps the conversions of JSON from delaying the small calls of their thread.
//!
//! A thread runs its ready tasks in order, and a lease renewal passes through about ten of those
//! *rounds*. JSON costs far more for each byte than protobuf, so a round with the large messages of
//! a thousand clients would be long. Only a limited number of bytes is converted in each round.

use tokio::sync::Semaphore;

use crate::etcd::basics::format::Format;

/// The bytes that a round converts. A larger message has a round for itself.
const ROUND_BYTES: u32 = 256 << 10;

/// A shorter message needs no turn.
const MIN_BYTES: usize = 4 << 10;

/// The turns of one thread.
#[derive(Debug)]
pub(crate) struct JsonTurns(Semaphore);

impl Default for JsonTurns {
    fn default() -> Self {
        Self(Semaphore::new(ROUND_BYTES as usize))
    }
}

impl JsonTurns {
    /// Waits until a message of this size may be converted, in order of arrival.
    pub(crate) async fn wait(&self, format: Format, size_bytes: impl FnOnce() -> usize) {
        if let Format::Json(_) = format
            && let bytes @ MIN_BYTES.. = size_bytes()
        {
            // In a box, so that the futures of gRPC's calls stay small.
            Box::pin(self.pass_round(bytes)).await;
        }
    }

    async fn pass_round(&self, bytes: usize) {
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX).min(ROUND_BYTES);
        let _turn = self.0.acquire_many(permits).await;
        tokio::task::yield_now().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;
    use crate::etcd::basics::paths::PUT;
    use crate::etcd::basics::schema::SCHEMA;

    #[tokio::test]
    async fn a_small_call_does_not_wait_for_all_large_conversions() {
        let format = Format::Json(SCHEMA.method(PUT).unwrap());
        let turns = Arc::new(JsonTurns::default());
        let converted = Arc::new(AtomicUsize::new(0));
        let convert = |bytes| {
            let turns = Arc::clone(&turns);
            let converted = Arc::clone(&converted);
            tokio::spawn(async move {
                turns.wait(format, || bytes).await;
                converted.fetch_add(1, Ordering::Relaxed)
            })
        };

        let large: Vec<_> = (0..1000).map(|_| convert(100_000)).collect();
        let before_small = convert(100).await.unwrap();

        assert!(before_small < 100, "{before_small}");
        for conversion in large {
            conversion.await.unwrap();
        }
    }
}
