//! Takes verified binaries from the folder that `make release` writes, by its URL or its path.
//!
//! Every file is checked against `SHA256SUMS` before it is decoded. The temporary files have no names, so an
//! interrupted command leaves nothing behind.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::read::GzDecoder;
use reqwest::{StatusCode, Url};

use super::binary::{LocalBinary, check_sha256, open_regular, path_of, public_key};
use crate::arguments::cluster::UpgradeFlags;
use crate::failure::Failure;
use crate::settings::{Settings, Sources};
use crate::up;
use shoal_actors::upgrade::verify;
use shoal_model::CollectTree as _;
use shoal_procedure::upgrade::operation::{Checksum, MAX_BINARY_BYTES, MAX_SIGNATURE_BYTES};

const SUMS: &str = "SHA256SUMS";
const SUMS_SIGNATURE: &str = "SHA256SUMS.minisig";
const MAX_SUMS_BYTES: u64 = 1 << 20;
/// The limit of a tarball, both compressed and uncompressed.
const MAX_TARBALL_BYTES: u64 = MAX_BINARY_BYTES;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit of one download. A tarball of 40 MiB needs 12 KiB/s.
const DOWNLOAD_TIMEOUT: Duration = Duration::from_hours(1);

/// Where a release folder is.
pub(super) enum FolderLocation {
    Directory(PathBuf),
    Web(Url),
}

/// A release folder whose checksums have been read.
pub(super) struct ReleaseFolder<'a> {
    location: &'a FolderLocation,
    checksums: BTreeMap<String, Checksum>,
    /// The newest version in it.
    version: String,
}

impl FolderLocation {
    /// `None` if the argument is neither a URL nor a directory.
    pub fn parse(argument: &Path) -> Result<Option<Self>, Failure> {
        let Some(text) = argument.to_str().filter(|text| text.contains("://") && !argument.exists()) else {
            return Ok(argument.is_dir().then(|| Self::Directory(argument.to_owned())));
        };
        let url = Url::parse(text).map_err(|error| Failure::usage(format!("the URL is invalid: {error}")))?;
        match (url.scheme(), url.to_file_path()) {
            ("http" | "https", _) => Ok(Some(Self::Web(url))),
            ("file", Ok(path)) => Ok(Some(Self::Directory(path))),
            _ => Err(Failure::usage("the URL must start with https://, http:// or file:///")),
        }
    }

    /// Whether another host on the network could replace the files.
    fn is_unauthenticated(&self) -> bool {
        matches!(self, Self::Web(url) if url.scheme() == "http" && !is_loopback(url))
    }

    async fn fetch(&self, name: &str, max_bytes: u64) -> Result<File, Failure> {
        let file = match self {
            Self::Directory(path) => {
                open_regular(&path.join(name), max_bytes).and_then(|file| temporary_copy(&mut file.take(max_bytes)))
            }
            Self::Web(url) => download(url, name, max_bytes).await,
        };
        file.map_err(|failure| failure.context(&format!("failed to fetch {name}")))
    }
}

/// Leaves out the credentials and the query of a URL.
impl fmt::Display for FolderLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::Web(url) => write!(f, "{}{}", url.origin().ascii_serialization(), url.path()),
        }
    }
}

impl<'a> ReleaseFolder<'a> {
    /// Reads `SHA256SUMS`, and checks it against `--sha256` and `--public-key`, or else against this host's keys.
    pub async fn open(location: &'a FolderLocation, flags: &UpgradeFlags) -> Result<Self, Failure> {
        let (keys, origin) = match flags.public_key.as_deref() {
            Some(key) => (vec![public_key(key)?], "--public-key"),
            None if flags.sha256.is_some() => (Vec::new(), ""),
            None => (host_keys(), "this host's `upgrade.public_keys`"),
        };
        if flags.signature.is_some() {
            return Err(Failure::usage("--signature applies only to a binary; a release folder has its own"));
        }
        if location.is_unauthenticated() && keys.is_empty() && flags.sha256.is_none() {
            return Err(Failure::usage(
                "plain HTTP does not protect the download; use HTTPS, or pass --public-key, or --sha256 with the \
                 checksum of SHA256SUMS",
            ));
        }
        let sums = location.fetch(SUMS, MAX_SUMS_BYTES).await?;
        let path = path_of(&sums);
        check_sha256(&verify::checksum(&path)?, flags.sha256.as_ref()).map_err(|failure| failure.context(SUMS))?;
        if !keys.is_empty() {
            let signature = location.fetch(SUMS_SIGNATURE, MAX_SIGNATURE_BYTES as u64).await;
            let signature = signature.map_err(|failure| failure.context(&format!("{origin} requires a signature")))?;
            verify::check_signature(&path, &text_of(&signature)?, &keys, origin)
                .map_err(|error| Failure::from(error).context(SUMS))?;
        }
        let checksums = parse_checksums(&text_of(&sums)?);
        let version = newest_version(&checksums)
            .ok_or_else(|| Failure::new("SHA256SUMS lists no tarball of Shoal; pass the folder of a release"))?;
        Ok(Self { location, checksums, version })
    }

