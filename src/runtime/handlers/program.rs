//! Calls a program that has runc's command line.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::oci::defaults::PATH;

/// Maximum length of a failure's cause, in characters.
const CAUSE_CHARS: usize = 2_048;

/// An OCI runtime program with its state directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OciProgram {
    /// The executable.
    pub path: PathBuf,
    /// Arguments before all others.
    pub arguments: Vec<PathBuf>,
    /// The directory for its own records.
    pub root: PathBuf,
}

impl OciProgram {
    /// Builds a call of `verb` without standard streams. The program writes its errors to `log`, because the streams of
    /// `create` and `exec` belong to the container.
    pub fn command(&self, log: &Path, verb: &str) -> Command {
        let mut command = Command::new(&self.path);
        command.args(&self.arguments).arg("--root").arg(&self.root).arg("--log").arg(log);
        // NVIDIA's runtime and many hooks look up other programs.
        command.args(["--log-format", "json", verb]).env_clear().env("PATH", PATH);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }
}

/// Runs a command from [`OciProgram::command`] to its end, and removes its log.
pub fn run(mut command: Command, log: &Path) -> Result<(), String> {
    let status = command.status();
    conclude(status, Path::new(command.get_program()), log)
}

/// Turns the end of a call into its result, and removes its log.
pub fn conclude(status: std::io::Result<std::process::ExitStatus>, program: &Path, log: &Path) -> Result<(), String> {
    let text = fs::read(log).unwrap_or_default();
    let _ = fs::remove_file(log);
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(last_error(&text).unwrap_or_else(|| format!("{} failed: {status}", program.display()))),
        Err(error) => Err(format!("failed to run {}: {error}", program.display())),
    }
}

/// runsc does not separate its entries by newlines, and other programs ignore the requested format.
fn last_error(log: &[u8]) -> Option<String> {
    let entries = serde_json::Deserializer::from_slice(log).into_iter::<Value>().map_while(Result::ok);
    let errors = entries.filter(|entry| entry.get("level").is_some_and(|level| level == "error" || level == "fatal"));
    let message = errors.filter_map(|entry| entry.get("msg")?.as_str().map(str::to_owned)).last();
    let message = message.or_else(|| String::from_utf8_lossy(log).lines().next_back().map(str::to_owned))?;
    Some(message.trim().chars().take(CAUSE_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oci_program_failure_is_the_last_error_of_its_log() {
        let json =
            br#"{"msg":"first","level":"error"}{"msg":"second\n","level":"error"} {"msg":"x","level":"warning"}"#;
        assert_eq!(last_error(json).as_deref(), Some("second"));
        assert_eq!(last_error(b"note\nplain text\n").as_deref(), Some("plain text"));
        assert_eq!(last_error(b""), None);
    }
}
