//! Opens a link in the user's browser, and suggests the SSH command for a browser on another computer.

use std::env;
use std::process::Stdio;

use nix::unistd::{Uid, User, gethostname};
use tokio::process::Command;

use crate::client::warnings;

/// Starts `$BROWSER`, or `xdg-open` in a graphical session. Does nothing if there is neither.
pub(super) fn open(link: &str) {
    let has_display = variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).is_some();
    let Some(program) = variable("BROWSER").or_else(|| has_display.then(|| "xdg-open".to_owned())) else { return };
    let mut command = Command::new(&program);
    // In a process group of its own, the browser survives Ctrl-C.
    command.arg(link).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0);
    if let Some(user) = sudo_user() {
        // A browser must not run as root. sudo has removed the variables that locate the user's desktop session.
        let runtime_directory = format!("/run/user/{}", user.uid);
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        command.env("HOME", &user.dir).env("USER", &user.name).env("LOGNAME", &user.name);
        command.env("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={runtime_directory}/bus"));
        command.env("XDG_RUNTIME_DIR", runtime_directory);
    }
    shoal_world::task::spawn_bounded(async move {
        let cause = match command.status().await {
            Ok(status) if status.success() => return,
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        warnings::print(&format!("failed to open a browser with {program}: {cause}; open the link yourself"));
    });
}

/// Returns the command that forwards `port` from another computer to this one.
pub(super) fn ssh_command(port: u16) -> String {
    // The variable is "CLIENT_ADDRESS CLIENT_PORT SERVER_ADDRESS SERVER_PORT".
    let address = variable("SSH_CONNECTION").and_then(|text| text.split(' ').nth(2).map(str::to_owned));
    let host = address.or_else(|| gethostname().ok()?.into_string().ok()).unwrap_or_else(|| "HOST".to_owned());
    let user = variable("SUDO_USER").or_else(|| variable("USER")).map(|user| format!("{user}@"));
    format!("ssh -N -L {port}:127.0.0.1:{port} {}{host}", user.unwrap_or_default())
}

fn sudo_user() -> Option<User> {
    let uid = variable("SUDO_UID").filter(|_| Uid::effective().is_root())?;
    User::from_uid(Uid::from_raw(uid.parse().ok()?)).ok()?
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}
