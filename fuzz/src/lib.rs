//! The parts that the fuzz targets share: the entry for libFuzzer, seeds, the mutator and the stack limit.
//!
//! A target is a file in `src/bin`. It tests one decoder, or several entry points:
//!
//! ```ignore
//! shoal_fuzz::target!(seeds: [b"one input", b"another"], |bytes| shoal_part::fuzz(bytes));
//! shoal_fuzz::entry_points!(query => QUERIES, response => responses());
//! ```

pub mod mutator;
pub mod peer;
pub mod sandbox;

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::sync::LazyLock;

use base64::Engine as _;
pub use libfuzzer_sys;
pub use shoal_world::threads::STACK_BYTES;
use tokio::runtime::{Builder, Runtime};

/// The stack of a decoder target in the optimized build. It is small, so that short inputs find unbounded recursion.
pub const DECODER_STACK_BYTES: usize = 256 << 10;
/// Variable with the directory that seeds are written to, instead of fuzzing.
const SEEDS: &str = "FUZZ_SEEDS";
/// Variable with the file that holds the current input.
const LAST_INPUT: &str = "FUZZ_LAST_INPUT";

/// Defines a decoder target. `seeds` iterates over the first inputs. The closure gets an input and fails by a panic.
#[macro_export]
macro_rules! target {
    (seeds: $seeds:expr, |$bytes:ident| $run:expr) => {
        $crate::target!(
            init: $crate::begin($crate::decoder_stack($crate::DECODER_STACK_BYTES), || $crate::owned($seeds)),
            |$bytes| $run
        );
    };
    (init: $init:expr, |$bytes:ident| $run:expr) => {
        $crate::libfuzzer_sys::fuzz_target!(init: $init, |$bytes: &[u8]| {
            $crate::record($bytes);
            $run
        });
        $crate::libfuzzer_sys::fuzz_mutator!(|data: &mut [u8], size: usize, max_size: usize, seed: u32| {
            $crate::mutator::repeat(data, size, max_size, seed)
                .unwrap_or_else(|| $crate::libfuzzer_sys::fuzzer_mutate(data, size, max_size))
        });
    };
}

/// Defines a target from pairs of a function and its seeds. The first byte of an input selects the function. By default
/// it runs in the [`sandbox`] on a node's stack size. Add new pairs at the end, so that a corpus keeps its meaning.
#[macro_export]
macro_rules! entry_points {
    (stack: $stack:expr, $(setup: $setup:expr,)? [$($run:expr => $seeds:expr),+ $(,)?]) => {
        const ENTRY_POINTS: &[fn(&[u8])] = &[$($run),+];
        $crate::target!(
            init: {
                $crate::begin($stack, || $crate::numbered(vec![$($crate::owned($seeds)),+]));
                $($setup;)?
            },
            |bytes| $crate::dispatch(ENTRY_POINTS, bytes)
        );
    };
    ($($run:expr => $seeds:expr),+ $(,)?) => {
        $crate::entry_points!(stack: $crate::STACK_BYTES, setup: $crate::sandbox::enter(), [$($run => $seeds),+]);
    };
}

/// Runs before the first input.
pub fn begin(stack_bytes: usize, seeds: impl FnOnce() -> Vec<Vec<u8>>) {
    if let Some(directory) = std::env::var_os(SEEDS) {
        write_seeds(Path::new(&directory), &seeds());
        std::process::exit(0);
    }
    // A Rust program does this before `main`, but libFuzzer has its own `main`.
    // SAFETY: no handler is installed.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_IGN) };
    limit_stack(stack_bytes);
}

/// Returns `optimized_bytes`, or a node's stack size in the quick build.
pub fn decoder_stack(optimized_bytes: usize) -> usize {
    if option_env!("FUZZ_PROFILE") == Some("quick") { STACK_BYTES } else { optimized_bytes }
}

/// Saves the input before it runs. libFuzzer cannot save it after a stack overflow on another thread.
pub fn record(bytes: &[u8]) {
    static FILE: LazyLock<Option<File>> =
        LazyLock::new(|| std::env::var_os(LAST_INPUT).map(|path| File::create(path).expect("the file is created")));
    if let Some(file) = &*FILE {
        file.write_all_at(bytes, 0).and_then(|()| file.set_len(bytes.len() as u64)).expect("the input is written");
    }
}

/// Calls the function that the first byte selects with the remaining bytes.
pub fn dispatch(functions: &[fn(&[u8])], bytes: &[u8]) {
    if let Some((first, rest)) = bytes.split_first()
        && let Some(run) = functions.get(usize::from(*first))
    {
        run(rest);
    }
}

/// Prefixes each seed with the position of its group, for [`dispatch`].
pub fn numbered(groups: Vec<Vec<Vec<u8>>>) -> Vec<Vec<u8>> {
    let mut all = Vec::new();
    for (number, seeds) in (0u8..).zip(groups) {
        all.extend(seeds.into_iter().map(|seed| [vec![number], seed].concat()));
    }
    all
}

/// Copies seeds of any type.
pub fn owned(seeds: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<Vec<u8>> {
    seeds.into_iter().map(|seed| seed.as_ref().to_vec()).collect()
}

/// Splits at the first `separator`. Without one, the second part is empty.
pub fn split<'a>(bytes: &'a [u8], separator: &[u8]) -> (&'a [u8], &'a [u8]) {
    match bytes.windows(separator.len()).position(|window| window == separator) {
        Some(at) => (&bytes[..at], &bytes[at + separator.len()..]),
        None => (bytes, &[]),
    }
}

/// Wraps DER in PEM, so that mutations change the DER and not its Base64.
pub fn pem(label: &str, der: &[u8]) -> String {
    let encoded = base64::engine::general_purpose::STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{encoded}\n-----END {label}-----\n")
}

/// Runs `future` and the tasks of earlier calls on this thread.
pub fn block_on<F: Future>(future: F) -> F::Output {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Builder::new_current_thread().enable_all().thread_stack_size(STACK_BYTES).build().expect("the runtime starts")
    });
    RUNTIME.block_on(future)
}

fn write_seeds(directory: &Path, seeds: &[Vec<u8>]) {
    for (number, seed) in seeds.iter().enumerate() {
        std::fs::write(directory.join(format!("seed-{number}")), seed).expect("seeds can be written");
    }
}

/// Lets the main thread's stack, on which inputs run, grow no further than `bytes`; a stack for signals lets
/// libFuzzer keep the input that needed more.
fn limit_stack(bytes: usize) {
    let stack = Box::leak(vec![0u8; libc::SIGSTKSZ * 8].into_boxed_slice());
    let alternative = libc::stack_t { ss_sp: stack.as_mut_ptr().cast(), ss_flags: 0, ss_size: stack.len() };
    let limit = libc::rlimit { rlim_cur: bytes as libc::rlim_t, rlim_max: libc::RLIM_INFINITY };
    // SAFETY: the structures are whole, the stack lives for ever, and no other thread runs yet. The disposition stays
    // the default one; libFuzzer takes over its flag when it sets its own.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        action.sa_flags = libc::SA_ONSTACK;
        assert_eq!(libc::sigaltstack(&alternative, std::ptr::null_mut()), 0);
        assert_eq!(libc::sigaction(libc::SIGSEGV, &action, std::ptr::null_mut()), 0);
        assert_eq!(libc::setrlimit(libc::RLIMIT_STACK, &limit), 0);
    }
}
