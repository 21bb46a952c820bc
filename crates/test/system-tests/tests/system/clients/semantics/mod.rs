//! The rules of the native protocol that need a crash or much time. The others are in
//! `kv-server/tests/in_process/semantics`.

mod identities;
mod long;
