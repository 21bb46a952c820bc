//! [`Counting`]: the system's allocator, with a count of the bytes in use.
//!
//! glibc's `mallinfo` has a similar number. But it visits every free block while it holds the lock
//! of an arena, and deleting keys can leave millions of those.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicIsize, Ordering::Relaxed};

/// A thread publishes its balance at this size, so that most allocations share no cache line.
const BATCH_BYTES: usize = 16 << 10;

static LIVE_BYTES: AtomicIsize = AtomicIsize::new(0);

/// Whether any thread has published its balance. The count cannot tell, because it may be zero.
static IS_COUNTING: AtomicBool = AtomicBool::new(false);

thread_local! {
    // Since Rust 1.93, `thread_local!` is guaranteed not to call the global allocator.
    static BALANCE: Balance = const { Balance { bytes: Cell::new(0) } };
}

/// Returns the bytes that are allocated and not yet freed, to within 16 KiB for each thread, or
/// `None` if the global allocator is not [`Counting`].
///
/// This includes unused capacity. It excludes the allocator's overhead and what C code allocates.
pub fn live_bytes() -> Option<u64> {
    // The count is negative if a thread has published the release of blocks whose allocation
    // another thread has not published yet.
    let bytes = u64::try_from(LIVE_BYTES.load(Relaxed)).unwrap_or(0);
    IS_COUNTING.load(Relaxed).then_some(bytes)
}

/// What a thread has allocated, minus what it has freed, since it last published that.
struct Balance {
    bytes: Cell<isize>,
}

impl Balance {
    #[inline]
    fn add(&self, bytes: isize) {
        let sum = self.bytes.get().wrapping_add(bytes);
        self.bytes.set(sum);
        if sum.unsigned_abs() >= BATCH_BYTES {
            self.publish();
        }
    }

    fn publish(&self) {
        LIVE_BYTES.fetch_add(self.bytes.take(), Relaxed);
        IS_COUNTING.store(true, Relaxed);
    }
}

impl Drop for Balance {
    fn drop(&mut self) {
        self.publish();
    }
}

/// Counts a block whose size has changed. A null pointer is a failure, which has changed nothing.
#[inline]
fn count(block: *mut u8, old_bytes: usize, new_bytes: usize) {
    if block.is_null() {
        return;
    }

    let bytes = new_bytes.wrapping_sub(old_bytes).cast_signed();
    // An exiting thread still frees memory after its balance is gone.
    if BALANCE.try_with(|balance| balance.add(bytes)).is_err() {
        LIVE_BYTES.fetch_add(bytes, Relaxed);
    }
}

/// The global allocator that [`live_bytes`] needs.
#[derive(Debug)]
pub struct Counting;

#[expect(unsafe_code, reason = "the trait is unsafe")]
// SAFETY: `System` gets every call unchanged, and `count` neither allocates nor panics.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same contract.
        let block = unsafe { System.alloc(layout) };
        count(block, 0, layout.size());
        block
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller has the same contract.
        let block = unsafe { System.alloc_zeroed(layout) };
        count(block, 0, layout.size());
        block
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller has the same contract, and the block is from `System`.
        let block = unsafe { System.realloc(block, layout, new_size) };
        count(block, layout.size(), new_size);
        block
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(block, layout.size(), 0);
        // SAFETY: the caller has the same contract, and the block is from `System`.
        unsafe { System.dealloc(block, layout) }
    }
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::sync::{Barrier, Mutex, mpsc};
    use std::thread;

    use super::*;

    #[global_allocator]
    static ALLOCATOR: Counting = Counting;

    /// The count is that of the whole process.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());

    /// Rounds away the memory of the test harness.
    fn live_mib() -> u64 {
        (live_bytes().unwrap_or(0) + (1 << 19)) >> 20
    }

    #[test]
    fn the_count_follows_every_call_and_outlives_threads() {
        let _turn = ONE_AT_A_TIME.lock();

        let mut block = black_box(vec![0_u8; 2 << 20]);
        assert_eq!(live_mib(), 2);
        block.reserve_exact(3 << 20);
        assert_eq!(live_mib(), 5);
        assert!(block.try_reserve_exact(1 << 62).is_err());
        assert_eq!(live_mib(), 5);
        drop(black_box(block));

        // None of these threads fills a batch.
        let allocate = |_| thread::spawn(|| vec![1_u8; 8 << 10]).join().unwrap();
        let blocks: Vec<_> = (0..128).map(allocate).collect();
        assert_eq!(live_mib(), 1);
        drop(blocks);
        assert_eq!(live_mib(), 0);
    }

    /// Without a count, the thread that returns freed memory does nothing.
    #[test]
    fn a_count_below_zero_is_reported_as_an_empty_heap() {
        const THREADS: usize = 64;
        let _turn = ONE_AT_A_TIME.lock();

        let (sender, blocks) = mpsc::channel();
        let may_exit = Barrier::new(THREADS + 1);
        let counted = thread::scope(|scope| {
            // These threads publish nothing until they exit, but this one frees their blocks.
            let allocate = || {
                sender.send(vec![1_u8; BATCH_BYTES / 2]).unwrap();
                may_exit.wait();
            };
            let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(allocate)).collect();
            blocks.iter().take(THREADS).for_each(drop);
            let counted = live_bytes();

            // Unlike the end of the scope, a join waits until the thread has published its balance.
            may_exit.wait();
            for thread in threads {
                thread.join().unwrap();
            }
            counted
        });
        assert_eq!(counted, Some(0));
    }
}
