//! The global allocator: mimalloc, without the alignment check where none is needed.

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_void;

use mimalloc::MiMalloc;
use shoal_world::memory::Collection;

/// Every block of mimalloc is aligned to a word.
const IMPLIED_ALIGNMENT: usize = size_of::<usize>();

// These are part of the library that `MiMalloc` links. Any thread may call them at any time.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut c_void;
    safe fn mi_collect(force: bool);
}

/// `MiMalloc` always calls `mi_malloc_aligned`, which adds some 25 instructions to the fast path of `mi_malloc`.
pub struct Allocator;

// SAFETY: `mi_malloc` returns null or a block of the requested size with `IMPLIED_ALIGNMENT`, and mimalloc frees and
// resizes a block in the same way whichever function allocated it. Everything else is delegated.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= IMPLIED_ALIGNMENT {
            mi_malloc(layout.size()).cast()
        } else {
            unsafe { MiMalloc.alloc(layout) }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        unsafe { MiMalloc.realloc(block, layout, new_size) }
    }
}

/// Returns unused pages to the system.
pub fn collect(collection: Collection) {
    mi_collect(collection == Collection::Process);
}
