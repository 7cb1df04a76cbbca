//! Makes the release binary smaller, by what the linker and the C library at hand can do of that.

use std::env::var;
use std::path::Path;
use std::process::{Command, Stdio};

/// Equal functions once (lld, gold), and relocations packed (glibc 2.36).
const FLAGS: [&str; 2] = ["-Wl,--icf=all", "-Wl,-z,pack-relative-relocs"];

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if var("PROFILE").is_ok_and(|profile| profile == "release") && var("HOST") == var("TARGET") {
        for flag in FLAGS.into_iter().filter(|flag| works(flag) == Some(true)) {
            println!("cargo::rustc-link-arg-bins={flag}");
        }
    }
}

/// Whether a program that is linked with `flag` runs.
fn works(flag: &str) -> Option<bool> {
    let program = Path::new(&var("OUT_DIR").ok()?).join("probe");
    let source = program.with_extension("rs");
    std::fs::write(&source, "fn main() {}").ok()?;
    let mut rustc = Command::new(var("RUSTC").ok()?);
    rustc.args(var("CARGO_ENCODED_RUSTFLAGS").ok()?.split('\x1f').filter(|flag| !flag.is_empty()));
    rustc.args(var("RUSTC_LINKER").map(|linker| format!("-Clinker={linker}")));
    rustc.arg(format!("-Clink-arg={flag}")).arg(source).arg("-o").arg(&program).stderr(Stdio::null());
    Some(rustc.status().ok()?.success() && Command::new(program).status().ok()?.success())
}
