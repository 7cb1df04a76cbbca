//! `#[derive(ThreadSafe)]` generates `unsafe impl`s, so it must reject every struct for which they would be unsound.

use std::path::Path;
use std::process::{Command, Output};

#[cfg(test)]
fn rustc(directory: &Path, source: &Path, arguments: &[&str]) -> Output {
    let mut command = Command::new(std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into()));
    command.args(["--edition=2024", "--out-dir"]).arg(directory).arg("-L").arg(directory);
    command.args(arguments).arg(source).output().unwrap()
}

#[test]
fn thread_safe_is_derived_only_if_every_field_is_send_and_sync() {
    let directory = tempfile::tempdir().unwrap();
    let (directory, user) = (directory.path(), directory.path().join("user.rs"));
    let arguments = ["--crate-type=proc-macro", "--crate-name=derive", "--extern=proc_macro"];
    let built = rustc(directory, &super::root().join("src/derive/lib.rs"), &arguments);
    assert!(built.status.success(), "{built:?}");
    for (item, error) in [
        ("struct A { a: String, b: std::sync::Arc<u8> }", None),
        ("struct A(String);", None),
        ("struct A { a: String, b: std::rc::Rc<u8> }", Some("cannot be sent between threads")),
        ("struct A(std::cell::Cell<u8>);", Some("cannot be shared between threads")),
        ("struct A(std::sync::MutexGuard<'static, u8>);", Some("cannot be sent between threads")),
        ("struct A { next: Option<Box<A>>, b: *const u8 }", Some("cannot be sent between threads")),
        ("struct A<T>(T);", Some("without generic parameters")),
        ("enum A { B(std::rc::Rc<u8>) }", Some("requires a struct")),
    ] {
        std::fs::write(&user, format!("#[derive(derive::ThreadSafe)] pub {item}")).unwrap();
        let checked = rustc(directory, &user, &["--crate-type=lib", "--emit=metadata", "--extern=derive"]);
        let text = String::from_utf8_lossy(&checked.stderr);
        assert_eq!(checked.status.success(), error.is_none(), "{item}: {text}");
        assert!(error.is_none_or(|error| text.contains(error)), "{item}: {text}");
    }
}
