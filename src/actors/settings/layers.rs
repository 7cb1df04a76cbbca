//! The layer of cluster settings above a node's own settings, and its copy in the data directory.
//!
//! The copy lets a node start with the cluster's values before its store is open, and without a quorum.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::NodeSettings;
use shoal_mesh::identity::{self, write_private};
use shoal_plan::cluster::encryption;
use shoal_plan::cluster::settings::{SettingNotice, SettingScope, SettingValues, is_encrypted};

/// The name of the copy in the data directory.
const FILE: &str = "cluster-settings.json";

/// A value from a file, the environment or a flag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalValue {
    /// The value as text.
    pub value: String,
    /// `file`, `environment` or `flag`.
    pub source: String,
    /// The path and line, the variable or the flag.
    pub origin: String,
}

/// Parses and validates settings. The command line layer has the table of settings and implements this.
pub trait SettingsSchema: Sync {
    /// The scope of a setting; `None` if this release does not know it.
    fn scope(&self, key: &str) -> Option<SettingScope>;

    /// The default of a setting, as text.
    fn default_of(&self, key: &str) -> String;

    /// Whether two texts are the same value of a setting, such as `60s` and `1m`.
    fn is_same(&self, key: &str, one: &str, other: &str) -> bool;

    /// Applies cluster settings to `base`. `fixed` are the settings that the cluster was founded with.
    ///
    /// # Errors
    /// A message for the user if a value is invalid or conflicts with another setting.
    fn apply(&self, base: &NodeSettings, fixed: &SettingValues, values: &SettingValues)
    -> Result<NodeSettings, String>;
}

/// A node's explicit values, and the schema for layering the cluster's values above them.
#[derive(Clone)]
pub struct LocalLayer {
    /// The explicit values, by key. Passwords are replaced by a placeholder.
    pub values: BTreeMap<String, LocalValue>,
    /// The table of settings.
    pub schema: &'static dyn SettingsSchema,
}

impl PartialEq for LocalLayer {
    fn eq(&self, other: &Self) -> bool {
        self.values == other.values
    }
}

impl Eq for LocalLayer {}

impl fmt::Debug for LocalLayer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.values.fmt(f)
    }
}

/// The cluster settings as a node last processed them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedSettings {
    /// The settings that the cluster was founded with.
    pub fixed: SettingValues,
    /// The valid values that override the node's own.
    pub accepted: SettingValues,
    /// The settings that need attention.
    pub notices: Vec<SettingNotice>,
}

/// The result of layering stored values above a node's own.
#[derive(Debug, Clone)]
pub struct LayeredSettings {
    /// The settings in force.
    pub settings: NodeSettings,
    /// The values that were applied.
    pub accepted: SettingValues,
    /// Why each of the other values was ignored.
    pub ignored: BTreeMap<String, String>,
}

impl SavedSettings {
    /// Reads the copy. A missing or damaged copy is empty: the node then takes the values from its store.
    pub fn load(data: &Path) -> Self {
        std::fs::read(data.join(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
    }

    /// Replaces the copy atomically.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, data: &Path) -> Result<(), identity::Error> {
        write_private(&data.join(FILE), &serde_json::to_vec_pretty(self).unwrap_or_default())
    }

    /// Records whether the cluster that a node founds or joins encrypts pod traffic, before the node has a store.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save_encryption(data: &Path, is_enabled: bool) -> Result<(), identity::Error> {
        let mut saved = Self::load(data);
        if is_encrypted(&saved.accepted) == is_enabled {
            return Ok(());
        }
        let value = if is_enabled { encryption::WIREGUARD } else { encryption::OFF };
        saved.accepted.insert(encryption::SETTING.to_owned(), value.to_owned());
        saved.save(data)
    }

    /// `base` with the saved values.
    pub fn applied_to(&self, base: &NodeSettings) -> LayeredSettings {
        Self { fixed: self.fixed.clone(), ..Self::default() }.layer(base, &self.accepted)
    }

    /// Applies `wanted` to `base`. A setting whose new value is invalid keeps its accepted value: falling back to
    /// the default would, for example, withdraw the addresses of all load balancers.
    pub fn layer(&self, base: &NodeSettings, wanted: &SettingValues) -> LayeredSettings {
        let mut wanted = wanted.clone();
        // Only the stored value turns encryption on, not the default or this node's file: a node cannot encrypt alone.
        if base.network.wireguard.is_enabled && base.local.values.contains_key(encryption::SETTING) {
            wanted.entry(encryption::SETTING.to_owned()).or_insert_with(|| encryption::OFF.to_owned());
        }
        let mut base = base.clone();
        base.network.wireguard.is_enabled = false;
        let base = &base;
        let apply = |values: &SettingValues| base.local.schema.apply(base, &self.fixed, values);
        let valid = |values: &SettingValues| {
            Some(LayeredSettings { settings: apply(values).ok()?, accepted: values.clone(), ignored: BTreeMap::new() })
        };
        if let Some(layered) = valid(&wanted) {
            return layered;
        }
        let own =
            || LayeredSettings { settings: base.clone(), accepted: SettingValues::new(), ignored: BTreeMap::new() };
        let mut layered = valid(&self.accepted).unwrap_or_else(own);
        // A change may be valid only after another one.
        let mut has_progressed = true;
        while std::mem::take(&mut has_progressed) {
            layered.ignored.clear();
            let keys = wanted.keys().chain(layered.accepted.keys());
            let changed: Vec<String> =
                keys.filter(|key| wanted.get(*key) != layered.accepted.get(*key)).cloned().collect();
            for key in changed {
                let mut next = layered.accepted.clone();
                next.remove(&key);
                next.extend(wanted.get(&key).map(|value| (key.clone(), value.clone())));
                match apply(&next) {
                    Ok(settings) => {
                        layered.settings = settings;
                        layered.accepted = next;
                        has_progressed = true;
                    }
                    Err(reason) => drop(layered.ignored.insert(key, reason)),
                }
            }
        }
        layered
    }
}
