//! `shoal down`: stops the node's process and ends everything that it left on the machine. Each step works without the
//! ones before it, so that a second `down` finishes what a first one could not.

pub mod inventory;
pub mod marker;
pub mod purge;
mod shared_state;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::arguments::DownFlags;
use super::failure::Failure;
use super::install::unit;
use super::lock::{Error as LockError, NodeLock};
use super::{client, started};
use shoal_actors::node::boot::platform;
use shoal_actors::node::member_check::reset;
use shoal_actors::settings::{NodeSettings, RuntimeKind};
use shoal_runtime::logs::var_log::VarLog;
use shoal_runtime::network::bridge::BridgeNetwork;
use shoal_runtime::network::chain::ChainedNetwork;
use shoal_runtime::{ContainerRuntime, cgroup, mounts, volume};
use shoal_world::World;
use shoal_world::clock::{Clock as _, SystemClock};
use shoal_world::disk::real::RealDisk;
use shoal_world::entropy::SystemEntropy;

/// A file in the data directory of a sandbox node, whose recorded PIDs may be those of another PID namespace.
pub const SANDBOX_MARKER: &str = "sandbox.marker";
/// How long the process may take to stop before it is killed. Draining its API takes up to 22 s.
const STOP_DEADLINE: Duration = Duration::from_secs(30);
/// How often the lock is looked at while waiting.
const POLL: Duration = Duration::from_millis(50);

/// How much is removed besides the node process, its pods and its network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DownMode {
    /// Nothing.
    Stop,
    /// The membership, which is set aside.
    Reset,
    /// The data directory.
    Purge,
    /// The run directory and the node's own data. With `is_on_host`, also the state that a host's nodes share.
    Uninstall { keep_data: bool, is_on_host: bool },
}

/// Runs the command.
pub fn run(flags: &DownFlags) -> Result<ExitCode, Failure> {
    let settings = started::settings(flags.node.config.as_deref(), flags.node.data.as_deref())?;
    if !settings.data.exists() {
        println!("nothing to do: {} does not exist", settings.data.display());
        return Ok(ExitCode::SUCCESS);
    }
    if purge::is_foreign(&settings.data) {
        println!("nothing to do: {} is not the data directory of a node", settings.data.display());
        return Ok(ExitCode::SUCCESS);
    }
    if flags.reset {
        let effects = [
            "its pods stop; local volumes and images stay".to_owned(),
            "its keys and store are set aside; if it has the only replica, the cluster then needs a backup".to_owned(),
            "a store that was set aside earlier is deleted".to_owned(),
        ];
        flags.confirmation.ask(&format!("Node {} will give up its membership:", settings.name), &effects)?;
        return take_down(&settings, DownMode::Reset).map(|()| ExitCode::SUCCESS);
    }
    if flags.purge {
        flags.confirmation.require_for(|| inventory::volumes(&settings))?;
        inventory::warn_of_pushed_images(&settings);
    }
    if flags.purge && flags.confirmation.is_needed() {
        inventory::warn_if_member(&settings);
        let mut effects: Vec<String> =
            inventory::pods(&settings).into_iter().chain(inventory::data(&settings)).collect();
        effects.extend(
            purge::foreign_victims(&settings.data)
                .iter()
                .map(|path| format!("{}, which the node did not create", path.display())),
        );
        flags.confirmation.ask(&format!("Purging node {} permanently removes:", settings.name), &effects)?;
    }
    take_down(&settings, if flags.purge { DownMode::Purge } else { DownMode::Stop })?;
    Ok(ExitCode::SUCCESS)
}

/// Stops the node and removes what `mode` covers.
pub fn take_down(settings: &NodeSettings, mode: DownMode) -> Result<(), Failure> {
    let data = &settings.data;
    refuse_sandbox(data)?;
    let is_uninstall = matches!(mode, DownMode::Uninstall { .. });
    let keeps_data = data.exists() && matches!(mode, DownMode::Stop | DownMode::Uninstall { keep_data: true, .. });
    let is_last = matches!(mode, DownMode::Uninstall { is_on_host: true, .. }) && shared_state::is_only_node(settings);
    // The lock needs the directory, which may have been deleted by hand.
    std::fs::create_dir_all(data)?;
    let marker = marker::DownMarker::create(&settings.run);
    // First, or systemd restarts the process that is stopped next.
    if !matches!(mode, DownMode::Uninstall { is_on_host: false, .. }) {
        unit::stop(data, NodeLock::holder(data), !matches!(mode, DownMode::Stop | DownMode::Reset))?;
    }
    // Held to the end: a node that starts in the meantime must not see a half-removed directory.
    let _lock = stop_process(data)?;
    drop(marker);
    if settings.runtime != RuntimeKind::Hollow {
        if !nix::unistd::geteuid().is_root() {
            return Err(Failure::new("stopping containers requires root; run the command with sudo"));
        }
        // Before the pods: while the edge process responds, other nodes keep sending them traffic.
        let edge = shoal_actors::edge_process::stop(&settings.run);
        client::run(end_all(settings, is_last && !keeps_data))?;
        edge.map_err(|error| Failure::new(format!("failed to stop the edge process: {error}")))?;
        if is_last {
            shared_state::unload_apparmor_profile();
        }
    }
    let _ = std::fs::remove_file(super::control::path(&settings.run));
    let failed =
        |path: &Path, error: std::io::Error| Failure::new(format!("failed to remove {}: {error}", path.display()));
    if is_uninstall {
        mounts::run_directory::remove(&settings.run).map_err(|error| failed(&settings.run, error))?;
    }
    if mode == DownMode::Reset {
        return reset_membership(settings);
    }
    if keeps_data {
        let hint = if is_uninstall { "" } else { " (--purge deletes it, including local volumes)" };
        println!("the node is down; its data remains in {}{hint}", data.display());
        return Ok(());
    }
    let kept = if is_uninstall { purge::purge_own(data) } else { purge::purge(data) };
    let kept = kept.map_err(|error| failed(data, error))?;
    println!("removed {}{}", if data.exists() { "the node's files from " } else { "" }, data.display());
    kept.iter().for_each(|kept| println!("kept {kept}"));
    Ok(())
}

