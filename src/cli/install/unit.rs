//! The systemd unit that runs a node. `shoal down` and a node that left its cluster stop it, or
//! systemd would restart the node process.
//!
//! A unit counts as the node's only if the node process is its main process. A node that was
//! started from a shell is in the cgroup of `sshd.service` or a CI runner, which must keep running.

use std::path::Path;
use std::process::{Command, Stdio};

use crate::failure::Failure;

/// The file in the data directory that names the unit, for when no node process is running.
pub const RECORD: &str = "systemd-unit";

/// Records the unit that runs this process. Best effort: a full disk must not fail the start.
pub fn record(data: &Path) {
    let path = data.join(RECORD);
    let _ = match own_unit() {
        Some(unit) if recorded(data).as_ref() == Some(&unit) => Ok(()),
        Some(unit) => std::fs::write(path, unit),
        None => std::fs::remove_file(path),
    };
}

/// Stops the unit of the node in `data`, and with `disable` also disables it. `holder` is the pid
/// of the node process, if it runs. Does nothing if systemd does not run the node.
pub fn stop(data: &Path, holder: Option<i32>, disable: bool) -> Result<(), Failure> {
    let unit = match holder {
        Some(pid) => unit_of(pid),
        // A unit that has a main process now runs a node with another data directory.
        None => recorded(data).filter(|unit| property(unit, "MainPID").as_deref() == Some("0")),
    };
    let Some(unit) = unit.filter(|unit| property(unit, "LoadState").as_deref() == Some("loaded")) else {
        return Ok(());
    };
    println!("stopping {unit}");
    // The caller waits for the process, and kills it if it hangs.
    systemctl(&["stop", "--no-block", "--", &unit]).map_err(Failure::new)?;
    if disable && property(&unit, "UnitFileState").as_deref() == Some("enabled") {
        systemctl(&["disable", "--", &unit]).map_err(Failure::new)?;
        println!("disabled {unit}");
    }
    Ok(())
}

/// Disables and stops the unit that runs this process, if there is one.
pub fn disable_own() {
    let Some(unit) = own_unit() else { return };
    eprintln!("disabling {unit}: this node has left its cluster");
    for arguments in [&["disable", "--", &unit][..], &["stop", "--no-block", "--", &unit]] {
        if let Err(error) = systemctl(arguments) {
            eprintln!("{error}");
        }
    }
}

/// The unit that last ran the node in `data`.
pub fn recorded(data: &Path) -> Option<String> {
    std::fs::read_to_string(data.join(RECORD)).ok().filter(|unit| !unit.is_empty())
}

fn own_unit() -> Option<String> {
    std::env::var_os("INVOCATION_ID")?;
    unit_of(shoal_actors::upgrade::directory::main_pid().cast_signed())
}

/// The service whose main process is `pid`.
pub fn unit_of(pid: i32) -> Option<String> {
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    let unit = service_in(&cgroups)?;
    (property(unit, "MainPID")? == pid.to_string()).then(|| unit.to_owned())
}

/// The innermost service in the text of `/proc/PID/cgroup`.
fn service_in(cgroups: &str) -> Option<&str> {
    let paths = cgroups
        .lines()
        .filter_map(|line| line.strip_prefix("0::").or(line.split_once(":name=systemd:").map(|(_, path)| path)));
    paths.flat_map(|path| path.rsplit('/')).find(|name| name.strip_suffix(".service").is_some())
}

/// A property of a unit; `None` if systemd does not respond.
pub fn property(unit: &str, name: &str) -> Option<String> {
    systemctl(&["show", "--value", "--property", name, "--", unit]).ok()
}

/// Runs `systemctl` and returns its output.
pub fn systemctl(arguments: &[&str]) -> Result<String, String> {
    let failed = |cause: &str| format!("`systemctl {}` failed: {cause}", arguments.join(" "));
    let output = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| failed(&error.to_string()))?;
    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::service_in;

    #[test]
    fn service_is_read_from_both_cgroup_versions() {
        assert_eq!(service_in("0::/system.slice/shoal.service\n"), Some("shoal.service"));
        assert_eq!(service_in("0::/system.slice/shoal.service/main\n"), Some("shoal.service"));
        assert_eq!(service_in("3:cpu:/a.service\n1:name=systemd:/system.slice/b.service\n"), Some("b.service"));
        assert_eq!(service_in("0::/user.slice/user-0.slice/session-4.scope\n"), None);
    }
}
