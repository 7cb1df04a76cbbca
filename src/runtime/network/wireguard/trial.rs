//! Creates and removes a WireGuard device, to show that a host which has none yet could run one.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use rtnetlink::{Handle, LinkWireguard};
use tokio::sync::Mutex;

use super::support;
use super::userspace::{SHARED_DIRECTORY, UserspaceProcess};
use crate::network::{link, routes};

/// Succeeds at once if the node with this bridge has its device. Not cancel safe.
///
/// # Errors
/// The cause and the remedy.
pub async fn try_device(bridge: &str) -> Result<(), String> {
    static RUNNING: Mutex<()> = Mutex::const_new(());
    let _running = RUNNING.lock().await;
    let host = link::connect().map_err(|error| error.to_string())?;
    if link::find(&host, &routes::wireguard_name(bridge)).await.map_err(|error| error.to_string())?.is_some() {
        return Ok(());
    }
    let name = device_name(bridge);
    link::remove(&host, &name).await.map_err(|error| error.to_string())?;
    let created = match support::choose_program().await? {
        Some(program) => try_program(&program, &name).await,
        None => try_kernel(&host, &name).await,
    };
    let removed = link::remove(&host, &name).await.map_err(|error| error.to_string());
    created.and(removed)
}

/// Differs from the name of the node's device, which may be created during a trial. If a crash leaves the link behind,
/// its removal also ends its `wireguard-go`.
pub(super) fn device_name(bridge: &str) -> String {
    routes::wireguard_name(&format!("{bridge}.t"))
}

async fn try_kernel(host: &Handle, name: &str) -> Result<(), String> {
    host.link().add(LinkWireguard::new(name).build()).execute().await.map_err(|error| {
        format!("failed to create a WireGuard device: {error}; allow the node process to create network devices")
    })
}

async fn try_program(program: &Path, name: &str) -> Result<(), String> {
    let directory = Path::new(SHARED_DIRECTORY).join(format!("{name}.{}", std::process::id()));
    let process = UserspaceProcess::new(&directory, name);
    let start = async {
        DirBuilder::new().recursive(true).mode(0o700).create(&directory)?;
        process.stop().await?;
        process.start(program, None).await
    };
    let started = start.await;
    let stopped = process.stop().await;
    let _ = fs::remove_dir(&directory);
    started.and(stopped).map_err(|error| {
        let command = format!("{} --foreground wg-test", program.display());
        format!("failed to start wireguard-go: {error}; run `{command}` to see its messages")
    })
}
