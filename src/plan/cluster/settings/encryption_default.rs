//! The value of `network.encryption` in a cluster that stores none: `wireguard`, unless the first node's file has `off`.
//!
//! Nodes obey only the stored value, and treat its absence as `off`. The leader therefore stores the default once the
//! upgrade is finalized. An `off` from the first node's file is stored with its origin, and so outlives that node.

use std::collections::BTreeSet;

use super::{FileOrigin, NodeSettingsReport, StoredSettings, key};
use crate::Snapshot;
use crate::cluster::encryption::{OFF, SETTING, WIREGUARD};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::Timestamp;

/// The settings with the value that the leader must store; `None` if they need no change. Reads the Nodes.
pub fn with_default(stored: &StoredSettings, snapshot: &Snapshot) -> Option<StoredSettings> {
    let node = match stored.origins.get(SETTING) {
        Some(origin) => origin.nodes.iter().find_map(|uid| snapshot.by_uid(uid))?,
        None if stored.values.contains_key(SETTING) => return None,
        None => first_node(snapshot)?,
    };
    let is_off = NodeSettingsReport::of(node)?.local.get(SETTING).is_some_and(|value| value == OFF);
    let mut next = stored.clone();
    next.values.insert(SETTING.to_owned(), if is_off { OFF } else { WIREGUARD }.to_owned());
    next.origins.remove(SETTING);
    if is_off {
        let origin = FileOrigin { value: OFF.to_owned(), nodes: BTreeSet::from([node.uid().to_owned()]) };
        next.origins.insert(SETTING.to_owned(), origin);
    }
    (next != *stored).then_some(next)
}

/// Why the leader cannot store `wireguard`. Reads the Nodes.
pub fn obstacle(snapshot: &Snapshot) -> Option<String> {
    let is_ready = |node: &Object| snapshot.nodes().get(&node.key.name).is_some_and(|entry| entry.ready);
    let ready = snapshot.list(id::NODES, None).filter(|node| is_ready(node));
    let reason = ready.filter_map(|node| NodeSettingsReport::of(node)).find_map(|report| report.encryption_obstacle)?;
    Some(format!(
        "pod traffic is not encrypted yet: {reason}. To keep plain text, run `shoal config set {SETTING} {OFF}`"
    ))
}

/// The effect of finalizing the upgrade. Reads the Nodes and the ConfigMap of the settings.
pub fn upgrade_effects(snapshot: &Snapshot) -> Vec<String> {
    let stored = read(snapshot);
    let is_off = with_default(&stored, snapshot).is_some_and(|next| !super::is_encrypted(&next.values));
    if is_off || stored.values.contains_key(SETTING) {
        return Vec::new();
    }
    let effect = if snapshot.nodes().count() > 1 {
        "pod traffic switches to WireGuard; each node needs the kernel module or wireguard-go, and an open UDP port \
         (network.wireguard_port)"
    } else {
        "pod traffic will use WireGuard once a second node joins"
    };
    vec![format!("{effect}. To keep plain text, first run `shoal config set {SETTING} {OFF}`")]
}

/// One line if encryption is turned off. Reads the ConfigMap of the settings.
pub fn exemptions(snapshot: &Snapshot) -> Vec<String> {
    let is_off = read(snapshot).values.get(SETTING).is_some_and(|value| value == OFF);
    is_off.then(|| format!("pod traffic between nodes is not encrypted: {SETTING} is {OFF}")).into_iter().collect()
}

fn read(snapshot: &Snapshot) -> StoredSettings {
    let config_map = snapshot.get(&key()).and_then(|object| object.value().ok());
    StoredSettings::read(&config_map.unwrap_or_default())
}

/// The oldest member. Creation times have whole seconds, and the first node has the first pod range.
fn first_node(snapshot: &Snapshot) -> Option<&std::sync::Arc<Object>> {
    let with_rank = snapshot.list(id::NODES, None).filter_map(|node| {
        let entry = snapshot.nodes().get(&node.key.name).filter(|entry| entry.has_pod_range())?;
        let created = Timestamp::from(node.meta.creation_timestamp.as_ref()?.0);
        Some(((created, entry.pod_cidrs), node))
    });
    with_rank.min_by_key(|(rank, _)| *rank).map(|(_, node)| node)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::super::{REPORT, SettingValues};
    use super::*;
    use shoal_model::{ObjectKey, Revision};

    /// Nodes in the order of their joins, all within one second, each with the value in its file.
    fn cluster(nodes: &[(&str, Option<&str>)]) -> Snapshot {
        let mut snapshot = Snapshot::default();
        for (nth, (name, value)) in nodes.iter().enumerate() {
            let local = value.map_or(json!({}), |value| json!({ SETTING: value }));
            let annotations = json!({ REPORT: json!({ "local": local }).to_string() });
            let created = "2026-01-01T00:00:00Z";
            let metadata =
                json!({ "name": name, "uid": name, "creationTimestamp": created, "annotations": annotations });
            let node = json!({ "metadata": metadata, "spec": { "podCIDR": format!("10.244.{nth}.0/24") } });
            let key = ObjectKey::new(id::NODES, "", name);
            snapshot.put(Arc::new(Object::read(key, Revision(nth as u64 + 1), node.to_string().into())));
        }
        snapshot
    }

    fn value_after(stored: &StoredSettings, nodes: &[(&str, Option<&str>)]) -> Option<String> {
        with_default(stored, &cluster(nodes))?.values.remove(SETTING)
    }

    #[test]
    fn encryption_default_yields_only_to_the_first_node() {
        for (first, second, expected) in [(None, None, WIREGUARD), (None, Some(OFF), WIREGUARD), (Some(OFF), None, OFF)]
        {
            let nodes = [("z", first), ("a", second)];
            assert_eq!(value_after(&StoredSettings::default(), &nodes).as_deref(), Some(expected));
            assert_eq!(upgrade_effects(&cluster(&nodes)).len(), usize::from(expected == WIREGUARD));
        }
    }

    #[test]
    fn encryption_default_keeps_a_stored_value() {
        for (value, file) in [(OFF, WIREGUARD), (WIREGUARD, OFF)] {
            let values = SettingValues::from([(SETTING.to_owned(), value.to_owned())]);
            assert_eq!(
                value_after(&StoredSettings { values, ..StoredSettings::default() }, &[("a", Some(file))]),
                None
            );
        }
    }

    #[test]
    fn encryption_off_follows_the_first_file_and_outlives_its_node() {
        let stored = with_default(&StoredSettings::default(), &cluster(&[("a", Some(OFF))])).unwrap();
        assert_eq!(value_after(&stored, &[("a", Some(OFF)), ("b", None)]), None);
        assert_eq!(value_after(&stored, &[("b", None)]), None);
        assert_eq!(value_after(&stored, &[("a", None), ("b", Some(OFF))]).as_deref(), Some(WIREGUARD));
    }
}
