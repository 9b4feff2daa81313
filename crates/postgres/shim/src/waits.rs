//! Marks the processes that wait for a page from storage, which PostgreSQL cannot tell from a local read (rule L110).

use std::sync::atomic::{AtomicBool, AtomicPtr, Ordering::Relaxed};

use crate::symbols;

/// A process's mark is found by the address of its wait event. That lies in its `PGPROC`, which is larger than this.
const STRIDE_BYTES: usize = 512;
const MARKS: usize = 1 << 20;

/// Memory that all children of the postmaster share; null in other programs.
static SHARED: AtomicPtr<AtomicBool> = AtomicPtr::new(std::ptr::null_mut());
/// The server's variable `my_wait_event_info`.
static OWN_EVENT: AtomicPtr<usize> = AtomicPtr::new(std::ptr::null_mut());

/// Called once, in the postmaster. If it fails, these waits count as local reads.
pub fn share() {
    let (access, flags) =
        (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_ANONYMOUS);
    // SAFETY: a new mapping, at an address that the kernel chooses.
    let memory = unsafe { libc::mmap(std::ptr::null_mut(), MARKS, access, flags, -1, 0) };
    if memory != libc::MAP_FAILED {
        SHARED.store(memory.cast(), Relaxed);
        OWN_EVENT
            .store(symbols::address(c"my_wait_event_info").unwrap_or_default().cast(), Relaxed);
    }
}

fn mark(event_address: usize) -> Option<&'static AtomicBool> {
    let shared = SHARED.load(Relaxed);
    // SAFETY: the index is inside the mapping, which is never removed.
    (!shared.is_null()).then(|| unsafe { &*shared.add(event_address / STRIDE_BYTES % MARKS) })
}

/// Runs a request for pages with this process marked.
pub fn for_storage<T>(request: impl FnOnce() -> T) -> T {
    // SAFETY: null, or a variable of the program.
    let own = unsafe { OWN_EVENT.load(Relaxed).as_ref() }.and_then(|address| mark(*address));
    own.inspect(|own| own.store(true, Relaxed));
    let outcome = request();
    own.inspect(|own| own.store(false, Relaxed));
    outcome
}

/// Whether the process whose wait event lies at this address is marked.
pub fn is_for_storage(event_address: usize) -> bool {
    mark(event_address).is_some_and(|mark| mark.load(Relaxed))
}
