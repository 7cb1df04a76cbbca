//! Cluster settings: the ConfigMap that stores them, and how it relates to the files of the nodes.
//!
//! A stored value has one of two origins. A value that an administrator set overrides the files of all nodes. A value
//! that the leader copied from the files of the voters has a [`FileOrigin`]: those voters keep following their files,
//! and the stored value follows once they all agree again. Each node publishes a [`NodeSettingsReport`] on its Node.

pub mod encryption_default;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::encryption;
use super::failure_policy::FailurePolicy;
use super::quorum::QuorumPolicy;
use crate::Snapshot;
use crate::net::proxy_settings::{AcmeSettings, IngressSettings};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::{Cidr, CollectTree as _, ObjectKey};

/// The namespace of the ConfigMap.
pub const NAMESPACE: &str = "kube-system";
/// The name of the ConfigMap.
pub const NAME: &str = "shoal-settings";
/// The settings that are fixed when a cluster is founded. Nodes never read them from the ConfigMap.
pub const FIXED: [&str; 3] = ["cluster_domain", "network.cluster_cidr", "network.service_cidr"];
/// The annotation of a Node that holds its [`NodeSettingsReport`].
pub const REPORT: &str = "shoal.dev/settings";
/// With the key of a setting appended: the annotation of the ConfigMap that holds its [`FileOrigin`].
pub const ORIGIN_PREFIX: &str = "from-files.shoal.dev/";
/// Maximum number of notices in a status response.
const MAX_NOTICES: usize = 200;

/// Values as text, by the key of their setting.
pub type SettingValues = BTreeMap<String, String>;

/// Where the value of a setting is kept, and when a change takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingScope {
    /// In each node's file, environment or flags; read when the node starts.
    Node,
    /// In the cluster; applied at once.
    Live,
    /// In the cluster; applied when a node restarts.
    Restart,
    /// In the cluster; fixed when the cluster is founded.
    Fixed,
}

/// The settings that controllers and admission read from the snapshot, so that a change needs no restart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveValues {
    /// Default tolerations, the restart grace and fencing.
    pub failure_policy: FailurePolicy,
    /// Addresses for Services of type `LoadBalancer`.
    pub pools: Vec<Cidr>,
    /// Outside networks that may open connections to the pod and Service ranges.
    pub routed_from: Vec<Cidr>,
    /// The built-in proxy. Its ports and `max_body` are those of this node.
    pub ingress: IngressSettings,
    /// Automatic certificates.
    pub acme: AcmeSettings,
    /// The silence after which the leader declares a node dead.
    pub decide_after: Duration,
    /// The number of voters, and when one is replaced.
    pub quorum: QuorumPolicy,
    /// Maximum number of standbys.
    pub standbys: usize,
    /// Whether an eviction from a cordoned node waits for the pod's replacement.
    pub replace_before_eviction: bool,
    /// The absence after which a standby is replaced.
    pub replace_standby_after: Duration,
}

/// Marks a stored value as a copy from the files of the voters.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileOrigin {
    /// The copied value. If the stored value differs, an administrator has changed it.
    pub value: String,
    /// The UIDs of the voters' Nodes. Names could match another cluster that a backup is restored into.
    pub nodes: BTreeSet<String>,
}

/// The content of the ConfigMap.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredSettings {
    /// The stored values, not validated.
    pub values: SettingValues,
    /// The origins of the values that were copied from files.
    pub origins: BTreeMap<String, FileOrigin>,
}

/// The key of the ConfigMap.
pub fn key() -> ObjectKey {
    ObjectKey::new(id::CONFIG_MAPS, NAMESPACE, NAME)
}

/// Whether `key` is the key of the ConfigMap.
pub fn is_config_map(key: &ObjectKey) -> bool {
    key.is(id::CONFIG_MAPS) && &*key.namespace == NAMESPACE && &*key.name == NAME
}

/// Whether `values` turn the encryption of pod traffic on.
pub fn is_encrypted(values: &SettingValues) -> bool {
    values.get(encryption::SETTING).is_some_and(|value| value == encryption::WIREGUARD)
}

