//! The collectors that need no API: the local node's socket and settings, its journal, and the host's tools.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde_json::{Map, Value, json};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use super::{Collector, MAX_BYTES, redact};
use crate::control::{self, LocalRequest};
use crate::failure::Failure;
use crate::install::configuration::drop_ins;
use crate::install::layout::{UNIT, read_if_exists};
use crate::install::unit;
use crate::settings::SYSTEM_DATA;
use crate::{started, version};
use shoal_model::CollectTree as _;

const SYSTEM_CONFIG: &str = "/etc/shoal/config.toml";
const JOURNAL_LINES: &str = "--lines=20000";
/// Each file with its command. Process lists are left out, because arguments may hold credentials.
const COMMANDS: &[(&str, &str, &[&str])] = &[
    ("nftables.txt", "nft", &["list", "ruleset"]),
    ("iptables.txt", "iptables-save", &[]),
    ("routes-ipv4.txt", "ip", &["-4", "route", "show", "table", "all"]),
    ("routes-ipv6.txt", "ip", &["-6", "route", "show", "table", "all"]),
    ("links.txt", "ip", &["-details", "-statistics", "address", "show"]),
    ("disks.txt", "df", &["-h", "--local"]),
];
const FILES: [&str; 5] = ["/etc/os-release", "/etc/resolv.conf", "/proc/version", "/proc/meminfo", "/proc/loadavg"];

pub fn collectors<'a>(data: Option<&Path>) -> Vec<Collector<'a>> {
    let given = data.map(|data| data.display().to_string());
    let node = started::settings(None, given.as_deref()).ok();
    let data =
        node.as_ref().map_or_else(|| data.unwrap_or(Path::new(SYSTEM_DATA)).to_owned(), |node| node.data.clone());
    let run = node.map_or_else(|| crate::settings::run_directory(&data), |node| node.run);
    let status = own_command("status", data.clone());
    let mut collectors = vec![
        Collector::new("version.json", async { Ok(format!("{:#}\n", version::to_json())) }),
        Collector::new("node/settings.json", std::future::ready(settings(&data))),
        Collector::new("node/journal.txt", journal(data.clone())),
        Collector::new("node/status.txt", async move { Ok(redact::status(&status.await?)) }),
        Collector::new("node/config.txt", own_command("config show", data.clone())),
        Collector::new("node/doctor.txt", own_command("doctor", data)),
    ];
    for (file, field) in
        [("members.json", "members"), ("metrics.txt", "metrics"), ("node.json", "nodes"), ("pods.json", "pods")]
    {
        collectors.push(Collector::new(format!("node/{file}"), local_status(run.clone(), field)));
    }
    for (file, program, arguments) in COMMANDS {
        let content = async move { successful(capture(program, arguments).await?) };
        collectors.push(Collector::new(format!("host/{file}"), content));
    }
    for path in FILES {
        let name = path.rsplit('/').next().unwrap_or_default();
        collectors.push(Collector::new(format!("host/{name}"), async move { Ok(std::fs::read_to_string(path)?) }));
    }
    collectors
}

/// The node's flags, variables and configuration files. Files are parsed, because comments cannot be redacted.
fn settings(data: &Path) -> Result<String, Failure> {
    let sources = started::sources(None, Some(&data.display().to_string()))?;
    let main = sources.file.clone().unwrap_or_else(|| SYSTEM_CONFIG.into());
    let mut files = Vec::new();
    for path in [main.clone()].into_iter().chain(drop_ins(&main)) {
        let Some(text) = read_if_exists(&path)? else { continue };
        // The parser's error would quote the line.
        let content = toml::from_str::<Value>(&text).unwrap_or_else(|_| "<invalid TOML>".into());
        files.push(json!({ "path": path, "settings": content }));
    }
    let pairs = |pairs: Vec<(String, String)>| {
        pairs.into_iter().map(|(key, value)| (key, value.into())).collect_tree::<Map<_, _>>()
    };
    let variables = sources.environment.into_iter().filter(|(name, _)| crate::settings::is_setting(name)).collect();
    let mut all = json!({ "flags": pairs(sources.flags), "environment": pairs(variables), "files": files });
    redact::settings(&mut all);
    Ok(format!("{all:#}\n"))
}

/// One field of the status on the local socket, which every node serves without a quorum or a kubeconfig.
async fn local_status(run: PathBuf, field: &str) -> Result<String, Failure> {
    let mut status: Value = control::ask(&run, &LocalRequest::Status).await?;
    match status.get_mut(field).map_or_default(Value::take) {
        Value::Null => Err(Failure::new("the node did not report it")),
        Value::String(text) => Ok(text),
        mut objects => {
            redact::objects(&mut objects);
            Ok(format!("{objects:#}\n"))
        }
    }
}

async fn journal(data: PathBuf) -> Result<String, Failure> {
    let name = unit::recorded(&data).unwrap_or_else(|| UNIT.to_owned());
    let arguments = ["--unit", &name, JOURNAL_LINES, "--output=short-iso-precise", "--no-pager", "--quiet"];
    match successful(capture("journalctl", &arguments).await?)? {
        text if text.is_empty() => Err(Failure::new(format!(
            "the journal has no entries for {name}; a node that was started by hand logs to its standard error"
        ))),
        text => Ok(text),
    }
}

/// The output of a `shoal` command. It is a finding even if the command fails.
async fn own_command(command: &str, data: PathBuf) -> Result<String, Failure> {
    let arguments: Vec<&OsStr> =
        command.split(' ').chain(["--data"]).map(OsStr::new).chain([data.as_os_str()]).collect();
    let output = capture(std::env::current_exe()?, &arguments).await?;
    if output.stdout.is_empty() { successful(output) } else { Ok(output.stdout + &output.stderr) }
}

struct CapturedOutput {
    is_success: bool,
    stdout: String,
    stderr: String,
}

fn successful(output: CapturedOutput) -> Result<String, Failure> {
    if output.is_success { Ok(output.stdout) } else { Err(Failure::new(output.stderr.trim())) }
}

/// Runs a program, which is killed if the future is dropped.
async fn capture<A: AsRef<OsStr>>(program: impl AsRef<OsStr>, arguments: &[A]) -> Result<CapturedOutput, Failure> {
    let mut command = tokio::process::Command::new(&program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let failed = |error| Failure::new(format!("failed to run {}: {error}", program.as_ref().display()));
    let mut child = command.spawn().map_err(failed)?;
    let (stdout, stderr) = tokio::try_join!(read_limited(child.stdout.take()), read_limited(child.stderr.take()))?;
    // A program whose output was cut off ends with a broken pipe.
    let is_success = child.wait().await?.success() || stdout.len() as u64 >= MAX_BYTES;
    Ok(CapturedOutput { is_success, stdout, stderr })
}

async fn read_limited(pipe: Option<impl AsyncRead + Unpin>) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        pipe.take(MAX_BYTES).read_to_end(&mut bytes).await?;
    }
    if bytes.len() as u64 == MAX_BYTES {
        bytes.extend(b"\n<truncated>\n");
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
