//! Opens a link in the user's browser, and suggests the SSH command for a browser on another computer.

use std::env;
use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;

#[cfg(unix)]
use nix::unistd::{Uid, User, gethostname};
use tokio::process::Command;

use super::logins::generate_secret;
use crate::client::warnings;
use crate::failure::Failure;

/// A page that redirects to the link, and that only the browser's user can read. It is deleted when this is dropped.
///
/// The link must not be an argument of the browser, because every local user can read `/proc/PID/cmdline`.
pub(super) struct RedirectFile {
    path: PathBuf,
}

impl RedirectFile {
    fn create(directory: &Path, link: &str) -> Result<Self, Failure> {
        let path = directory.join(format!("shoal-dashboard-{}.html", generate_secret()?));
        // `create_new` follows no symbolic link, so root may write to another user's directory.
        let mut file = crate::system::private_file().create_new(true).open(&path)?;
        let created = Self { path };
        let link = link.replace('&', "&amp;").replace('"', "&quot;");
        writeln!(file, r#"<!doctype html><meta http-equiv="refresh" content="0;url={link}">"#)?;
        #[cfg(unix)]
        if let Some(owner) = sudo_user() {
            std::os::unix::fs::fchown(&file, Some(owner.uid.as_raw()), Some(owner.gid.as_raw()))?;
        }
        Ok(created)
    }
}

impl Drop for RedirectFile {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
    }
}

/// Starts `$BROWSER`, or the default browser in a graphical session. Does nothing if there is neither.
///
/// The caller must retain the file until the browser has logged in.
pub(super) fn open(link: &str) -> Option<RedirectFile> {
    let program = variable("BROWSER").or_else(|| default_opener().map(str::to_owned))?;
    // A static binary finds only the users of /etc/passwd. Without the user, the browser would run as root.
    #[cfg(unix)]
    if let Some(uid) = sudo_uid().filter(|_| sudo_user().is_none()) {
        warnings::print(&format!("failed to look up user {uid}, who ran sudo; open the link yourself"));
        return None;
    }
    let directory = redirect_directory();
    match RedirectFile::create(&directory, link) {
        Ok(file) => {
            start(program, &file.path);
            Some(file)
        }
        Err(failure) => {
            let directory = directory.display();
            let cause = failure.message();
            warnings::print(&format!(
                "failed to write the log-in page to {directory}: {cause}; open the link yourself"
            ));
            None
        }
    }
}

/// Returns the command that forwards `port` from another computer to this one.
pub(super) fn ssh_command(port: u16) -> String {
    // The variable is "CLIENT_ADDRESS CLIENT_PORT SERVER_ADDRESS SERVER_PORT".
    let address = variable("SSH_CONNECTION").and_then(|text| text.split(' ').nth(2).map(str::to_owned));
    #[cfg(unix)]
    let address = address.or_else(|| gethostname().ok()?.into_string().ok());
    let host = address.unwrap_or_else(|| "HOST".to_owned());
    let user = variable("SUDO_USER").or_else(|| variable("USER")).map(|user| format!("{user}@"));
    format!("ssh -N -L {port}:127.0.0.1:{port} {}{host}", user.unwrap_or_default())
}

fn default_opener() -> Option<&'static str> {
    match env::consts::OS {
        "macos" => Some("open"),
        "windows" => Some("explorer"),
        _ => variable("DISPLAY").or_else(|| variable("WAYLAND_DISPLAY")).map(|_| "xdg-open"),
    }
}

fn start(program: String, page: &Path) {
    let mut command = Command::new(&program);
    command.arg(page).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // In a process group of its own, the browser survives Ctrl-C.
    #[cfg(unix)]
    command.process_group(0);
    #[cfg(unix)]
    if let Some(user) = sudo_user() {
        // A browser must not run as root. sudo has removed the variables that locate the user's desktop session.
        let runtime_directory = format!("/run/user/{}", user.uid);
        command.uid(user.uid.as_raw()).gid(user.gid.as_raw());
        command.env("HOME", &user.dir).env("USER", &user.name).env("LOGNAME", &user.name);
        command.env("DBUS_SESSION_BUS_ADDRESS", format!("unix:path={runtime_directory}/bus"));
        command.env("XDG_RUNTIME_DIR", runtime_directory);
    }
    crate::system::spawn_bounded(async move {
        let cause = match command.status().await {
            // Explorer exits with 1 even if it has opened the page.
            Ok(status) if status.success() || program == "explorer" => return,
            Ok(status) => status.to_string(),
            Err(error) => error.to_string(),
        };
        warnings::print(&format!("failed to open a browser with {program}: {cause}; open the link yourself"));
    });
}

/// A browser that is installed as a snap has a private `/tmp`, and cannot read hidden files of the home directory.
fn redirect_directory() -> PathBuf {
    let home = variable("HOME").map(PathBuf::from);
    #[cfg(unix)]
    let home = sudo_user().map(|user| user.dir).or(home);
    home.filter(|home| home.join("snap").is_dir()).unwrap_or_else(env::temp_dir)
}

#[cfg(unix)]
fn sudo_uid() -> Option<String> {
    variable("SUDO_UID").filter(|_| Uid::effective().is_root())
}

#[cfg(unix)]
fn sudo_user() -> Option<User> {
    User::from_uid(Uid::from_raw(sudo_uid()?.parse().ok()?)).ok()?
}

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn dashboard_link_is_passed_in_a_private_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let link = "http://127.0.0.1:9780/ui/?namespace=shop#code=one.time";
        let file = RedirectFile::create(directory.path(), link).unwrap();
        let path = file.path.clone();
        assert!(!path.to_string_lossy().contains("one.time"));
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        assert!(fs::read_to_string(&path).unwrap().contains(&format!("url={link}\"")));
        drop(file);
        assert!(!path.exists());
    }
}
