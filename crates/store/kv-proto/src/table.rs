//! The encoding of the store's small tables. An empty table has no bytes, as if it were missing.

use serde::Serialize;
use serde::de::DeserializeOwned;
use wire::codec;

use crate::error::RpcError;

pub(crate) fn encode<T: Serialize + Default + PartialEq>(table: &T) -> Result<Vec<u8>, RpcError> {
    let mut bytes = Vec::new();
    if *table != T::default() {
        codec::encode(&mut bytes, table)?;
    }
    Ok(bytes)
}

pub(crate) fn decode<T: DeserializeOwned + Default>(bytes: &[u8]) -> Option<T> {
    if bytes.is_empty() { Some(T::default()) } else { codec::decode_all(bytes).ok() }
}
