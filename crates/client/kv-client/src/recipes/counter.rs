//! Counters that many clients can update concurrently.

use std::time::Duration;

use kv_proto::{Compare, OperationReply, Put, Range, Revision, Transaction};
use pacing::Backoff;

use crate::async_kv::AsyncKv;
use crate::background::{block_on, sleep, within};
use crate::config::Options;
use crate::counter_locks::Reading;
use crate::deadline::Deadline;
use crate::error::Error;
use crate::kv::Kv;

/// The pause after losing against another client. It doubles with each further loss.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
const LONGEST_PAUSE: Duration = Duration::from_millis(50);

/// An integer counter, stored as text. A missing key counts as 0.
#[derive(Clone, Debug)]
pub struct Counter(AsyncCounter);

/// The asynchronous form of [`Counter`].
#[derive(Clone, Debug)]
pub struct AsyncCounter {
    kv: AsyncKv,
    key: Vec<u8>,
}

impl Kv {
    /// Returns the counter at `key`.
    pub fn counter(&self, key: impl AsRef<[u8]>) -> Counter {
        Counter(self.0.counter(key))
    }
}

impl AsyncKv {
    /// Returns the counter at `key`.
    pub fn counter(&self, key: impl AsRef<[u8]>) -> AsyncCounter {
        AsyncCounter { kv: self.clone(), key: key.as_ref().to_vec() }
    }
}

impl Counter {
    /// Returns the value.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the value of the key is not an integer.
    pub fn get(&self) -> Result<i64, Error> {
        block_on(self.0.get())
    }

    /// Adds `amount`. Returns the new value and its revision, which serves as a fencing token.
    ///
    /// The callers of one client take turns, and different clients back off after a conflict.
    ///
    /// # Errors
    ///
    /// Same as [`Kv::put`]. Also fails if the value is not an integer or would overflow, and
    /// with [`Error::Unavailable`] if other updates come first until the timeout.
    pub fn add(&self, amount: i64) -> Result<(i64, Revision), Error> {
        block_on(self.0.add(amount))
    }
}

#[expect(clippy::missing_errors_doc, reason = "those of the blocking form")]
impl AsyncCounter {
    /// Returns the value.
    pub async fn get(&self) -> Result<i64, Error> {
        let pair = self.kv.get(&*self.key).await?;
        pair.map_or(Ok(0), |pair| number(&self.key, &pair.value))
    }

    /// Adds `amount`. Returns the new value and its revision, which serves as a fencing token.
    pub async fn add(&self, amount: i64) -> Result<(i64, Revision), Error> {
        let deadline = Deadline::after(self.kv.options().timeout);
        let ticket = self.kv.parts.counter_locks.ticket(self.kv.namespace.key(&self.key));
        let turn = within(deadline.allowed(), ticket.lock.lock()).await;
        let mut last = turn.ok_or_else(|| self.contended(&deadline))?;

        // Guesses that the previous caller's value is still there, or else that the key is missing.
        let mut expected =
            if last.value.checked_add(amount).is_some() { *last } else { Reading::MISSING };
        let mut is_guess = true;
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);

        loop {
            // A write that starts at the last moment would only end with an unknown outcome.
            let timeout = deadline.remaining().filter(|left| *left > deadline.allowed() / 10);
            let timeout = timeout.ok_or_else(|| self.contended(&deadline))?;

            match self.try_add(amount, expected, timeout).await? {
                Addition::Applied(sum) => {
                    *last = sum;
                    return Ok((sum.value, sum.revision));
                }
                Addition::Conflict(found) => expected = found,
            }

            // A wrong guess is retried immediately with the value that it has read. Only a conflict
            // on such a fresh value causes a pause, after which the value is a guess again.
            if !is_guess {
                sleep(backoff.next_wait().min(deadline.remaining().unwrap_or_default())).await;
            }
            is_guess = !is_guess;
        }
    }

    /// Adds `amount` with one compare-and-swap.
    async fn try_add(
        &self,
        amount: i64,
        expected: Reading,
        timeout: Duration,
    ) -> Result<Addition, Error> {
        let Reading { value, revision } = expected;
        let sum = value
            .checked_add(amount)
            .ok_or_else(|| invalid(&self.key, format!("{value} + {amount} overflows")))?;

        let text = sum.to_string();
        let put = Put::new(&self.key, text.as_bytes());
        let add = Transaction::new([Compare::unchanged_since(&self.key, revision)], [put.into()])
            .or_else([Range::key(self.key.clone()).into()]);

        let response = self.kv.and_options(Options { timeout }).transaction(&add).await?;
        if response.reply.succeeded {
            return Ok(Addition::Applied(Reading {
                value: sum,
                revision: response.header.revision,
            }));
        }

        let found = match response.reply.replies.into_iter().next() {
            Some(OperationReply::Range(range)) => range.kvs.into_iter().next(),
            _ => None,
        };
        let Some(pair) = found else { return Ok(Addition::Conflict(Reading::MISSING)) };
        let value = number(&self.key, &pair.value)?;
        Ok(Addition::Conflict(Reading { value, revision: pair.mod_revision }))
    }

    fn contended(&self, deadline: &Deadline) -> Error {
        Error::Unavailable {
            waited: deadline.allowed(),
            address: self.kv.parts.shared.endpoints().current().into(),
            reason: format!("other updates of \"{}\" used up the time", self.key.escape_ascii())
                .into(),
        }
    }
}

/// The outcome of one compare-and-swap, with the state of the counter afterwards.
enum Addition {
    Applied(Reading),
    Conflict(Reading),
}

fn number(key: &[u8], value: &[u8]) -> Result<i64, Error> {
    let number = str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| invalid(key, format!("\"{}\" is not an integer", value.escape_ascii())))
}

fn invalid(key: &[u8], reason: impl std::fmt::Display) -> Error {
    let reason = format!("cannot update counter \"{}\": {reason}", key.escape_ascii());
    kv_proto::RpcError::invalid(reason).into()
}