/// Fails if the node belongs to a sandbox.
pub fn refuse_sandbox(data: &Path) -> Result<(), Failure> {
    if data.join(SANDBOX_MARKER).exists() {
        return Err(Failure::new("this node belongs to a sandbox, and stops when `shoal sandbox` exits"));
    }
    Ok(())
}

fn reset_membership(settings: &NodeSettings) -> Result<(), Failure> {
    let aside = reset::run(&settings.data, SystemClock.now())
        .map_err(|error| Failure::new(format!("failed to reset the node in {}: {error}", settings.data.display())))?;
    let name = &settings.name;
    println!(
        "node {name} is reset; its local volumes and images are kept, and its old keys are in {}",
        aside.display()
    );
    println!("join it again with a token; if the cluster still lists it, first run `shoal leave {name} --force` there");
    Ok(())
}

/// Removes the node's addresses, pods, network and mounts.
pub async fn end_all(settings: &NodeSettings, remove_images: bool) -> Result<(), Failure> {
    // Before the Service rules go: an address without rules would swallow its traffic.
    let addresses = platform::release_addresses(settings).await;
    let sandboxes = end_sandboxes(settings, remove_images).await;
    // If a pod may still run, its addresses stay reserved until the next attempt or start.
    if sandboxes.is_ok() {
        for failure in ChainedNetwork::release_all(&settings.cni, &settings.data, &settings.run).await {
            eprintln!("warning: {failure}");
        }
    }
    let network = BridgeNetwork::destroy(&platform::network_options(settings, settings.network.own_pod_cidr())).await;
    let mounts =
        unmount_own(settings).map_err(|error| Failure::new(format!("failed to remove the node's mounts: {error}")));
    let own = *network.as_ref().unwrap_or(&true);
    sandboxes?;
    platform::forget_runtime(settings)?;
    addresses?;
    network?;
    mounts?;
    if !own {
        println!("kept bridge {}: another node on this host uses it", settings.network.bridge);
        return Ok(());
    }
    // Whoever has the bridge has the group that is named after it.
    let group = platform::cgroup_root(settings);
    cgroup::remove(Path::new(&group)).map_err(|error| Failure::new(format!("failed to remove cgroup {group}: {error}")))
}

/// Unmounts what the node mounted. An administrator's disk anywhere else in the data directory stays.
fn unmount_own(settings: &NodeSettings) -> std::io::Result<()> {
    VarLog::new(&settings.data).release();
    mounts::run_directory::release(&settings.run, &settings.data)?;
    mounts::unshare(&settings.data.join("pods"))?;
    mounts::unshare(&settings.data.join("plugins"))?;
    mounts::detach_below(&settings.data.join("kubelet"))?;
    volume::detach_images(&settings.data)?;
    mounts::unbind(&settings.data.join("volumes"))
}

/// Opens the runtime that has the pods of a stopped node.
pub async fn open_runtime(settings: &NodeSettings) -> Result<Arc<dyn ContainerRuntime>, Failure> {
    let world = World {
        clock: Arc::new(SystemClock),
        entropy: Arc::new(SystemEntropy::new()),
        disk: Arc::new(RealDisk),
        tasks: Default::default(),
    };
    Ok(platform::runtime_of_pods(settings, &world).await?)
}

async fn end_sandboxes(settings: &NodeSettings, remove_images: bool) -> Result<(), Failure> {
    let runtime = open_runtime(settings).await?;
    let sandboxes = runtime.sandboxes().await?;
    if !sandboxes.is_empty() {
        println!("stopping {} pod{}", sandboxes.len(), if sandboxes.len() == 1 { "" } else { "s" });
    }
    let ended = futures::future::join_all(sandboxes.iter().map(|uid| runtime.remove_sandbox(uid))).await;
    for outcome in ended {
        outcome?;
    }
    runtime.release().await?;
    if remove_images {
        shared_state::remove_containerd_images(&*runtime).await;
    }
    Ok(())
}

/// Stops the process that has the data directory, and takes its lock.
fn stop_process(data: &Path) -> Result<NodeLock, Failure> {
    let mut waited = Duration::ZERO;
    let mut told = None;
    loop {
        let pid = match NodeLock::acquire(data) {
            Ok(lock) => return Ok(lock),
            Err(LockError::InUse { pid, .. }) => pid,
            Err(error) => return Err(error.into()),
        };
        let wanted = if waited < STOP_DEADLINE { Signal::SIGTERM } else { Signal::SIGKILL };
        if pid > 0 && told != Some((pid, wanted)) {
            println!("stopping process {pid}");
            match kill(Pid::from_raw(pid), wanted) {
                // The process may have exited since, or a child that it has just forked may hold the lock until its exec.
                Ok(()) | Err(nix::errno::Errno::ESRCH) => {}
                Err(error) => return Err(Failure::new(format!("failed to stop process {pid}: {error}"))),
            }
            told = Some((pid, wanted));
        }
        if waited > STOP_DEADLINE.saturating_mul(2) {
            return Err(Failure::new(format!(
                "process {pid} did not exit after SIGKILL; it may be blocked on a disk or a mount"
            )));
        }
        std::thread::sleep(POLL);
        waited += POLL;
    }
}