/// The ConfigMap of a backup with the `network.encryption` of the `current` one; `None` if they have the same.
///
/// A restore must neither expose pod traffic, nor skip the check that all nodes can encrypt. If the backup has
/// `wireguard`, the client turns it on before the restore begins.
pub fn keep_encryption(saved: &Value, current: &Value) -> Option<Value> {
    let mut settings = StoredSettings::read(saved);
    let kept = StoredSettings::read(current).values.remove(encryption::SETTING);
    if settings.values.remove(encryption::SETTING) == kept {
        return None;
    }
    settings.values.extend(kept.map(|value| (encryption::SETTING.to_owned(), value)));
    settings.origins.remove(encryption::SETTING);
    let mut adapted = saved.clone();
    settings.write(&mut adapted);
    Some(adapted)
}

impl StoredSettings {
    /// Reads the ConfigMap. An origin that is malformed or outdated is dropped.
    pub fn read(config_map: &Value) -> Self {
        let texts = |pointer: &str| {
            let fields = config_map.pointer(pointer).and_then(Value::as_object).into_iter().flatten();
            fields.filter_map(|(key, value)| Some((key.as_str(), value.as_str()?)))
        };
        let values: SettingValues =
            texts("/data").map(|(key, value)| (key.to_owned(), value.to_owned())).collect_tree();
        let origins = texts("/metadata/annotations").filter_map(|(name, text)| {
            let key = name.strip_prefix(ORIGIN_PREFIX)?;
            let origin: FileOrigin = serde_json::from_str(text).ok()?;
            (values.get(key) == Some(&origin.value)).then(|| (key.to_owned(), origin))
        });
        Self { origins: origins.collect_tree(), values }
    }

    /// Writes the values and origins into a ConfigMap, and keeps its other annotations.
    pub fn write(&self, config_map: &mut Value) {
        let known = config_map.pointer("/metadata/annotations").and_then(Value::as_object);
        let mut annotations = known.cloned().unwrap_or_default();
        annotations.retain(|name, _| !name.starts_with(ORIGIN_PREFIX));
        for (key, origin) in &self.origins {
            annotations.insert(format!("{ORIGIN_PREFIX}{key}"), json!(origin).to_string().into());
        }
        if let Some(metadata) = config_map.get_mut("metadata") {
            crate::write::set(metadata, "annotations", annotations.into());
        }
        crate::write::set(config_map, "data", json!(self.values));
    }

    /// Whether the value of `key` was copied from the files of the Node with this UID.
    pub fn is_from(&self, key: &str, node_uid: &str) -> bool {
        self.origins.get(key).is_some_and(|origin| origin.nodes.contains(node_uid))
    }

    /// The values that override the files of the Node with this UID.
    pub fn overrides(&self, node_uid: &str) -> SettingValues {
        let applies = |key: &str| !FIXED.contains(&key) && !self.is_from(key, node_uid);
        self.values
            .iter()
            .filter(|(key, _)| applies(key))
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect_tree()
    }

    /// Identifies the values (FNV-1a), so that a client can tell which nodes have seen a change.
    pub fn digest(&self) -> String {
        let text = json!([self.values, self.origins.keys().collect::<Vec<_>>()]).to_string();
        let mix = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        format!("{:016x}", text.bytes().fold(0xcbf2_9ce4_8422_2325, mix))
    }

    /// The content after the leader has taken in the `fixed` settings and the local values of all voters, by Node UID.
    /// `voters` is empty if a voter has not reported its values.
    #[must_use]
    pub fn reconciled(&self, fixed: &SettingValues, voters: &BTreeMap<String, SettingValues>) -> Self {
        let mut next = self.clone();
        let keys: BTreeSet<&String> =
            voters.values().flat_map(BTreeMap::keys).chain(self.origins.keys()).collect_tree();
        // A lost file or variable must not turn encryption off.
        for key in keys.into_iter().filter(|key| !FIXED.contains(&key.as_str()) && *key != encryption::SETTING) {
            let local: BTreeSet<Option<&String>> = voters.values().map(|values| values.get(key)).collect_tree();
            let Some(agreed) = local.first().copied().filter(|_| local.len() == 1) else { continue };
            let follows_files = match self.origins.get(key) {
                // If all source nodes have left, the voters differ from the value although no file was edited.
                Some(origin) => {
                    agreed == Some(&origin.value) || origin.nodes.iter().any(|uid| voters.contains_key(uid))
                }
                None => !self.values.contains_key(key),
            };
            match agreed {
                _ if !follows_files => {}
                Some(value) => {
                    next.values.insert(key.clone(), value.clone());
                    let origin = FileOrigin { value: value.clone(), nodes: voters.keys().cloned().collect_tree() };
                    next.origins.insert(key.clone(), origin);
                }
                None => {
                    next.values.remove(key);
                    next.origins.remove(key);
                }
            }
        }
        next.values.extend(fixed.clone());
        next
    }

