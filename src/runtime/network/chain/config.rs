//! Reads the CNI configuration directory, and decides what each file is for.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use shoal_model::{SharedSort as _, json_text};

use super::result::VERSIONS;
use crate::volume::persistent::unless_missing;

/// The key that makes a file an additional network, and lists the namespaces that may use it.
pub(super) const NAMESPACES_KEY: &str = "shoal.dev/namespaces";
/// The plugin type that stands for Shoal's network at the start of a list.
const OWN_NETWORK: &str = "shoal";
/// Plugins that create no interface. An unknown plugin at the start of a list may be another runtime's main network.
const CHAINED_TYPES: [&str; 8] =
    ["bandwidth", "firewall", "istio-cni", "linkerd-cni", "portmap", "sbr", "tuning", "vrf"];
const MAX_FILES: usize = 256;
const MAX_FILE_BYTES: u64 = 256 << 10;
const MAX_PLUGINS: usize = 16;

/// The `cni` settings of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CniSettings {
    pub is_enabled: bool,
    pub config_dir: PathBuf,
    pub plugin_dir: PathBuf,
    /// For one call of one plugin.
    pub timeout: Duration,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileRole {
    /// Runs on `eth0` of every pod.
    Chained,
    /// Adds an interface to the pods that select it.
    Additional,
    /// Connects a CRI runtime to Shoal's network.
    Cri,
    /// Belongs to another network.
    Foreign,
}

pub(super) struct NetworkFile {
    pub path: PathBuf,
    content: Map<String, Value>,
}

/// A valid network configuration.
pub(super) struct PluginList {
    pub name: String,
    pub cni_version: String,
    pub plugins: Vec<Map<String, Value>>,
    pub namespaces: Vec<String>,
}

impl NetworkFile {
    fn read(path: &Path) -> Result<Self, String> {
        let read = || -> std::io::Result<Map<String, Value>> {
            let mut bytes = Vec::new();
            if File::open(path)?.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)? as u64 > MAX_FILE_BYTES {
                return Err(std::io::Error::other(format!("it is larger than {MAX_FILE_BYTES} bytes")));
            }
            let json = std::str::from_utf8(&bytes).map_err(|_| std::io::Error::other("it is not encoded in UTF-8"))?;
            Ok(json_text::read(json.trim_start_matches('\u{feff}').as_bytes())?)
        };
        let content =
            read().map_err(|error| format!("failed to read CNI configuration {}: {error}", path.display()))?;
        Ok(Self { path: path.to_owned(), content })
    }

    pub fn name(&self) -> &str {
        text(&self.content, "name")
    }

    pub fn role(&self) -> FileRole {
        let first = self.content.get("plugins").and_then(|plugins| plugins.get(0)?.as_object());
        match text(first.unwrap_or(&self.content), "type") {
            "shoal-cni" => FileRole::Cri,
            _ if self.content.contains_key(NAMESPACES_KEY) => FileRole::Additional,
            plugin if plugin == OWN_NETWORK || CHAINED_TYPES.contains(&plugin) => FileRole::Chained,
            _ => FileRole::Foreign,
        }
    }

    /// Validates the file, and selects its protocol version.
    pub fn plugin_list(&self) -> Result<PluginList, String> {
        self.parse().map_err(|cause| format!("invalid CNI configuration {}: {cause}", self.path.display()))
    }

    fn parse(&self) -> Result<PluginList, String> {
        let mut list = PluginList {
            name: self.field("name")?,
            cni_version: self.version()?,
            plugins: self.field("plugins")?,
            namespaces: self.field(NAMESPACES_KEY)?,
        };
        if !is_name(&list.name) {
            return Err(format!("{:?} is not a network name", list.name));
        }
        if list.plugins.is_empty() && self.content.contains_key("type") {
            list.plugins.push(self.content.clone());
        } else if !self.field::<bool>("loadOnlyInlinedPlugins")? {
            for path in list_files(&self.path.with_file_name(&list.name), &["conf"])? {
                list.plugins.push(Self::read(&path)?.content);
            }
        }
        if !(1..=MAX_PLUGINS).contains(&list.plugins.len()) {
            return Err(format!("it must have 1 to {MAX_PLUGINS} plugins"));
        }
        if let Some(plugin) = list.plugins.iter().map(|plugin| text(plugin, "type")).find(|plugin| !is_name(plugin)) {
            return Err(format!("{plugin:?} is not a plugin type"));
        }
        if list.plugins.first().is_some_and(|plugin| text(plugin, "type") == OWN_NETWORK) {
            if self.role() == FileRole::Additional {
                return Err(format!("a network with {NAMESPACES_KEY:?} must not start with {OWN_NETWORK:?}"));
            }
            list.plugins.remove(0);
        }
        Ok(list)
    }

    /// The highest supported version that the file names.
    fn version(&self) -> Result<String, String> {
        let mut named: Vec<String> = self.field("cniVersions")?;
        named.push(self.field("cniVersion")?);
        let version = VERSIONS.into_iter().map(String::from).rfind(|version| named.contains(version));
        version.ok_or_else(|| format!("cniVersion must be one of {}", VERSIONS.join(", ")))
    }

    /// Go programs write `null` for an empty list, so it counts as missing.
    fn field<T: DeserializeOwned + Default>(&self, key: &str) -> Result<T, String> {
        match self.content.get(key) {
            None | Some(Value::Null) => Ok(T::default()),
            Some(value) => serde_json::from_value(value.clone()).map_err(|error| format!("{key}: {error}")),
        }
    }
}

