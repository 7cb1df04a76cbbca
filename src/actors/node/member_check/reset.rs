//! `shoal down --reset`: sets the membership of a stopped node aside. It decodes no file, and can be repeated.

use std::fs;
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use super::{contacts, out};
use crate::node::{rejoin, remembered};
use shoal_mesh::identity::write_private;
use shoal_model::Timestamp;

/// Exists while a reset is incomplete.
const UNFINISHED: &str = "resetting";
/// Exists from the end of a reset until the node has joined.
pub const MARKER: &str = "reset";
/// The entries of the data directory that describe the old cluster, besides the keys and the store.
const ENTRIES: &[&str] = &[
    "admin.kubeconfig",
    "agent.revision",
    "cluster-settings.json",
    "controller-crash",
    "controller-crashes.json",
    "joining.key",
    "left",
    "nodes",
    "overtaken",
    "peer-pods",
    "wireguard",
    contacts::FILE,
    rejoin::NOTE,
    remembered::FILE,
    out::FILE,
];

/// Moves the membership into a new directory, and returns that. Volumes and images stay in place.
pub fn run(data: &Path, now: Timestamp) -> io::Result<PathBuf> {
    write_private(&data.join(UNFINISHED), b"").map_err(io::Error::other)?;
    rejoin::remove_staged(data)?;
    rejoin::put_aside(data, now)?;
    let aside = data.join(format!("membership.removed-{}", now.rfc3339_micro().replace(':', "")));
    fs::DirBuilder::new().mode(0o700).create(&aside)?;
    for name in ["pki"].iter().chain(ENTRIES) {
        match fs::rename(data.join(name), aside.join(name)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(io::Error::new(error.kind(), format!("failed to move {name}: {error}")));
            }
            _ => {}
        }
    }
    fs::File::open(&aside)?.sync_all()?;
    fs::rename(data.join(UNFINISHED), data.join(MARKER))?;
    fs::File::open(data)?.sync_all()?;
    Ok(aside)
}

/// Refuses the start of a node that is half reset, or that would found an empty cluster by accident.
pub fn check_start(data: &Path, has_join_address: bool) -> Result<(), String> {
    if data.join(UNFINISHED).exists() {
        return Err("the reset of this node was interrupted; run `shoal down --reset` again".into());
    }
    let marker = data.join(MARKER);
    if marker.exists() && !has_join_address && !data.join(remembered::FILE).exists() {
        return Err(format!(
            "this node was reset; start it with --join and a token. To create a new cluster instead, remove the empty \
             file {}; local volumes are kept in both cases",
            marker.display()
        ));
    }
    Ok(())
}
