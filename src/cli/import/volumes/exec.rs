//! Runs a command in a copy pod, and presents its stdin and stdout as one stream.
//!
//! kube's `AttachedProcess` does not suit bulk data: it sends 4 KiB frames, stops sending while its output is unread,
//! and leaves stdout open when the connection fails.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _, future};
use kube::api::AttachParams;
use serde_json::Value;
use tokio::time::timeout;
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use crate::client::Session;
use crate::failure::Failure;
use shoal_archive::JobStream;
use shoal_import::volumes::copy_pod::CONTAINER;
use shoal_kube::json::text;
use shoal_model::json_text;

const CONNECT_TIMEOUT: Duration = Duration::from_mins(1);
const MAX_STDERR_BYTES: usize = 2048;
// The first byte of a frame in the protocol `channel.k8s.io`.
const STDIN: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const STATUS: u8 = 3;

/// Starts `command` in the pod `name` of the API path `pods`. A failure of the command is a read error with its stderr.
///
/// The command must not wait for the end of its input, which servers before Kubernetes 1.30 cannot signal.
pub(super) async fn exec(
    session: &Session,
    pods: &str,
    name: &str,
    command: Vec<String>,
) -> Result<Box<dyn JobStream>, Failure> {
    let parameters = AttachParams::default().container(CONTAINER).stdin(true).stdout(true).stderr(true);
    let request = kube::core::Request::new(pods).exec(name, command, &parameters)?;
    let connection = timeout(CONNECT_TIMEOUT, session.client.connect(request)).await;
    let connection = connection.map_err(|_| Failure::new("the exec request timed out"))?;
    let (sink, frames) = connection.map_err(|error| session.explain(error))?.into_stream().split();
    let mut stderr = Vec::new();
    let stdout = frames.map(move |frame| match frame {
        Ok(frame) if frame.is_binary() => demultiplex(&frame.into_data(), &mut stderr),
        Ok(_) => Ok(Bytes::new()),
        Err(error) => Err(io::Error::other(error)),
    });
    let stdin = sink.sink_map_err(io::Error::other).with(|data: Bytes| {
        let mut frame = vec![STDIN];
        frame.extend_from_slice(&data);
        future::ready(io::Result::Ok(frame.into()))
    });
    Ok(Box::new(tokio::io::join(StreamReader::new(stdout), SinkWriter::new(CopyToBytes::new(stdin)))))
}

/// Returns the frame's part of stdout, which can be empty.
fn demultiplex(frame: &Bytes, stderr: &mut Vec<u8>) -> io::Result<Bytes> {
    match frame.split_first() {
        Some((&STDOUT, _)) => return Ok(frame.slice(1..)),
        Some((&STDERR, data)) => stderr.extend(data.iter().take(MAX_STDERR_BYTES - stderr.len())),
        Some((&STATUS, data)) if !data.is_empty() => {
            let status: Value = json_text::read(data).map_err(io::Error::other)?;
            if text(&status, "/status") != "Success" {
                let output = String::from_utf8_lossy(stderr);
                let cause = if output.trim().is_empty() { text(&status, "/message") } else { output.trim() };
                return Err(io::Error::other(cause.to_owned()));
            }
        }
        _ => {}
    }
    Ok(Bytes::new())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn import_exec_separates_data_from_errors() {
        let failure = "\x03{\"status\":\"Failure\",\"message\":\"exit code 127\"}";
        let mut stderr = Vec::new();
        for (frame, expected) in [
            ("\x01data", Ok("data")),
            ("\x03", Ok("")),
            (failure, Err("exit code 127")),
            ("\x02dd: not found\n", Ok("")),
            ("\x03{\"status\":\"Success\"}", Ok("")),
            (failure, Err("dd: not found")),
        ] {
            let actual = demultiplex(&Bytes::from(frame), &mut stderr).map_err(|error| error.to_string());
            assert_eq!(actual, expected.map(Bytes::from).map_err(str::to_owned), "{frame:?}");
        }
    }
}
