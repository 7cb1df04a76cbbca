//! Decisions about the manifests directory: which files count, the order of their objects, retries, and the report that
//! each node publishes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use shoal_kube::json::text;
use shoal_kube::manifest::Manifest;
use shoal_model::{Backoff, CollectTree as _};

/// The ConfigMap of `kube-system` that holds one [`ManifestReport`] per node.
pub const CONFIG_MAP: &str = "shoal-manifests";
/// The field manager of all objects from a manifests directory. It is the same on all nodes, so that their applies
/// replace each other.
pub const FIELD_MANAGER: &str = "shoal-manifests";
/// Maximum number of attempts for one version of a file. They span about an hour.
pub const MAX_ATTEMPTS: u32 = 20;
/// Maximum number of digests in a report.
const MAX_DIGESTS: usize = 128;
/// Maximum number of failures in a report.
const MAX_FAILURES: usize = 16;
/// Maximum length of a name or message in a report, in characters.
const MAX_TEXT: usize = 400;
const RETRY: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));

/// The groups in which objects are applied, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ApplyPhase {
    Namespaces,
    Definitions,
    /// Objects that admission or a starting pod looks for.
    Prerequisites,
    Others,
}

/// The state of one node's manifests directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ManifestReport {
    pub directory: String,
    /// The number of files whose objects were all applied.
    pub applied: usize,
    /// The number of files that failed.
    pub failed: usize,
    /// The first failures: a message for each file name.
    pub failures: BTreeMap<String, String>,
    /// A digest of the objects of the first files, by file name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub digests: BTreeMap<String, u32>,
}

/// The summary in the status response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ManifestStatus {
    /// The reports by node, without digests.
    pub nodes: BTreeMap<String, ManifestReport>,
    /// The files whose content differs between nodes, each with the nodes that have it.
    pub differing: BTreeMap<String, Vec<String>>,
}

impl ApplyPhase {
    /// The phase of a manifest.
    pub fn of(manifest: &Manifest) -> Self {
        let group = text(&manifest.object, "/apiVersion").split_once('/').map_or("", |(group, _)| group);
        match (group, text(&manifest.object, "/kind")) {
            ("", "Namespace") => Self::Namespaces,
            ("apiextensions.k8s.io", "CustomResourceDefinition") => Self::Definitions,
            ("", "ServiceAccount" | "ConfigMap" | "Secret" | "LimitRange" | "ResourceQuota")
            | ("rbac.authorization.k8s.io" | "scheduling.k8s.io" | "storage.k8s.io" | "node.k8s.io", _) => {
                Self::Prerequisites
            }
            _ => Self::Others,
        }
    }
}

impl ManifestReport {
    /// Adds a file. `digest` is `None` if it could not be parsed.
    pub fn add(&mut self, name: &str, digest: Option<u32>, failure: Option<&str>) {
        match failure {
            Some(_) => self.failed += 1,
            None => self.applied += 1,
        }
        self.failures.extend(failure.map(|message| (name.to_owned(), message.to_owned())));
        self.digests.extend(digest.map(|digest| (name.to_owned(), digest)));
    }

    /// Cuts the report to the size that is stored.
    #[must_use]
    pub fn bounded(self) -> Self {
        let cut = |text: String| text.chars().take(MAX_TEXT).collect::<String>();
        let failures = self.failures.into_iter().take(MAX_FAILURES);
        Self {
            directory: cut(self.directory),
            failures: failures.map(|(name, message)| (cut(name), cut(message))).collect_tree(),
            digests: self
                .digests
                .into_iter()
                .take(MAX_DIGESTS)
                .map(|(name, digest)| (cut(name), digest))
                .collect_tree(),
            ..self
        }
    }

    /// Whether the directory has no manifests.
    pub fn is_empty(&self) -> bool {
        self.applied + self.failed == 0
    }
}

