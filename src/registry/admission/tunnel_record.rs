//! Only the process of a node may write its WireGuard record, because the key in it receives the traffic of its pods.

use std::sync::Arc;

use serde_json::Value;

use super::guard::{CommitGuard, PendingCommit};
use super::request::Operation;
use shoal_kube::json::at;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_plan::cluster::directory::NodeDirectory;
use shoal_plan::cluster::encryption::RECORD;
use shoal_plan::net::wireguard::TunnelRecord;
use shoal_plan::write::set_at;
use shoal_store::level;
use shoal_view::ObjectCache;

const ANNOTATIONS: &str = "/metadata/annotations";

/// The commit guard.
pub struct ProtectTunnelRecord {
    /// The records of the other nodes.
    pub objects: Arc<ObjectCache>,
}

impl CommitGuard for ProtectTunnelRecord {
    fn matches(&self, commit: &PendingCommit<'_>) -> bool {
        commit.resource.id == id::NODES && commit.operation != Operation::Delete
    }

    fn prepare(&self, commit: &PendingCommit<'_>, node: &mut Value) -> Result<(), Status> {
        let old = commit.old.and_then(|old| at(old, ANNOTATIONS).get(RECORD));
        let new = at(node, ANNOTATIONS).get(RECORD);
        if old == new {
            return Ok(());
        }
        if commit.identity.is_agent() && commit.identity.node_name() == Some(commit.name) {
            let Some(record) = new.and_then(Value::as_str) else { return Ok(()) };
            let snapshot = self.objects.snapshot();
            return check_record(commit.name, record, commit.store.level(), snapshot.nodes())
                .map_err(|reason| commit.forbidden(&reason));
        }
        // The write is not rejected, so that `kubectl replace` and `kubectl apply` work with an outdated manifest.
        if let Some(old) = old {
            set_at(node, &["metadata", "annotations", RECORD], old.clone());
        } else if let Some(annotations) = node.pointer_mut(ANNOTATIONS).and_then(Value::as_object_mut) {
            annotations.remove(RECORD);
        }
        Ok(())
    }
}

fn check_record(node: &str, text: &str, cluster_level: u32, nodes: &NodeDirectory) -> Result<(), String> {
    // A new cluster has level 0 until its first node has started.
    if (1..level::RETURNING_NODES).contains(&cluster_level) {
        return Err(format!("the annotation {RECORD} needs feature level {}", level::RETURNING_NODES));
    }
    let record = TunnelRecord::parse(text).ok_or_else(|| format!("the annotation {RECORD} is malformed"))?;
    // A device has one peer for each key, so a copied key would cut its owner off.
    let is_claimed = |key| record.key == key || record.next_key == Some(key);
    let shares_key = |other: &TunnelRecord| is_claimed(other.key) || other.next_key.is_some_and(is_claimed);
    match nodes.all().find(|(name, entry)| &***name != node && entry.tunnel.as_deref().is_some_and(shares_key)) {
        Some((owner, _)) => Err(format!("node {owner} already has this WireGuard key")),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_plan::cluster::directory::NodeEntry;
    use shoal_plan::net::wireguard::TunnelKey;

    #[test]
    fn tunnel_record_needs_the_feature_level_and_unique_keys() {
        let record = |key: u8, next: u8| TunnelRecord {
            key: TunnelKey([key; 32]),
            next_key: Some(TunnelKey([next; 32])),
            ..TunnelRecord::default()
        };
        let mut nodes = Arc::<NodeDirectory>::default();
        let entry = NodeEntry { tunnel: Some(Arc::new(record(1, 2))), ..NodeEntry::default() };
        nodes.set(&"a".into(), Some(Arc::new(entry)));
        for (node, text, cluster_level, is_accepted) in [
            ("a", record(2, 3).to_annotation(), level::OWN, true),
            ("b", record(3, 4).to_annotation(), 0, true),
            ("b", record(3, 4).to_annotation(), level::PROCEDURES, false),
            ("b", record(2, 3).to_annotation(), level::OWN, false),
            ("b", record(3, 1).to_annotation(), level::OWN, false),
            ("b", "{}".to_owned(), level::OWN, false),
        ] {
            assert_eq!(check_record(node, &text, cluster_level, &nodes).is_ok(), is_accepted, "{node}: {text}");
        }
    }
}
