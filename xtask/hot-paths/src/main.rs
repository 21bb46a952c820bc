//! The hot paths of a put and of a get. Each one runs alone, so that its instructions can be
//! counted.
//!
//! Without an argument, the program lists the paths with their name, number of steps and
//! description. With the name of a path, it runs the steps of that path twice: first to fill queues
//! and caches, then within [`counted`], the function that callgrind measures. Other threads are not
//! measured.
//!
//! `cargo xtask bench instructions` builds it, runs it and compares the counts.
//!
//! Reading order: [`paths`] is the list, [`samples`] creates the data, and [`stream`] replaces a
//! socket. `consensus`, `protocol`, `network`, `log` and `store` contain the paths, one crate of
//! the product each.
//!
//! # Copies of a value
//!
//! `valgrind --tool=dhat --mode=copy` shows where a whole node copies bytes. Every node copies a
//! value into the log entry, the log's sectors, the cache, and a segment of the state. A leader
//! that receives it through gRPC also copies it into the HTTP/2 stream for a retry, into the native
//! encoding for admission, and into the frame for each follower. TLS adds further copies.
//!
//! Responses and watch events share a value of 1 KiB or more with the cache. The cache does not
//! share the log entry, because one small value would then keep a whole transaction in memory.
//!
//! DHAT also counts a `memmove` in `peek_whole`, whose source and destination are the same. Do not
//! request a node's metrics under Valgrind 3.19, as `kv-cli status` does: the node then crashes,
//! because `rustix` reads the `vDSO` that Valgrind has unmapped.

mod consensus;
mod log;
mod network;
mod paths;
mod protocol;
mod samples;
mod store;
mod stream;

use std::process::ExitCode;

use paths::PATHS;

fn main() -> ExitCode {
    let Some(name) = std::env::args().nth(1) else {
        for path in PATHS {
            println!("{} {} {}", path.name, path.steps, path.meaning);
        }
        return ExitCode::SUCCESS;
    };
    let Some(path) = PATHS.iter().find(|path| path.name == name) else {
        eprintln!("hot-paths: there is no path `{name}`: without an argument, all are listed");
        return ExitCode::from(2);
    };

    // The first half of the steps warms up, and the second half is measured.
    let mut step = (path.start)(2 * path.steps);
    for _ in 0..path.steps {
        step();
    }
    counted(path.steps, &mut *step);
    ExitCode::SUCCESS
}

/// The measured function. `cargo xtask bench instructions` refers to it by name.
#[inline(never)]
fn counted(steps: u32, step: &mut dyn FnMut()) {
    for _ in 0..steps {
        step();
    }
}