    /// Whether no `network.encryption` is stored, and the files of all `voters` turn it on.
    pub fn is_encryption_requested(&self, voters: &BTreeMap<String, SettingValues>) -> bool {
        !self.values.contains_key(encryption::SETTING) && !voters.is_empty() && voters.values().all(is_encrypted)
    }
}

/// What a node publishes about its cluster settings.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeSettingsReport {
    /// The [`StoredSettings::digest`] that the node has processed.
    pub seen: String,
    /// The cluster settings in the node's files, environment and flags.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub local: SettingValues,
    /// The settings that need attention.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notices: Vec<SettingNotice>,
    /// Whether the node can hold the floating API address.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub can_hold_api_address: bool,
    /// On the leader: why it cannot turn encryption on.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption_obstacle: Option<String>,
}

impl NodeSettingsReport {
    /// The report on a Node; `None` if the node runs an older release or has not reported yet.
    pub fn of(node: &Object) -> Option<Self> {
        serde_json::from_str(node.meta.annotations.as_ref()?.get(REPORT)?).ok()
    }
}

/// A setting of a node that needs attention.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SettingNotice {
    /// The node; empty in the node's own report.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// The key of the setting.
    pub setting: String,
    /// The kind of the problem.
    pub problem: SettingProblem,
    /// The node's own value.
    pub local: String,
    /// The cluster's value.
    pub cluster: String,
    /// Whether the cluster stores no value, so that `cluster` is the default.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub cluster_uses_default: bool,
    /// The value that the node uses.
    pub in_force: String,
    /// The origin of the local value, or why the stored value is invalid.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

/// The kind of a [`SettingNotice`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SettingProblem {
    /// The node applies the stored value when it restarts.
    RestartNeeded,
    /// The stored value is invalid, and the node ignores it.
    Invalid,
    /// The node's own value differs from the cluster's. Also stands for a kind that only a newer release knows.
    #[default]
    #[serde(other)]
    Differs,
}

impl std::fmt::Display for SettingNotice {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { node, setting, local, cluster, in_force, detail, .. } = self;
        match self.problem {
            SettingProblem::Differs if self.cluster_uses_default => write!(
                f,
                "node {node} has {setting} = {local:?} ({detail}), but the cluster stores no value and the default is \
                 {cluster:?}; the node uses {in_force:?}"
            ),
            SettingProblem::Differs => write!(
                f,
                "node {node} has {setting} = {local:?} ({detail}), but the cluster has {cluster:?}; the node uses {in_force:?}"
            ),
            SettingProblem::RestartNeeded => {
                write!(f, "node {node} needs a restart to change {setting} from {in_force:?} to {cluster:?}")
            }
            SettingProblem::Invalid => write!(f, "node {node} ignores the stored value of {setting}: {detail}"),
        }
    }
}

