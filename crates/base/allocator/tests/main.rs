//! Measures the resident memory of this process, so this binary has only one test.
//!
//! It has its own `main`, because the usual harness starts a thread before the test can call
//! `share_one_arena`. That thread gets a second arena, which half of the later threads then use.

use std::hint::black_box;
use std::process::ExitCode;
use std::sync::Barrier;
use std::time::{Duration, Instant};
use std::{fs, thread};

use libtest_mimic::{Arguments, Trial};

#[global_allocator]
static ALLOCATOR: allocator::Counting = allocator::Counting;

const THREADS: usize = 8;

/// Less than an arena may keep at its end.
const BLOCK_BYTES: usize = 3 << 20;

fn main() -> ExitCode {
    allocator::share_one_arena();

    let test = Trial::test("threads_that_share_an_arena_leave_no_memory_behind", || {
        threads_that_share_an_arena_leave_no_memory_behind();
        Ok(())
    });
    let has_glibc = cfg!(all(target_os = "linux", target_env = "gnu"));
    libtest_mimic::run(&Arguments::from_args(), vec![test.with_ignored_flag(!has_glibc)])
        .exit_code()
}

fn resident_bytes() -> usize {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let (_, rest) = status.split_once("RssAnon:").unwrap();
    let kib: usize = rest.split_whitespace().next().unwrap().parse().unwrap();
    kib << 10
}

fn threads_that_share_an_arena_leave_no_memory_behind() {
    allocator::return_freed_memory();
    let before = resident_bytes();

    // Only threads that exist at the same time would get different arenas.
    let all_have_a_block = Barrier::new(THREADS);
    thread::scope(|scope| {
        for _ in 0..THREADS {
            scope.spawn(|| {
                let _block = black_box(vec![1_u8; BLOCK_BYTES]);
                all_have_a_block.wait();
            });
        }
    });

    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let kept = resident_bytes().saturating_sub(before);
        if kept < THREADS * BLOCK_BYTES / 2 {
            break;
        }

        assert!(Instant::now() < deadline, "{kept} bytes stay resident");
        thread::sleep(Duration::from_millis(50));
    }
}
