//! The sources of manifests: files, directories, URLs and standard input, each read within a size limit.

use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[cfg(not(any(test, feature = "full")))]
use http::Uri as Url;
#[cfg(any(test, feature = "full"))]
use reqwest::Url;

use crate::failure::Failure;

const ADVICE: &str = "download the file and pass its path";
/// Maximum number of manifest files in the directories of one command.
const MAX_FILES: usize = 10_000;
/// Maximum size of a file or of standard input.
const MAX_FILE_BYTES: usize = 1 << 30;
/// The limits of a download. The largest published bundles of CustomResourceDefinitions have about 20 MiB.
const DOWNLOAD_LIMITS: DownloadLimits = DownloadLimits {
    max_bytes: 64 << 20,
    idle_timeout: Duration::from_secs(20),
    total_timeout: Duration::from_secs(120),
};

#[derive(Debug, Clone, Copy)]
pub(super) struct DownloadLimits {
    pub max_bytes: usize,
    pub idle_timeout: Duration,
    pub total_timeout: Duration,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Source {
    StandardInput,
    File(PathBuf),
    Url(Url),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::StandardInput => f.write_str("standard input"),
            Self::File(path) => write!(f, "{}", path.display()),
            // The user info and the query can contain credentials.
            Self::Url(url) => {
                let text = url.to_string();
                let (scheme, rest) = text.split_once("://").unwrap_or_default();
                let host = rest.split(['/', '?']).next().and_then(|authority| authority.rsplit('@').next());
                write!(f, "{scheme}://{}{}", host.unwrap_or_default(), url.path())
            }
        }
    }
}

impl Source {
    pub(super) async fn load(&self) -> Result<Vec<u8>, Failure> {
        match self {
            Self::StandardInput => read_limited(std::io::stdin()),
            Self::File(path) => read_limited(std::fs::File::open(path)?),
            #[cfg(any(test, feature = "full"))]
            Self::Url(url) => download(url, DOWNLOAD_LIMITS).await,
            #[cfg(not(any(test, feature = "full")))]
            Self::Url(url) => download_with_curl(url, DOWNLOAD_LIMITS).await,
        }
    }
}

/// Expands the arguments of `--filename`. An argument that is not an existing path can be a comma-separated list.
pub(super) fn expand(arguments: &[PathBuf], recursive: bool) -> Result<Vec<Source>, Failure> {
    let mut sources = Vec::new();
    for argument in arguments {
        match argument.to_str().filter(|text| !argument.exists() && !is_url(text)) {
            Some(list) => list.split(',').try_for_each(|path| add(Path::new(path), recursive, &mut sources))?,
            None => add(argument, recursive, &mut sources)?,
        }
    }
    Ok(sources)
}

fn add(argument: &Path, recursive: bool, sources: &mut Vec<Source>) -> Result<(), Failure> {
    match argument.to_str() {
        Some("-") => sources.push(Source::StandardInput),
        Some(text) if is_url(text) => {
            sources.push(Source::Url(text.parse().map_err(|error| Failure::from(error).context("invalid URL"))?));
        }
        _ if argument.is_dir() => add_directory(argument, recursive, sources)?,
        _ => sources.push(Source::File(argument.to_path_buf())),
    }
    Ok(())
}

/// Adds the manifest files of a directory in lexical order. Symbolic links to directories are not followed.
fn add_directory(directory: &Path, recursive: bool, sources: &mut Vec<Source>) -> Result<(), Failure> {
    let name = directory.display().to_string();
    let entries = std::fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> = entries.map_err(|error| Failure::from(error).context(&name))?;
    paths.sort();
    for path in paths {
        if path.is_dir() {
            if recursive && !path.is_symlink() {
                add_directory(&path, recursive, sources)?;
            }
        } else if path
            .extension()
            .is_some_and(|extension| ["yaml", "yml", "json"].iter().any(|known| extension == *known))
        {
            sources.push(Source::File(path));
        }
        if sources.len() > MAX_FILES {
            return Err(Failure::new(format!("{name}: more than {MAX_FILES} manifest files; apply them in parts")));
        }
    }
    Ok(())
}

fn is_url(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

fn read_limited(reader: impl Read) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    reader.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > MAX_FILE_BYTES {
        return Err(Failure::new(format!("the input is larger than {} MiB", MAX_FILE_BYTES >> 20)));
    }
    Ok(bytes)
}

/// The client-only binary has no HTTP client with redirects and proxies. macOS and Windows include curl.
#[cfg(any(test, not(feature = "full")))]
pub(super) async fn download_with_curl(url: &Url, limits: DownloadLimits) -> Result<Vec<u8>, Failure> {
    use std::process::Stdio;

    use tokio::io::AsyncReadExt as _;

    let url = url.to_string();
    let [idle, total] = [limits.idle_timeout, limits.total_timeout].map(|time| time.as_secs().max(1).to_string());
    let mut command = tokio::process::Command::new("curl");
    command.args(["--disable", "--silent", "--show-error", "--fail", "--globoff", "--location", "--max-redirs", "10"]);
    command.args(["--proto", if url.starts_with("https:") { "=https" } else { "=http,https" }]);
    command.args(["--connect-timeout", &idle, "--speed-time", &idle, "--max-time", &total, "--url", &url]);
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true).spawn();
    let mut curl = spawned.map_err(|error| Failure::new(format!("failed to run curl: {error}; {ADVICE}")))?;
    let mut bytes = Vec::new();
    if let Some(stdout) = curl.stdout.take() {
        stdout.take(limits.max_bytes as u64 + 1).read_to_end(&mut bytes).await?;
    }
    if bytes.len() > limits.max_bytes {
        return Err(Failure::new(format!("the response is larger than {} MiB; {ADVICE}", limits.max_bytes >> 20)));
    }
    let output = curl.wait_with_output().await?;
    if !output.status.success() {
        return Err(Failure::new(format!("the download failed: {}", String::from_utf8_lossy(&output.stderr).trim())));
    }
    Ok(bytes)
}

#[cfg(any(test, feature = "full"))]
pub(super) async fn download(url: &Url, limits: DownloadLimits) -> Result<Vec<u8>, Failure> {
    let describe = |error: reqwest::Error| {
        if error.is_timeout() {
            return Failure::new(format!("the download timed out; {ADVICE}"));
        }
        Failure::from(error.without_url()).context("the download failed")
    };
    let tls = shoal_tls::ServerVerifier::new(shoal_tls::TrustStore::cached_system()).client_config(None)?;
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")))
        .https_only(url.scheme() == "https")
        .connect_timeout(limits.idle_timeout)
        .read_timeout(limits.idle_timeout)
        .timeout(limits.total_timeout);
    let mut response = client.build().map_err(describe)?.get(url.clone()).send().await.map_err(describe)?;
    if response.status() != reqwest::StatusCode::OK {
        return Err(Failure::new(format!("the server returned {}", response.status())));
    }
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        if bytes.len() + chunk.len() > limits.max_bytes {
            return Err(Failure::new(format!("the response is larger than {} MiB; {ADVICE}", limits.max_bytes >> 20)));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}
