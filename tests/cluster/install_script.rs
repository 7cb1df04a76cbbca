//! packaging/install.sh with a tarball, below a temporary directory. `scripts/soak packages` covers the .deb and .rpm.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use super::node::{SHOAL, outcome, text};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/packaging/install.sh");

/// Writes a tarball of version 0.10.0 for each architecture, an older one that must not be chosen, and SHA256SUMS.
const PACK: &str = "for arch in amd64 arm64; do
    tar -czf shoal_0.10.0_$arch.tar.gz shoal && echo old >shoal_0.9.0_$arch.tar.gz
done && sha256sum *.tar.gz >SHA256SUMS";

fn shell(directory: &Path, script: &str) -> Result<String, String> {
    let output = Command::new("sh").args(["-c", script]).current_dir(directory).output();
    outcome(&output.map_err(|error| error.to_string())?)
}

fn install(units: &Path, arguments: &[&str]) -> Result<String, String> {
    let output = Command::new("sh").args([SCRIPT, "--units", text(units)]).args(arguments).output();
    outcome(&output.map_err(|error| error.to_string())?)
}

#[test]
fn install_script_takes_the_newest_package_and_rejects_a_damaged_one() {
    let (dist, units) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::create_dir_all(dist.path().join("shoal/bin")).unwrap();
    symlink(SHOAL, dist.path().join("shoal/bin/shoal")).unwrap();
    shell(dist.path(), PACK).unwrap();
    let url = format!("file://{}/", dist.path().display());

    for (arguments, expected) in [
        (&[url.as_str(), "--join", ""][..], "--join needs a value"),
        (&[url.as_str(), "--format=rpm"], "lists no rpm package"),
        (&[url.as_str(), "--token-file", "/nonexistent"], "cannot read the token file"),
        (&[url.as_str(), "--", "--no-such-flag"], "--no-such-flag"),
        (&["/nonexistent.deb"], "does not exist"),
    ] {
        let error = install(units.path(), arguments).unwrap_err();
        assert!(error.contains(expected), "{arguments:?}: {error}");
    }
    assert_eq!(fs::read_dir(units.path()).unwrap().count(), 0, "a rejected installation writes nothing");

    install(units.path(), &[&url, "--", "--name", "from-script"]).unwrap();
    assert!(units.path().join("shoal.service").exists());
    shell(units.path(), "grep -rq --include=config.toml from-script .").unwrap();

    shell(dist.path(), "for file in shoal_0.10.0_*; do echo damage >>$file; done").unwrap();
    let error = install(units.path(), &[&url]).unwrap_err();
    assert!(error.contains("does not match SHA256SUMS"), "{error}");
}

#[test]
fn install_keeps_the_release_key_when_it_imports_a_configuration() {
    const KEY: &str = "RWQf6LRCGA9i53mlYecO4IzT51TGPpvWucNSCh1CBM0QTaLn73Y7GFO3";
    let directory = tempfile::tempdir().unwrap();
    let keys_after = |flags: &str| {
        shell(directory.path(), &format!("'{SHOAL}' install --units units -- {flags}")).unwrap();
        shell(directory.path(), "grep public_keys units/etc/shoal/config.toml").unwrap()
    };
    fs::write(directory.path().join("silent.toml"), "name = \"a\"\n").unwrap();
    fs::write(directory.path().join("explicit.toml"), "upgrade.public_keys = []\n").unwrap();
    assert!(keys_after(&format!("--set upgrade.public_keys={KEY}")).contains(KEY));
    assert!(keys_after("--config silent.toml").contains(KEY));
    assert!(!keys_after("--config explicit.toml").contains(KEY));
}
