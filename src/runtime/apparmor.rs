//! AppArmor on this machine: whether the kernel has it, the default profile of containers, and which profiles are loaded.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};

use shoal_node::pod::DEFAULT_APPARMOR;

/// The program that compiles and loads profiles.
const PARSER: &str = "apparmor_parser";
/// The kernel's list of loaded profiles, a line `name (mode)` each.
const PROFILES: &str = "/sys/kernel/security/apparmor/profiles";
/// Rules of the default profile.
const RULES: &str = include_str!("apparmor/default.rules");

/// Whether the kernel enforces profiles.
pub fn is_enabled() -> bool {
    libcontainer::apparmor::is_enabled().unwrap_or(false)
}

/// Whether the program that loads profiles is installed.
pub fn has_parser() -> bool {
    Command::new(PARSER).arg("--version").output().is_ok()
}

/// Loads the default profile where the kernel has AppArmor. Answers whether containers can be confined.
pub fn prepare() -> bool {
    let warn = |error: &io::Error| tracing::warn!(%error, "{PARSER} failed; pods that request an AppArmor profile are rejected");
    is_enabled() && load_default().inspect_err(warn).is_ok()
}

/// Checks that a container can be confined by `profile`. The default one is loaded again where it was removed.
///
/// # Errors
/// Where the kernel does not have it.
pub fn ensure(profile: &str) -> io::Result<()> {
    let loaded = std::fs::read_to_string(PROFILES)?;
    if loaded.lines().any(|line| line.rsplit_once(" (").is_some_and(|(name, _)| name == profile)) {
        return Ok(());
    }
    if profile == DEFAULT_APPARMOR { load_default() } else { Err(io::Error::other("the profile is not loaded")) }
}

fn load_default() -> io::Result<()> {
    let text = format!("profile {DEFAULT_APPARMOR} flags=(attach_disconnected,mediate_deleted) {{\n{RULES}}}\n");
    let mut command = Command::new(PARSER);
    let mut parser =
        command.args(["--replace", "--skip-cache"]).stdin(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let written = parser.stdin.take().map_or(Ok(()), |mut input| input.write_all(text.as_bytes()));
    let output = parser.wait_with_output()?;
    if output.status.success() {
        written
    } else {
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
    }
}
