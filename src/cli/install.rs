//! `shoal install`: installs the binary, the configuration and a systemd unit. Also the node's notifications to systemd.
//!
//! - `configuration` validates the flags, and `document` writes them into the configuration file.
//! - `layout` has the paths, and `unit_file` the text of the unit.
//! - `service` enables and starts the unit; `unit` stops it for other commands.
//! - `boot` is the command of the unit that precedes the network.

pub mod boot;
pub mod configuration;
mod document;
pub mod layout;
mod service;
pub mod unit;
pub mod unit_file;

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use super::arguments::InstallFlags;
use super::failure::Failure;
use configuration::PlannedConfiguration;
use layout::{InstallLayout, PACKAGED_BINARY, UNIT, read_if_exists, replace};
use shoal_actors::settings::{NodeSettings, RuntimeKind};
use shoal_actors::upgrade::directory::{UpgradeDirectory, guard_pid};

/// How long systemd may take to say whether the machine shuts down.
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
/// The running binary, even if its file has been replaced.
const OWN_BINARY: &str = "/proc/self/exe";

/// Runs the command. Nothing is written unless the flags are valid.
pub fn run(flags: &InstallFlags) -> Result<ExitCode, Failure> {
    let layout = InstallLayout::new(flags.units.as_deref(), "install")?;
    let is_on_host = layout.staging.is_none();
    if flags.check {
        let unit = read_if_exists(&layout.unit)?;
        check_host(&configuration::node_settings(&flags.flags, unit.as_deref(), &layout)?, flags)?;
        return Ok(ExitCode::SUCCESS);
    }
    let old_unit = replaceable_unit(&layout.unit)?;
    let planned = configuration::plan(&flags.flags, old_unit.as_deref(), &layout)?;
    if is_on_host {
        check_host(&planned.node, flags)?;
    }
    if shoal_model::version::is_quick_build() {
        eprintln!("warning: {}", crate::doctor::QUICK_BUILD);
    }
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    // Before the unit, which may hold the only copy of an older release's flags.
    write_configuration(&planned, &layout)?;
    let is_packaged = is_on_host && is_own_binary(Path::new(PACKAGED_BINARY));
    let binary = if is_packaged { Path::new(PACKAGED_BINARY) } else { &layout.binary };
    if !is_own_binary(binary) {
        write(binary, 0o755, File::open(OWN_BINARY)?)?;
    } else if is_packaged && layout.binary.exists() && !is_own_binary(&layout.binary) {
        eprintln!(
            "warning: {} hides the packaged binary in PATH; remove it after the restart",
            layout.binary.display()
        );
    }
    let packaged_unit = layout::packaged_unit().filter(|_| is_packaged);
    match packaged_unit {
        Some(packaged) if old_unit.is_some() => {
            shoal_runtime::directory::remove(&layout.boot_unit())?;
            fs::remove_file(&layout.unit)?;
            println!("removed {}, which hid {}", layout.unit.display(), packaged.display());
        }
        Some(_) => {}
        None => {
            write(&layout.boot_unit(), 0o644, unit_file::render_boot(binary, &layout).as_bytes())?;
            write(&layout.unit, 0o644, unit_file::render(binary, &layout).as_bytes())?;
        }
    }
    if !is_on_host {
        println!("nothing was enabled or started, because --units was given");
        return Ok(ExitCode::SUCCESS);
    }
    service::enable(packaged_unit.is_some())?;
    if flags.now {
        service::restart(&planned.node, flags.timeout)?;
    } else {
        println!("to start the node or apply the changes, run `sudo systemctl restart {UNIT}`");
    }
    Ok(ExitCode::SUCCESS)
}

/// Refuses a new node on an unsupported host. An existing node only gets a warning, so that it can always be upgraded. So
/// does a node that is not started, because an image may be built on another kernel than it boots.
fn check_host(node: &NodeSettings, flags: &InstallFlags) -> Result<(), Failure> {
    if node.runtime != RuntimeKind::Hollow
        && let crate::doctor::Finding::Limited(text) = crate::doctor::cgroup_limits()
    {
        eprintln!("warning: {text}");
    }
    match crate::doctor::support::check(node, flags.now) {
        Ok(()) if flags.check => println!("this host can run a node"),
        Ok(()) => {}
        Err(failure) if (flags.now || flags.check) && !crate::up::joining::is_member(&node.data) => {
            return Err(Failure::new(format!("{}. The node was not installed", failure.message())));
        }
        Err(failure) => eprintln!("warning: {}", crate::terminal::escape(&failure.message())),
    }
    Ok(())
}

