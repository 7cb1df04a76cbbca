//! The global allocator: mimalloc, and in the node process glibc's `malloc` for blocks of medium size.
//!
//! mimalloc has pages of 64 KiB to 4 MiB for each thread and size class, and one live block keeps its page resident.
//! Medium blocks are few and have many sizes, so their pages stay mostly empty. glibc merges free neighbours of any size
//! and returns them in units of 4 KiB, but only on request, which only the node process makes.

use std::alloc::{GlobalAlloc, Layout, System};
use std::ffi::c_void;
use std::sync::OnceLock;

use mimalloc::MiMalloc;
use shoal_world::memory::Collection;

/// Every block of mimalloc is aligned to a word.
const IMPLIED_ALIGNMENT: usize = size_of::<usize>();
/// Smaller blocks are frequent and need mimalloc's speed.
const MIN_MEDIUM_BYTES: usize = 1025;
/// mimalloc gives each larger block a page of its own.
const MAX_MEDIUM_BYTES: usize = 512 << 10;

/// Whether medium blocks come from glibc. The first such block fixes the choice.
static USES_GLIBC: OnceLock<bool> = OnceLock::new();

// These are part of the library that `MiMalloc` links. Any thread may call them at any time.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut c_void;
    safe fn mi_collect(force: bool);
}

pub struct Allocator;

// SAFETY: `is_in_glibc` always gives the same result for a size, so a block returns to the allocator that it came from.
// `mi_malloc` returns null or a block of the requested size with `IMPLIED_ALIGNMENT`, and mimalloc frees and resizes a
// block in the same way whichever function allocated it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if is_in_glibc(layout.size()) {
            unsafe { System.alloc(layout) }
        } else if layout.align() <= IMPLIED_ALIGNMENT {
            // `MiMalloc` always calls `mi_malloc_aligned`, which adds some 25 instructions.
            mi_malloc(layout.size()).cast()
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { if is_in_glibc(layout.size()) { System.alloc_zeroed(layout) } else { MiMalloc.alloc_zeroed(layout) } }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if is_in_glibc(layout.size()) {
            unsafe { System.dealloc(block, layout) }
        } else {
            unsafe { MiMalloc.dealloc(block, layout) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        match (is_in_glibc(layout.size()), is_in_glibc(new_size)) {
            (false, false) => unsafe { MiMalloc.realloc(block, layout, new_size) },
            (true, true) => unsafe { System.realloc(block, layout, new_size) },
            // SAFETY: the caller guarantees that the new layout is valid. Both blocks hold the copied length.
            _ => unsafe {
                let moved = self.alloc(Layout::from_size_align_unchecked(new_size, layout.align()));
                if !moved.is_null() {
                    moved.copy_from_nonoverlapping(block, layout.size().min(new_size));
                    self.dealloc(block, layout);
                }
                moved
            },
        }
    }
}

/// Takes medium blocks from glibc. It has no effect once such a block has been allocated. Call it before any thread starts.
pub fn prepare_node_process() {
    #[cfg(target_env = "gnu")]
    if USES_GLIBC.set(true).is_ok() {
        glibc::configure();
    }
}

/// Returns unused pages to the system.
pub fn collect(collection: Collection) {
    mi_collect(collection != Collection::Thread);
    #[cfg(target_env = "gnu")]
    if collection == Collection::Full {
        glibc::malloc_trim(0);
    }
}

#[inline]
fn is_in_glibc(size: usize) -> bool {
    matches!(size, MIN_MEDIUM_BYTES..=MAX_MEDIUM_BYTES) && *USES_GLIBC.get_or_init(|| false)
}

#[cfg(target_env = "gnu")]
mod glibc {
    use std::ffi::c_int;

    const M_TRIM_THRESHOLD: c_int = -1;
    const M_MMAP_THRESHOLD: c_int = -3;
    const M_ARENA_MAX: c_int = -8;
    /// Twice the largest medium block, so that the reuse of one needs no system call.
    const THRESHOLD_BYTES: c_int = 1 << 20;

    unsafe extern "C" {
        pub safe fn malloc_trim(padding: usize) -> c_int;
        safe fn mallopt(parameter: c_int, value: c_int) -> c_int;
        safe fn get_nprocs() -> c_int;
    }

    /// `malloc_trim` does not return the free end of a thread's arena. By default, there are eight arenas per core, and
    /// each end can grow to 64 MiB.
    pub fn configure() {
        mallopt(M_TRIM_THRESHOLD, THRESHOLD_BYTES);
        mallopt(M_MMAP_THRESHOLD, THRESHOLD_BYTES);
        mallopt(M_ARENA_MAX, (2 * get_nprocs()).clamp(2, 16));
    }
}