    /// Refuses to replace the version `running` of `node` with an older one, as an outdated mirror would.
    pub fn check_not_older(&self, node: &str, running: &str) -> Result<(), Failure> {
        if precedence(&self.version) >= precedence(running) {
            return Ok(());
        }
        Err(Failure::new(format!(
            "it has version {}, but node {node} runs {running}; to go back, use --rollback or pass the binary itself",
            self.version
        )))
    }

    /// The binary of each architecture. `nodes` names one node for each.
    pub async fn binaries(&self, nodes: &BTreeMap<String, String>) -> Result<Vec<LocalBinary>, Failure> {
        for (architecture, node) in nodes {
            let tarball = format!("{}.tar.gz", self.stem(architecture));
            if !self.checksums.contains_key(&tarball) {
                return Err(Failure::new(format!("node {node} needs {tarball}, which SHA256SUMS does not list")));
            }
        }
        let mut binaries = Vec::new();
        for architecture in nodes.keys() {
            binaries.push(self.binary(architecture).await?);
        }
        Ok(binaries)
    }

    async fn binary(&self, architecture: &str) -> Result<LocalBinary, Failure> {
        let stem = self.stem(architecture);
        let signature_name = format!("{stem}.binary.minisig");
        let signature = if self.checksums.contains_key(&signature_name) {
            Some(text_of(&self.fetch_verified(&signature_name, MAX_SIGNATURE_BYTES as u64).await?)?)
        } else {
            None
        };
        let name = format!("{stem}.tar.gz");
        eprintln!("fetching {name}");
        let tarball = self.fetch_verified(&name, MAX_TARBALL_BYTES).await?;
        let binary = extract(&tarball, &format!("{stem}/bin/shoal"))
            .and_then(|file| LocalBinary::new(format!("Shoal {} for {architecture}", self.version), file, signature))
            .map_err(|failure| failure.context(&format!("failed to take the binary from {name}")))?;
        if binary.architecture != architecture {
            return Err(Failure::new(format!("the binary in {name} is built for {}", binary.architecture)));
        }
        Ok(binary)
    }

    async fn fetch_verified(&self, name: &str, max_bytes: u64) -> Result<File, Failure> {
        let file = self.location.fetch(name, max_bytes).await?;
        if self.checksums.get(name) != Some(&verify::checksum(&path_of(&file))?) {
            return Err(Failure::new(format!("the checksum of {name} does not match SHA256SUMS; no node was changed")));
        }
        Ok(file)
    }

    fn stem(&self, architecture: &str) -> String {
        format!("shoal_{}_{architecture}", self.version)
    }
}

/// The keys of the node on this host. Each node checks the signature of the binary itself, so a client that has no readable
/// configuration needs none. The signature of `SHA256SUMS` also covers the version and the archive around the binary.
fn host_keys() -> Vec<String> {
    let sources = Sources { environment: up::environment(), ..Sources::default() };
    Settings::load(&sources).map_or_default(|settings| settings.node.upgrade.public_keys)
}

async fn download(folder: &Url, name: &str, max_bytes: u64) -> Result<File, Failure> {
    let describe = |error: reqwest::Error| Failure::from(error.without_url());
    let mut url = folder.clone();
    url.set_path(&format!("{}/{name}", folder.path().trim_end_matches('/')));
    let tls = shoal_tls::ServerVerifier::new(shoal_tls::TrustStore::cached_system()).client_config(None)?;
    let client = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("shoal/", env!("CARGO_PKG_VERSION")))
        .https_only(url.scheme() == "https")
        .connect_timeout(IDLE_TIMEOUT)
        .read_timeout(IDLE_TIMEOUT)
        .timeout(DOWNLOAD_TIMEOUT);
    let client = if is_loopback(&url) { client.no_proxy() } else { client };
    let mut response = client.build().map_err(describe)?.get(url).send().await.map_err(describe)?;
    match response.status() {
        StatusCode::OK => {}
        StatusCode::NOT_FOUND if name == SUMS => {
            return Err(Failure::new("the server returned 404 Not Found; pass the URL of the folder that holds it"));
        }
        status => return Err(Failure::new(format!("the server returned {status}"))),
    }
    let mut file = tempfile::tempfile().map_err(temporary_failure)?;
    let mut size_bytes = 0;
    while let Some(chunk) = response.chunk().await.map_err(describe)? {
        size_bytes += chunk.len() as u64;
        if size_bytes > max_bytes {
            return Err(Failure::new(format!("it is larger than {max_bytes} bytes")));
        }
        file.write_all(&chunk).map_err(temporary_failure)?;
    }
    Ok(file)
}

