//! Returns the buffers of WAL segments to the system when they are freed.
//!
//! Any of a replica's fetching threads may rebuild a segment. By default glibc stops mapping a size once it has seen it
//! freed, and each thread's arena then keeps a segment or two.

/// Allocations of this size are mapped on their own. Those on the paths of commits and reads are smaller.
const MAPPED_BYTES: libc::c_int = 8 << 20;

/// Configures this process's allocator.
pub(crate) fn configure() {
    // SAFETY: `mallopt` takes no pointers, and glibc changes its settings under the main arena's lock.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MAPPED_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, MAPPED_BYTES);
    }
}
