//! Configures jemalloc, the global allocator, and makes it return unused memory.
//!
//! One live block keeps its slab resident. jemalloc's slabs have one to seven pages and are shared between threads, so the
//! few blocks that outlive a burst keep little of its memory.

use std::ffi::{CStr, c_char};
use std::ptr::null_mut;

use nix::libc::{self, c_ulong};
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

/// The number in the section's name makes it run before jemalloc's own constructor.
#[used]
#[unsafe(link_section = ".init_array.00101")]
static INITIALIZE: extern "C" fn() = initialize_without_huge_pages;

/// `thp:never` does not apply to jemalloc's metadata, which would take 2 MiB in each process on a host that always uses
/// huge pages. The process flag is set only briefly, because containers would inherit it.
extern "C" fn initialize_without_huge_pages() {
    const UNUSED: c_ulong = 0;
    // SAFETY: both options take only integers.
    let prctl = |option, value: c_ulong| unsafe { libc::prctl(option, value, UNUSED, UNUSED, UNUSED) };
    let is_changed = prctl(libc::PR_GET_THP_DISABLE, UNUSED) == 0 && prctl(libc::PR_SET_THP_DISABLE, 1) == 0;
    if is_changed {
        // SAFETY: `nallocx` initializes jemalloc and computes a size. The advice changes no contents. Linux applies it to
        // every mapping below the stack, and then reports the gaps as an error.
        unsafe {
            tikv_jemalloc_sys::nallocx(1, 0);
            libc::madvise(null_mut(), (&raw const is_changed).addr(), libc::MADV_NOHUGEPAGE);
        }
        prctl(libc::PR_SET_THP_DISABLE, 0);
    }
}

/// Returns unused pages to the system.
pub fn collect(collection: Collection) {
    run_command(c"thread.tcache.flush");
    if collection != Collection::Thread {
        run_command(PURGE_ALL_ARENAS);
    }
    // zstd and the C library itself use `malloc`.
    #[cfg(target_env = "gnu")]
    if collection == Collection::Full {
        // SAFETY: it releases only free memory, and any thread may call it.
        unsafe { libc::malloc_trim(0) };
    }
}

fn run_command(name: &CStr) {
    // SAFETY: the name is a C string, and jemalloc reads and writes no value through null pointers.
    let error = unsafe { tikv_jemalloc_sys::mallctl(name.as_ptr(), null_mut(), null_mut(), null_mut(), 0) };
    debug_assert_eq!(error, 0, "jemalloc rejects {name:?}");
}
