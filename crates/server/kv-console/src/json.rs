//! The JSON forms of what JavaScript cannot hold in a string or a number.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kv_proto::Revision;
use serde::de::Error;
use serde::{Deserialize, Deserializer};

/// Bytes in a request, written in base64.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bytes(pub(crate) Vec<u8>);

/// A revision or an id in a request, written as a decimal string: a number would lose digits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Number(pub(crate) u64);

impl Number {
    pub(crate) fn revision(self) -> Revision {
        Revision::new(self.0)
    }
}

impl<'de> Deserialize<'de> for Bytes {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        BASE64_STANDARD.decode(String::deserialize(deserializer)?).map(Self).map_err(Error::custom)
    }
}

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map(Self).map_err(Error::custom)
    }
}

/// Writes bytes for a response.
pub(crate) fn base64(bytes: &[u8]) -> String {
    BASE64_STANDARD.encode(bytes)
}
