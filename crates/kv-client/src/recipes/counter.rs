//! Counters that many clients can update concurrently.

use kv_proto::{Compare, OperationReply, Put, Range, Revision, Transaction};

use crate::error::Error;
use crate::kv::Kv;

/// An integer counter, stored as text. A missing key counts as 0.
#[derive(Clone, Debug)]
pub struct Counter {
    kv: Kv,
    key: Vec<u8>,
}

impl Kv {
    /// Returns the counter at `key`.
    pub fn counter(&self, key: impl AsRef<[u8]>) -> Counter {
        Counter { kv: self.clone(), key: key.as_ref().to_vec() }
    }
}

impl Counter {
    /// Returns the value.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the value of the key is not an integer.
    pub fn get(&self) -> Result<i64, Error> {
        let pair = self.kv.get(&self.key)?;
        pair.map_or(Ok(0), |pair| number(&self.key, &pair.value))
    }

    /// Adds `amount`. Returns the new value and its revision, which serves as a fencing token.
    ///
    /// # Errors
    ///
    /// Same as [`Kv::put`]. Also fails if the value is not an integer or would overflow.
    pub fn add(&self, amount: i64) -> Result<(i64, Revision), Error> {
        // Guesses that the key is missing. The answer tells what is there.
        let (mut value, mut changed) = (0, Revision::ZERO);
        loop {
            let sum = i64::checked_add(value, amount)
                .ok_or_else(|| invalid(&self.key, format!("{value} + {amount} overflows")))?;
            let text = sum.to_string();
            let put = Put::new(&self.key, text.as_bytes());
            let add =
                Transaction::new([Compare::unchanged_since(&self.key, changed)], [put.into()])
                    .or_else([Range::key(self.key.clone()).into()]);
            let answer = self.kv.transaction(&add)?;
            if answer.reply.succeeded {
                return Ok((sum, answer.header.revision));
            }
            let found = match answer.reply.replies.into_iter().next() {
                Some(OperationReply::Range(range)) => range.kvs.into_iter().next(),
                _ => None,
            };
            (value, changed) = match found {
                Some(pair) => (number(&self.key, &pair.value)?, pair.mod_revision),
                None => (0, Revision::ZERO),
            };
        }
    }
}

fn number(key: &[u8], value: &[u8]) -> Result<i64, Error> {
    let number = str::from_utf8(value).ok().and_then(|text| text.trim().parse().ok());
    number.ok_or_else(|| invalid(key, format!("\"{}\" is not an integer", value.escape_ascii())))
}

fn invalid(key: &[u8], reason: impl std::fmt::Display) -> Error {
    let reason = format!("cannot update counter \"{}\": {reason}", key.escape_ascii());
    kv_proto::RpcError::invalid(reason).into()
}
