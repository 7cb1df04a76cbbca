//! Access to the target's end of a transfer, for the fuzz target `worker`.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::TargetEnd;
use crate::agent::volume_move::link::{TransferControl, TransferLink};
use shoal_mesh::fabric::Duplex;
use shoal_runtime::volume::{CopySettings, LocalVolumes};

/// Receives a volume into `directory`. Blocks, and needs the context of a runtime.
pub fn receive_volume(directory: &Path, duplex: Duplex) -> io::Result<()> {
    let control = Arc::<TransferControl>::default();
    let lock = Arc::new(tokio::sync::Mutex::new(())).try_lock_owned().map_err(io::Error::other)?;
    let mut end = TargetEnd {
        link: TransferLink::new(duplex, control.clone())?,
        local: Arc::new(LocalVolumes::new(directory.to_owned(), CopySettings::default())),
        path: directory.join("volume"),
        control,
        verifier: None,
        is_extended: true,
        _lock: Arc::new(lock),
    };
    end.receive().map(drop)
}