impl ManifestStatus {
    /// Summarizes the entries of [`CONFIG_MAP`]; `None` if no node has manifests.
    pub fn of<'a>(entries: impl Iterator<Item = (&'a String, &'a String)>) -> Option<Self> {
        let mut status = Self::default();
        let mut versions: BTreeMap<String, (BTreeSet<u32>, Vec<String>)> = BTreeMap::new();
        for (node, entry) in entries {
            let Ok(mut report) = serde_json::from_str::<ManifestReport>(entry) else { continue };
            for (name, digest) in std::mem::take(&mut report.digests) {
                let (digests, nodes) = versions.entry(name).or_default();
                digests.insert(digest);
                nodes.push(node.clone());
            }
            status.nodes.insert(node.clone(), report);
        }
        let differing = versions.into_iter().filter(|(_, (digests, _))| digests.len() > 1);
        status.differing = differing.map(|(name, (_, nodes))| (name, nodes)).collect_tree();
        (!status.nodes.is_empty()).then_some(status)
    }
}

/// Whether an entry of the directory is hidden or an editor's file. Such a subdirectory is skipped too.
pub fn is_hidden(name: &str) -> bool {
    name.starts_with(['.', '#']) || name.starts_with("~$")
}

/// Whether a file name has the extension of a manifest.
pub fn has_manifest_extension(name: &str) -> bool {
    let extension = Path::new(name).extension().unwrap_or_default();
    ["yaml", "yml", "json"].iter().any(|known| extension.eq_ignore_ascii_case(known))
}

/// The delay after `attempts` failed attempts; `None` after the last.
pub fn retry_delay(attempts: u32) -> Option<Duration> {
    (attempts < MAX_ATTEMPTS).then(|| RETRY.delay(attempts))
}

/// A digest of parsed objects, so comments and line ends do not count. It is too short to confirm a guessed Secret.
pub fn digest(manifests: &[Manifest]) -> u32 {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    for manifest in manifests {
        context.update(manifest.object.to_string().as_bytes());
    }
    context.finish().as_ref().iter().take(2).fold(0, |digest, byte| (digest << 8) | u32::from(*byte))
}

/// The message for an object whose kind the API does not serve.
pub fn unknown_kind(object: &Value) -> String {
    let (api_version, kind) = (text(object, "/apiVersion"), text(object, "/kind"));
    match api_version.split_once('/') {
        Some(("helm.cattle.io", _)) => format!(
            "{kind} is a k3s resource, and Shoal has no Helm controller; install the chart with `helm install`, or \
             replace this object with the output of `helm template`"
        ),
        _ => format!("the API has no kind {kind} in {api_version}; check both, or add its CustomResourceDefinition"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_kube::manifest::ParsedFile;

    #[test]
    fn manifest_files_are_recognized_by_name() {
        let counts = |name: &&str| !is_hidden(name) && has_manifest_extension(name);
        assert!(["a.yaml", "a.b.YML", "a.json"].iter().all(counts));
        let others = [".a.yaml", ".#a.yaml", "#a.yaml#", "a.yaml~", "a.yaml.swp", "a.yaml.tmp", "a.yaml.skip", "yaml"];
        assert!(!others.iter().any(counts));
    }

    #[test]
    fn manifest_retries_back_off_and_end() {
        let delays: Vec<u64> = (1..).map_while(retry_delay).map(|delay| delay.as_secs()).collect();
        assert_eq!((&delays[..3], delays.last(), delays.len()), (&[2, 4, 8][..], Some(&300), 19));
    }

    #[test]
    fn manifests_differ_between_nodes_by_content_and_not_by_formatting() {
        let entry = |content: &str| {
            let mut report = ManifestReport::default();
            report.add("a.yaml", Some(digest(&ParsedFile::parse("f", content.as_bytes()).unwrap().manifests)), None);
            serde_json::to_string(&report).unwrap()
        };
        let differing = |other: &str| {
            let entries = BTreeMap::from([
                ("n1".to_owned(), entry("apiVersion: v1\nkind: Namespace\nmetadata: {name: a}\n")),
                ("n2".to_owned(), entry(other)),
            ]);
            ManifestStatus::of(entries.iter()).unwrap().differing
        };
        assert!(differing("# note\r\napiVersion: v1\r\nkind: Namespace\r\nmetadata:\r\n  name: a\r\n").is_empty());
        assert_eq!(differing("apiVersion: v1\nkind: Namespace\nmetadata: {name: b}\n")["a.yaml"], ["n1", "n2"]);
    }
}