/// The text of the installed unit, unless replacing it would lose an administrator's settings.
fn replaceable_unit(path: &Path) -> Result<Option<String>, Failure> {
    let problem = match read_if_exists(path)? {
        Some(text) if !unit_file::is_own(&text) => "it is masked, or `shoal install` did not write it; remove it first",
        Some(text) if unit_file::sets_variables(&text) => {
            "it has Environment= lines; move them to /etc/shoal/environment first"
        }
        text => return Ok(text),
    };
    Err(Failure::new(format!("failed to replace {}: {problem}", path.display())))
}

fn write_configuration(planned: &PlannedConfiguration, layout: &InstallLayout) -> Result<(), Failure> {
    if let Some(token) = &planned.token {
        write(&layout.token(), 0o600, format!("{}\n", token.reveal()).as_bytes())?;
    }
    let path = layout.config();
    let current = read_if_exists(&path)?;
    if current.as_ref() == Some(&planned.text) {
        return Ok(());
    }
    if let Some(file) = &planned.imported {
        if let Some(current) = current {
            write(&layout.previous_config(), 0o600, current.as_bytes())?;
        }
        println!("copying the settings of {}; the service does not read that file", file.display());
    }
    // A symbolic link stays one.
    write(&path.canonicalize().unwrap_or(path), planned.mode, planned.text.as_bytes())
}

fn write(path: &Path, mode: u32, content: impl std::io::Read) -> Result<(), Failure> {
    replace(path, mode, content)?;
    println!("wrote {}", path.display());
    Ok(())
}

/// Whether `path` is this binary, or the installed one that handed over to it and must stay.
fn is_own_binary(path: &Path) -> bool {
    let identity = |path: &Path| fs::metadata(path).ok().map(|metadata| (metadata.dev(), metadata.ino()));
    let launcher = kept_launcher();
    let own = [Some(Path::new(OWN_BINARY)), launcher.as_deref()];
    identity(path).is_some_and(|file| own.into_iter().flatten().any(|own| identity(own) == Some(file)))
}

/// The installed binary that handed over to this one, if a package owns it or a rollback needs it.
fn kept_launcher() -> Option<PathBuf> {
    let selection = UpgradeDirectory::of_this_process()?.selected().ok()??;
    let is_packaged = selection.installed.path == Path::new(PACKAGED_BINARY);
    (is_packaged || selection.previous.is_some()).then_some(selection.installed.path)
}

/// Tells systemd, where that runs the node, that it is ready.
pub fn tell_ready() {
    // systemd accepts notifications only from the main process, which is the upgrade guard if there is one.
    let Some(socket) = std::env::var_os("NOTIFY_SOCKET").filter(|_| guard_pid().is_none()) else { return };
    if let Err(error) = send(&socket, b"READY=1") {
        tracing::warn!(%error, "failed to notify systemd that the node is ready");
    }
}

/// Whether systemd runs the node and is shutting the machine down; it sends the same signal where only the unit stops.
pub async fn machine_is_stopping() -> bool {
    if std::env::var_os("INVOCATION_ID").is_none() {
        return false;
    }
    let state = tokio::process::Command::new("systemctl").arg("is-system-running").kill_on_drop(true).output();
    matches!(tokio::time::timeout(ANSWERS_WITHIN, state).await, Ok(Ok(state)) if state.stdout.trim_ascii() == b"stopping")
}

fn send(socket: &OsStr, message: &[u8]) -> std::io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(message, &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn systemd_hears_by_path_and_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let name = format!("shoal-test-{}", std::process::id());
        let by_name = SocketAddr::from_abstract_name(name.as_bytes()).unwrap();
        let sockets = [
            (UnixDatagram::bind(&path).unwrap(), path.into_os_string()),
            (UnixDatagram::bind_addr(&by_name).unwrap(), format!("@{name}").into()),
        ];
        for (socket, place) in sockets {
            send(&place, b"READY=1").unwrap();
            let mut heard = [0; 16];
            let length = socket.recv(&mut heard).unwrap();
            assert_eq!(&heard[..length], b"READY=1");
        }
    }
}