/// The notices of all nodes in `snapshot`, up to a limit.
pub fn notices(snapshot: &Snapshot) -> Vec<SettingNotice> {
    let of_node = |node: &Object| {
        let name = node.key.name.to_string();
        let notices = NodeSettingsReport::of(node).unwrap_or_default().notices;
        notices.into_iter().map(move |notice| SettingNotice { node: name.clone(), ..notice })
    };
    snapshot.list(id::NODES, None).flat_map(|node| of_node(node)).take(MAX_NOTICES).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "backup.every";

    fn voters(all: &[(&str, Option<&str>)]) -> BTreeMap<String, SettingValues> {
        let values = |value: Option<&str>| value.map(|value| (KEY.to_owned(), value.to_owned())).into_iter().collect();
        all.iter().map(|(uid, value)| ((*uid).to_owned(), values(*value))).collect()
    }

    fn step(stored: &StoredSettings, all: &[(&str, Option<&str>)]) -> StoredSettings {
        let mut config_map = json!({ "metadata": {} });
        stored.reconciled(&SettingValues::new(), &voters(all)).write(&mut config_map);
        StoredSettings::read(&config_map)
    }

    fn value(stored: &StoredSettings) -> Option<&str> {
        stored.values.get(KEY).map(String::as_str)
    }

    #[test]
    fn settings_are_seeded_only_if_all_voters_agree() {
        let empty = StoredSettings::default();
        assert_eq!(value(&step(&empty, &[("a", Some("1h"))])), Some("1h"));
        assert_eq!(step(&empty, &[("a", Some("1h")), ("b", Some("2h"))]), empty);
        assert_eq!(step(&empty, &[("a", Some("1h")), ("b", None)]), empty);
        assert_eq!(step(&empty, &[]), empty);
    }

    #[test]
    fn settings_follow_an_edit_of_the_files_of_all_voters() {
        let seeded = step(&StoredSettings::default(), &[("a", Some("1h")), ("b", Some("1h"))]);
        assert!(seeded.overrides("a").is_empty() && seeded.overrides("worker").contains_key(KEY));
        assert_eq!(step(&seeded, &[("a", Some("2h")), ("b", Some("1h"))]), seeded);
        assert_eq!(value(&step(&seeded, &[("a", Some("2h")), ("b", Some("2h"))])), Some("2h"));
        assert_eq!(value(&step(&seeded, &[("a", None), ("b", None)])), None);
    }

    #[test]
    fn settings_outlive_the_node_that_supplied_them() {
        let seeded = step(&StoredSettings::default(), &[("a", Some("1h"))]);
        assert_eq!(step(&seeded, &[("b", None), ("c", None)]), seeded);
        assert_eq!(step(&seeded, &[("b", Some("2h"))]), seeded);
    }

    #[test]
    fn settings_of_an_administrator_override_all_files() {
        let mut config_map = json!({ "metadata": {} });
        step(&StoredSettings::default(), &[("a", Some("1h"))]).write(&mut config_map);
        config_map["data"][KEY] = json!("5h");
        let edited = StoredSettings::read(&config_map);
        assert_eq!(edited.overrides("a")[KEY], "5h");
        assert_eq!(step(&edited, &[("a", Some("2h"))]), edited);
    }

    #[test]
    fn settings_fixed_at_founding_are_rewritten_and_never_applied() {
        let domain = |name: &str| SettingValues::from([("cluster_domain".to_owned(), name.to_owned())]);
        let restored = StoredSettings { values: domain("other.local"), ..StoredSettings::default() };
        assert!(restored.overrides("a").is_empty());
        assert_eq!(restored.reconciled(&domain("cluster.local"), &BTreeMap::new()).values, domain("cluster.local"));
    }

    #[test]
    fn encryption_is_requested_by_the_files_of_all_voters_but_never_copied() {
        let values = |value: &str| SettingValues::from([(encryption::SETTING.to_owned(), value.to_owned())]);
        let files = |a, b| BTreeMap::from([("a".to_owned(), values(a)), ("b".to_owned(), values(b))]);
        let agreed = files("wireguard", "wireguard");
        let empty = StoredSettings::default();
        assert_eq!(empty.reconciled(&SettingValues::new(), &agreed), empty);
        assert!(empty.is_encryption_requested(&agreed));
        assert!(!empty.is_encryption_requested(&files("wireguard", "off")));
        assert!(!empty.is_encryption_requested(&BTreeMap::new()));
        assert!(!StoredSettings { values: values("off"), ..empty }.is_encryption_requested(&agreed));
    }

    #[test]
    fn encryption_is_not_changed_by_a_restore() {
        let on = json!({ "data": { encryption::SETTING: "wireguard" } });
        let plain = json!({ "data": { KEY: "1h" } });
        let both = json!({ "data": { KEY: "1h", encryption::SETTING: "wireguard" } });
        assert_eq!(keep_encryption(&both, &on), None);
        assert_eq!(keep_encryption(&plain, &on).as_ref(), Some(&both));
        assert_eq!(keep_encryption(&both, &Value::Null), Some(plain));
    }
}
