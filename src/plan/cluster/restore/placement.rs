//! Chooses the node that receives each local volume's data in a restore.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::mapping::NodeMapping;
use shoal_model::SharedSort as _;

/// A local volume of a backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct UnplacedVolume {
    pub name: String,
    /// Its node in the backup.
    pub saved_node: String,
    /// Its node in the cluster, if the PersistentVolume exists.
    pub current_node: Option<String>,
    pub disk_bytes: u64,
}

/// A node that has reported its disk.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SurveyedNode {
    pub spare_bytes: u64,
    /// The volumes that have data on the node.
    pub present: BTreeSet<String>,
    /// Whether any pod may run on it: it is not cordoned or tainted.
    pub is_schedulable: bool,
}

/// Returns the node of each volume, by the volume's name. The first rule that applies decides:
///
/// 1. The node that has the PersistentVolume now.
/// 2. The node that `mapping` names.
/// 3. A node that has the volume's data, such as from an interrupted restore.
/// 4. The node of the same name.
/// 5. One node for all volumes of the old node, because they may share a pod. Different old nodes get different nodes
///    if possible, because their pods may repel each other.
///
/// # Errors
/// If the volumes of an old node fit on no node.
pub fn place(
    volumes: &[UnplacedVolume],
    mapping: &NodeMapping,
    nodes: &BTreeMap<String, SurveyedNode>,
) -> Result<BTreeMap<String, String>, String> {
    let mut placed = BTreeMap::new();
    // For each node, the old nodes whose volumes it has, and the bytes that it is going to receive.
    let mut loads: BTreeMap<&str, (BTreeSet<&str>, u64)> = BTreeMap::new();
    let mut open: BTreeMap<&str, Vec<&UnplacedVolume>> = BTreeMap::new();
    for volume in volumes {
        let origin = volume.current_node.as_ref().unwrap_or(&volume.saved_node);
        let Some(node) = given_node(volume, mapping, nodes) else {
            open.entry(origin).or_default().push(volume);
            continue;
        };
        let (origins, bytes) = loads.entry(node).or_default();
        origins.insert(origin);
        if !nodes.get(node).is_some_and(|node| node.present.contains(&volume.name)) {
            *bytes = bytes.saturating_add(volume.disk_bytes);
        }
        placed.insert(volume.name.clone(), node.clone());
    }
    let size = |group: &[&UnplacedVolume]| group.iter().fold(0u64, |sum, one| sum.saturating_add(one.disk_bytes));
    let mut groups: Vec<_> = open.into_iter().collect();
    groups.shared_sort_by_key(|(_, group)| Reverse(size(group)));
    for (origin, group) in groups {
        let needed = size(&group);
        let ranked = nodes.iter().filter(|(_, node)| node.is_schedulable).filter_map(|(name, node)| {
            let (origins, bytes) = loads.get(name.as_str()).cloned().unwrap_or_default();
            let left = node.spare_bytes.checked_sub(bytes.saturating_add(needed))?;
            Some((!origins.contains(origin), origins.len(), Reverse(left), name))
        });
        let (.., node) = ranked.min().ok_or_else(|| {
            let size = needed.div_ceil(1 << 20);
            format!(
                "no schedulable node has {size} MiB free for the volumes of node {origin}; add one, or use --map-node"
            )
        })?;
        let (origins, bytes) = loads.entry(node).or_default();
        origins.insert(origin);
        *bytes = bytes.saturating_add(needed);
        placed.extend(group.iter().map(|volume| (volume.name.clone(), node.clone())));
    }
    Ok(placed)
}

fn given_node<'a>(
    volume: &'a UnplacedVolume,
    mapping: &'a NodeMapping,
    nodes: &'a BTreeMap<String, SurveyedNode>,
) -> Option<&'a String> {
    let is_member = |node: &&String| mapping.members.contains(*node);
    let current = volume.current_node.as_ref();
    let renamed = mapping.renamed.get(current.unwrap_or(&volume.saved_node));
    let holders = nodes.iter().filter(|(_, node)| node.present.contains(&volume.name)).map(|(name, _)| name);
    let holder = holders.max_by_key(|name| **name == volume.saved_node);
    current.filter(is_member).or(renamed).or(holder).or(Some(&volume.saved_node).filter(is_member))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Places volumes `0`, `1`, ... of 10 bytes on the nodes `x` (25 bytes), `y` (35 bytes) and `z` (cordoned).
    fn nodes_of(volumes: &[(&str, Option<&str>)], renamed: &[(&str, &str)], on_x: &[&str]) -> Option<String> {
        let node = |spare_bytes, present: &[&str], is_schedulable| SurveyedNode {
            spare_bytes,
            present: present.iter().map(ToString::to_string).collect(),
            is_schedulable,
        };
        let nodes: BTreeMap<String, _> =
            [("x".into(), node(25, on_x, true)), ("y".into(), node(35, &[], true)), ("z".into(), node(99, &[], false))]
                .into();
        let mapping = NodeMapping {
            members: nodes.keys().cloned().collect(),
            renamed: renamed.iter().map(|(old, new)| (old.to_string(), new.to_string())).collect(),
            ..NodeMapping::default()
        };
        let volume = |(index, (saved, current)): (usize, &(&str, Option<&str>))| UnplacedVolume {
            name: index.to_string(),
            saved_node: saved.to_string(),
            current_node: current.map(str::to_owned),
            disk_bytes: 10,
        };
        let volumes: Vec<_> = volumes.iter().enumerate().map(volume).collect();
        Some(place(&volumes, &mapping, &nodes).ok()?.into_values().collect())
    }

    #[test]
    fn placement_keeps_neighbours_together_and_others_apart() {
        assert_eq!(nodes_of(&[("a", None), ("b", None), ("b", None)], &[], &[]).unwrap(), "xyy");
        assert_eq!(nodes_of(&[("y", None), ("a", None)], &[], &[]).unwrap(), "yx");
        assert_eq!(nodes_of(&[("a", None); 4], &[], &[]), None);
    }

    #[test]
    fn placement_of_a_repeated_restore_finds_its_data() {
        assert_eq!(nodes_of(&[("a", None), ("a", None)], &[], &["0"]).unwrap(), "xx");
    }

    #[test]
    fn placement_prefers_the_current_node_to_the_mapping() {
        let volumes = [("a", Some("x")), ("a", None), ("x", Some("gone"))];
        assert_eq!(nodes_of(&volumes, &[("a", "z"), ("gone", "y")], &[]).unwrap(), "xzy");
    }
}
