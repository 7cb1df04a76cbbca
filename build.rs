//! Passes the git commit, the optimization level and the dashboard's files to the binary, and selects how it is linked.
//!
//! The commit is `SOURCE_COMMIT`; a build from a source archive can set that variable itself. The dashboard is embedded
//! if `make web` has built it, so a build without Node.js works too.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::UNIX_EPOCH;

/// The output of web/build.mjs: each file below `/ui/`, with the suffix `.gz`.
const BUNDLE: &str = "web/dist/gzip";
/// The target for which Rust's own linker, which can pack relocations, is the default.
const PACKING_TARGET: &str = "x86_64-unknown-linux-gnu";

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    let commit = std::env::var("SOURCE_COMMIT").ok().or_else(checked_out_commit);
    println!("cargo::rustc-env=SOURCE_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    println!("cargo::rustc-env=BUILD_OPT_LEVEL={}", std::env::var("OPT_LEVEL").unwrap_or_default());
    if supports_packed_relocations() {
        println!("cargo::rustc-link-arg-bins=-Wl,-z,pack-relative-relocs");
    }
    let out_dir = std::env::var_os("OUT_DIR").ok_or_else(|| io::Error::other("OUT_DIR is not set"))?;
    fs::write(Path::new(&out_dir).join("dashboard.rs"), bundle_expression()?)
}

/// Packing removes megabytes of relocations that every start would read. The loader must be glibc 2.36 or later, which is
/// known only for a native build.
fn supports_packed_relocations() -> bool {
    let is_native = ["HOST", "TARGET"].map(std::env::var).iter().all(|name| name.as_deref() == Ok(PACKING_TARGET));
    let version = || {
        let output = Command::new("getconf").arg("GNU_LIBC_VERSION").output().ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        let mut numbers = text.trim().strip_prefix("glibc ")?.split('.').map(|number| number.parse::<u32>().ok());
        Some((numbers.next()??, numbers.next()??))
    };
    is_native && version().is_some_and(|version| version >= (2, 36))
}

/// Returns a Rust expression of the type `&[BundleFile]`.
fn bundle_expression() -> io::Result<String> {
    let bundle = Path::new(BUNDLE);
    // Cargo treats a missing path as changed in every run. Creation fails only in a read-only tree, which cannot change.
    if bundle.exists() || create_old_directory(bundle).is_ok() {
        println!("cargo::rerun-if-changed={BUNDLE}");
    }
    let mut paths = Vec::new();
    if bundle.join("index.html.gz").exists() {
        paths.push(PathBuf::from("index.html.gz"));
        for entry in fs::read_dir(bundle.join("assets"))? {
            paths.push(Path::new("assets").join(entry?.file_name()));
        }
    }
    paths.sort();
    let names = paths.iter().filter_map(|path| path.to_str()?.strip_suffix(".gz"));
    let entries = names.map(|name| {
        let source = format!("/{BUNDLE}/{name}.gz");
        format!("BundleFile {{ path: {name:?}, gzip: include_bytes!(concat!(env!(\"CARGO_MANIFEST_DIR\"), {source:?})) }},\n")
    });
    Ok(format!("&[\n{}]\n", entries.collect::<String>()))
}

/// Creates a directory that Cargo does not take for a change during this build.
fn create_old_directory(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path)?;
    File::open(path)?.set_modified(UNIX_EPOCH)
}

fn checked_out_commit() -> Option<String> {
    // Without this check, an unpacked archive would report the commit of an enclosing repository.
    if !Path::new(".git").exists() {
        return None;
    }
    // The reflog changes with every commit and checkout, even if the branch is in `packed-refs`.
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
