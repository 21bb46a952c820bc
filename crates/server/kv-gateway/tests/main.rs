//! The gateway behind real sockets, with a function in place of the node.

mod client;
mod health;
mod hostile;
mod metrics;
#[allow(unreachable_pub, reason = "`kv-testkit` exports this reader")]
mod text_format;
mod threads;
