//! The version of the program, the commit that it was built from, and whether it is optimized.
//!
//! The binary sets the commit at startup, so that a new commit does not rebuild the library crates.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The release, such as `0.2.0`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The version of Kubernetes whose API is served.
pub const KUBERNETES: &str = "v1.37.2+shoal";

static COMMIT: OnceLock<&'static str> = OnceLock::new();
static IS_QUICK_BUILD: AtomicBool = AtomicBool::new(false);

/// Records the commit of this binary. Later calls have no effect.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The abbreviated commit, or `unknown` if the binary was built outside a git checkout.
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// Records that this binary is not optimized, like the one that `make up` builds.
pub fn set_quick_build() {
    IS_QUICK_BUILD.store(true, Ordering::Relaxed);
}

/// Whether this binary is not optimized. The tests' build is optimized, so a variable stands in for it there.
pub fn is_quick_build() -> bool {
    IS_QUICK_BUILD.load(Ordering::Relaxed)
        || cfg!(debug_assertions) && std::env::var_os("SHOAL_TEST_QUICK_BUILD").is_some()
}