/// Whether the file configures plugins that the node itself runs.
pub(crate) fn is_run_by_node(path: &Path) -> bool {
    path.is_file()
        && NetworkFile::read(path).is_ok_and(|file| matches!(file.role(), FileRole::Chained | FileRole::Additional))
}

/// Returns the files in name order, and a warning for each unreadable one, which may be another runtime's.
pub(super) fn read_directory(directory: &Path) -> Result<(Vec<NetworkFile>, Vec<String>), String> {
    let mut files = Vec::new();
    let mut warnings = Vec::new();
    for path in list_files(directory, &["conf", "conflist", "json"])? {
        match NetworkFile::read(&path) {
            Ok(file) => files.push(file),
            Err(warning) => warnings.push(warning),
        }
    }
    Ok((files, warnings))
}

/// Logs the files that have no effect and are not in `logged`, which it updates.
pub(super) fn log_ignored(files: &[NetworkFile], logged: &mut Vec<PathBuf>) {
    let known = std::mem::take(logged);
    for file in files.iter().filter(|file| file.role() == FileRole::Foreign) {
        logged.push(file.path.clone());
        if known.contains(&file.path) {
            continue;
        }
        tracing::warn!(
            path = %file.path.display(),
            "ignoring a CNI configuration: it neither starts with the plugin {OWN_NETWORK:?} nor has {NAMESPACES_KEY:?}"
        );
    }
}

/// The specification's rule for network names. It also keeps a name from leaving a directory.
pub(super) fn is_name(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

/// A string field; empty if it is missing.
pub(super) fn text<'a>(object: &'a Map<String, Value>, key: &str) -> &'a str {
    object.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn list_files(directory: &Path, extensions: &[&str]) -> Result<Vec<PathBuf>, String> {
    let failed = |error: std::io::Error| format!("failed to list {}: {error}", directory.display());
    let mut paths = Vec::new();
    for entry in unless_missing(fs::read_dir(directory)).map_err(failed)?.into_iter().flatten() {
        let path = entry.map_err(failed)?.path();
        if path.extension().is_some_and(|found| extensions.iter().any(|wanted| found == *wanted)) && path.is_file() {
            paths.push(path);
        }
        if paths.len() > MAX_FILES {
            return Err(format!("{} has more than {MAX_FILES} CNI configurations", directory.display()));
        }
    }
    paths.shared_sort_by(Ord::cmp);
    Ok(paths)
}