fn extract(tarball: &File, member: &str) -> Result<File, Failure> {
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(path_of(tarball))?).take(MAX_TARBALL_BYTES));
    // Raw entries are not buffered, unlike the headers for long names.
    for entry in archive.entries()?.raw(true) {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() && *entry.path_bytes() == *member.as_bytes() {
            let file = temporary_copy(&mut entry)?;
            if file.metadata()?.len() != entry.size() {
                return Err(Failure::new("the archive is truncated or too large"));
            }
            return Ok(file);
        }
    }
    Err(Failure::new(format!("the archive has no file {member}")))
}

fn temporary_copy(content: &mut dyn io::Read) -> Result<File, Failure> {
    let mut file = tempfile::tempfile().map_err(temporary_failure)?;
    match io::copy(content, &mut file) {
        Ok(_) => Ok(file),
        Err(error) if error.kind() == io::ErrorKind::StorageFull => Err(temporary_failure(error)),
        Err(error) => Err(error.into()),
    }
}

fn temporary_failure(error: io::Error) -> Failure {
    let directory = std::env::temp_dir();
    Failure::new(format!("failed to write to {}: {error}; set TMPDIR to another directory", directory.display()))
}

/// Reads the output of `sha256sum`. Skips names that are not safe in a path, in a URL and on a terminal.
fn parse_checksums(text: &str) -> BTreeMap<String, Checksum> {
    let entries = text.trim_start_matches('\u{feff}').lines().filter_map(|line| {
        let (sha256, name) = line.trim().split_once([' ', '\t'])?;
        let name = name.trim_start_matches([' ', '\t', '*']);
        let is_plain = name.chars().all(|character| character.is_ascii_alphanumeric() || "._+~-".contains(character));
        Some((name.to_owned(), sha256.parse::<Checksum>().ok().filter(|_| is_plain)?))
    });
    entries.collect_tree()
}

fn newest_version(checksums: &BTreeMap<String, Checksum>) -> Option<String> {
    let versions = checksums.keys().filter_map(|name| {
        let (version, _) = name.strip_prefix("shoal_")?.strip_suffix(".tar.gz")?.split_once('_')?;
        version.starts_with(|first: char| first.is_ascii_digit()).then_some(version)
    });
    versions.max_by_key(|version| precedence(version)).map(str::to_owned)
}

/// Orders versions by their numbers, and a pre-release before its release.
fn precedence(version: &str) -> (Vec<u64>, bool) {
    let release = version.split('+').next().unwrap_or_default();
    let numbers = release.split(['-', '~']).next().unwrap_or_default();
    (numbers.split('.').map(|number| number.parse().unwrap_or(0)).collect(), numbers == release)
}

fn is_loopback(url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

fn text_of(file: &File) -> io::Result<String> {
    Ok(String::from_utf8_lossy(&fs::read(path_of(file))?).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn release_folder_offers_its_newest_version() {
        for (names, expected) in [
            ("shoal_0.9.0_amd64.tar.gz *shoal_0.10.0_arm64.tar.gz", Some("0.10.0")),
            ("shoal_1.0.0~rc1_amd64.tar.gz shoal_1.0.0_amd64.tar.gz shoal_2.0.0_amd64.deb", Some("1.0.0")),
            ("shoal_1/../../x_amd64.tar.gz shoal_client_1.0.0_amd64.tar.gz", None),
        ] {
            let text: String = names.split(' ').map(|name| format!("{} {name}\r\n", "ab".repeat(32))).collect();
            assert_eq!(newest_version(&parse_checksums(&text)).as_deref(), expected, "{names}");
        }
        assert!(parse_checksums(&format!("\u{feff}{}\tname \n", "AB".repeat(32))).contains_key("name"));
        assert_eq!(precedence("0.3.0+abc-dirty"), precedence("0.3.0"));
    }

    #[test]
    fn release_folder_needs_a_key_only_for_remote_http_and_hides_credentials() {
        for (argument, shown, needs_key) in [
            ("https://user:secret@example.com/a?token=secret", "https://example.com/a", false),
            ("http://localhost.example.com:81", "http://localhost.example.com:81/", true),
            ("http://192.0.2.1/a/", "http://192.0.2.1/a/", true),
            ("http://[::1]:81/a", "http://[::1]:81/a", false),
            ("file:///a%20b", "/a b", false),
        ] {
            let location = FolderLocation::parse(Path::new(argument)).unwrap().unwrap();
            assert_eq!((location.to_string(), location.is_unauthenticated()), (shown.to_owned(), needs_key));
        }
        assert!(FolderLocation::parse(Path::new("ftp://example.com")).is_err());
    }
}
