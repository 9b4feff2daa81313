//! Whether a thread lives, as the kernel tells it: by the list of futexes that it looks through when a thread ends.

use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::SeqCst};

/// A thread, and the head of its list (`struct robust_list_head` of `linux/futex.h`), which is empty but for the
/// futex that it is at last. It lies on the board: a process that is killed for want of memory loses its own first.
#[repr(C, align(64))]
#[derive(Debug)]
pub(crate) struct Life {
    first: AtomicU64,
    offset: AtomicU64,
    last: AtomicU64,
    thread: AtomicU32,
}

impl Life {
    /// Is the calling thread's from now on. When that ends, by whatever, the kernel notes it here before any
    /// connection of its process is closed.
    pub fn begin(&'static self) {
        let address = |at: usize| u64::try_from(at).expect("64 bits");
        let head = std::ptr::from_ref(self);
        self.first.store(address(head.expose_provenance()), SeqCst); // an empty list ends where it begins
        self.offset.store(0, SeqCst);
        self.last.store(address(std::ptr::from_ref(&self.thread).expose_provenance()), SeqCst);
        let bytes = std::mem::offset_of!(Life, thread);
        // SAFETY: the list lives as long as the process. It takes the place of the C library's for this thread, which
        // knows of robust mutexes: Rust has none.
        let result = unsafe { libc::syscall(libc::SYS_set_robust_list, head, bytes) };
        // qemu-user lacks it, and then only the lease fences a server. That will do for tests, but not for a release build.
        let is_emulated = || cfg!(debug_assertions) && crate::sys::errno() == libc::ENOSYS;
        assert!(
            result == 0 || is_emulated(),
            "fencing needs set_robust_list(2), which this kernel or emulator refuses"
        );
        // SAFETY: takes no argument and cannot fail.
        let thread = unsafe { libc::syscall(libc::SYS_gettid) };
        self.thread.store(u32::try_from(thread).expect("a thread's id"), SeqCst);
    }

    /// Whether the thread has ended.
    pub fn is_over(&self) -> bool {
        self.thread.load(SeqCst) & libc::FUTEX_OWNER_DIED != 0
    }
}
