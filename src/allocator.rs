//! Configures jemalloc, the global allocator, and makes it return unused memory.
//!
//! One live block keeps its slab resident. jemalloc's slabs have 4 to 28 KiB and are shared between threads, so the few
//! blocks that outlive a burst keep little of its memory.

use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

use shoal_world::memory::Collection;

/// - One arena for four cores, because each arena has partly used slabs of its own.
/// - No huge pages, with which each shim and log pump would hold some megabytes.
/// - No extra page for each large block.
const OPTIONS: &CStr = c"narenas_ratio:0.25,thp:never,cache_oblivious:false";
/// 4096 is `MALLCTL_ARENAS_ALL`.
const PURGE_ALL_ARENAS: &CStr = c"arena.4096.purge";

// SAFETY: jemalloc declares this weak symbol as a pointer to a C string, which `OPTIONS` is.
#[unsafe(export_name = "_rjem_malloc_conf")]
static MALLOC_CONF: &c_char = unsafe { &*OPTIONS.as_ptr() };

/// Returns unused pages to the system.
pub fn collect(collection: Collection) {
    run_command(c"thread.tcache.flush");
    if collection != Collection::Thread {
        run_command(PURGE_ALL_ARENAS);
    }
    // zstd and the C library itself use `malloc`.
    #[cfg(target_env = "gnu")]
    if collection == Collection::Full {
        unsafe extern "C" {
            safe fn malloc_trim(padding: usize) -> std::ffi::c_int;
        }
        malloc_trim(0);
    }
}

fn run_command(name: &CStr) {
    // SAFETY: the name is a C string, and jemalloc reads and writes no value through null pointers.
    let error = unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    debug_assert_eq!(error, 0, "jemalloc rejects {name:?}");
}
