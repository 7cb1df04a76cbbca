//! Runs one plugin process, with limits on its time and output.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Map, Value};
use shoal_model::json_text;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};

use super::config::text;
use crate::child::BoundChild;

/// For each of standard output and standard error.
const MAX_OUTPUT_BYTES: u64 = 1 << 20;
/// How often a program that an installer is still writing is tried, until the timeout.
const BUSY_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// A plugin whose process group is killed unless it has finished.
struct RunningPlugin(BoundChild);

impl Drop for RunningPlugin {
    fn drop(&mut self) {
        // The child has an ID until it is reaped, so the ID cannot have been reused.
        if let Some(id) = self.0.process.id() {
            let _ = killpg(Pid::from_raw(id as i32), Signal::SIGKILL);
        }
    }
}

/// Returns the standard output, or the cause of the failure.
pub(super) async fn run(
    program: &Path,
    variables: &[(&str, String)],
    input: &[u8],
    timeout: Duration,
) -> Result<Vec<u8>, String> {
    match tokio::time::timeout(timeout, communicate(program, variables, input)).await {
        Ok(outcome) => outcome.map_err(|error| error.to_string()),
        Err(_) => Err(format!("timed out after {timeout:?}")),
    }
}

async fn communicate(program: &Path, variables: &[(&str, String)], input: &[u8]) -> io::Result<Vec<u8>> {
    let mut plugin = loop {
        match BoundChild::spawn(command(program, variables)) {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {}
            spawned => break RunningPlugin(spawned?),
        }
        tokio::time::sleep(BUSY_RETRY_INTERVAL).await;
    };
    let process = &mut plugin.0.process;
    let stdin = process.stdin.take();
    let write = async move {
        if let Some(mut stdin) = stdin {
            // If the plugin exits early, its own message is more useful than a broken pipe.
            let _ = stdin.write_all(input).await;
        }
        io::Result::Ok(())
    };
    let streams = futures::future::try_join3(write, read(process.stdout.take()), read(process.stderr.take()));
    let ((), stdout, stderr) = streams.await?;
    let status = process.wait().await?;
    if status.success() {
        return Ok(stdout);
    }
    Err(io::Error::other(format!("{} ({status})", error_message(&stdout, &stderr).trim())))
}

fn command(program: &Path, variables: &[(&str, String)]) -> Command {
    let mut command = Command::new(program);
    // Settings can hold secrets, such as the join token.
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.as_encoded_bytes().starts_with(b"SHOAL_")) {
        command.env_remove(name);
    }
    command.envs(variables.iter().cloned()).process_group(0);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

async fn read(stream: Option<impl AsyncRead + Unpin>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if let Some(stream) = stream {
        stream.take(MAX_OUTPUT_BYTES + 1).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 > MAX_OUTPUT_BYTES {
        return Err(io::Error::other(format!("printed more than {MAX_OUTPUT_BYTES} bytes")));
    }
    Ok(bytes)
}

fn error_message(stdout: &[u8], stderr: &[u8]) -> String {
    let error: Map<String, Value> =
        json_text::read_with_limit(stdout, json_text::MAX_MESSAGE_VALUES).unwrap_or_default();
    match (text(&error, "msg"), text(&error, "details")) {
        ("", _) if stdout.is_empty() && stderr.is_empty() => "no message".to_owned(),
        ("", _) => String::from_utf8_lossy(if stderr.is_empty() { stdout } else { stderr }).into_owned(),
        (message, "") => message.to_owned(),
        (message, details) => format!("{message}; {details}"),
    }
}
