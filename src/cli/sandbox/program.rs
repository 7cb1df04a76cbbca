//! Runs and inspects other processes, for `shoal sandbox` and `shoal chaos`.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Output, Stdio};

use crate::failure::Failure;
use shoal_model::CollectTree as _;

/// Number of log lines that are shown for a failed node.
const TAIL_LINES: usize = 20;

/// Runs `ip` with words separated by spaces.
pub fn ip(words: &str) -> Result<(), Failure> {
    let output = Command::new("ip").args(words.split_whitespace()).stdin(Stdio::null()).output();
    let output = output.map_err(|error| Failure::from(error).context("cannot run `ip`"))?;
    outcome(&output).map(drop).map_err(|failure| failure.context(&format!("ip {words}")))
}

/// The standard output of a command that succeeded, or else all of its output as the error.
pub fn outcome(output: &Output) -> Result<String, Failure> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
    if output.status.success() {
        return Ok(text(&output.stdout));
    }
    let said = [text(&output.stdout), text(&output.stderr)].join(" ");
    Err(Failure::new(if said.trim().is_empty() { output.status.to_string() } else { said.trim().to_owned() }))
}

/// Removes Shoal's variables from the command's environment, because they describe the host's own node.
pub fn remove_settings(command: &mut Command) {
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("SHOAL_")) {
        command.env_remove(name);
    }
}

/// The last lines of a log file.
pub fn log_tail(path: &Path) -> String {
    let text = std::fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().rev().take(TAIL_LINES).collect();
    lines.into_iter().rev().collect::<Vec<_>>().join("\n")
}

/// Prints a warning. Unlike `eprintln!`, it does not panic if the terminal is gone.
pub(super) fn warn(message: &str) {
    let _ = writeln!(std::io::stderr(), "warning: {}", crate::terminal::escape(&message));
}

/// Every process with its parent.
pub fn parents() -> BTreeMap<u32, u32> {
    let names = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = names.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let parent = |pid: u32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let line = status.lines().find_map(|line| line.strip_prefix("PPid:"))?;
        Some((pid, line.trim().parse().ok()?))
    };
    pids.filter_map(parent).collect_tree()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_process_has_a_parent_but_the_first() {
        let parents = parents();
        assert_eq!(parents.get(&std::process::id()).copied(), Some(std::os::unix::process::parent_id()));
    }
}
