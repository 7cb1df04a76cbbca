//! Decides which volumes on file servers a restore puts on [hold](crate::storage::shared).
//!
//! A backup names its cluster by the fingerprint of the CA, which a rotation changes. A volume that this cluster already
//! uses is therefore never put on hold: that would keep its pods from starting.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::storage::shared::{HOLD, is_shared};
use shoal_kube::json::{at, set, text};
use shoal_kube::resource::id;
use shoal_model::ObjectKey;

/// The writable `nfs` volumes in pods and in their templates, as `SERVER:PATH` by namespace.
#[derive(Debug, Default)]
pub struct InlineExports(BTreeMap<String, BTreeSet<String>>);

/// The facts of one restore that decide about holds.
#[derive(Debug, Default)]
pub struct SharedVolumes {
    /// Whether the backup is of another cluster.
    pub is_foreign: bool,
    /// Whether the user has confirmed that the other cluster is gone.
    pub takes_over: bool,
    pub saved: InlineExports,
    pub current: InlineExports,
}

impl InlineExports {
    /// Adds the volumes of an object of any kind, because custom resources have pod templates too.
    pub fn add(&mut self, key: &ObjectKey, object: &Value) {
        let mut open = Vec::from_iter((!key.namespace.is_empty()).then_some(object));
        while let Some(value) = open.pop() {
            open.extend(value.as_array().into_iter().flatten());
            open.extend(value.as_object().into_iter().flat_map(serde_json::Map::values));
            if let Some(nfs) = value.get("nfs").filter(|nfs| nfs.get("server").is_some())
                && nfs.get("readOnly") != Some(&Value::Bool(true))
            {
                let export = format!("{}:{}", text(nfs, "/server"), text(nfs, "/path"));
                self.0.entry(key.namespace.to_string()).or_default().insert(export);
            }
        }
    }
}

impl SharedVolumes {
    /// Puts `saved`, a PersistentVolume or a Namespace, on hold or releases it. Returns whether it is on hold.
    pub fn adapt(&self, key: &ObjectKey, saved: &mut Value, current: Option<&Value>) -> bool {
        let released = current.filter(|current| !has_hold(current));
        let is_volume = key.is(id::PERSISTENT_VOLUMES);
        let (has_shared_data, is_used_here) = if is_volume {
            let is_same = |field: &&str| released.is_some_and(|current| at(current, field) == at(saved, field));
            (is_shared(saved), ["/spec/nfs", "/spec/csi"].iter().all(is_same))
        } else {
            let none = BTreeSet::new();
            let [before, now] = [&self.saved, &self.current].map(|side| side.0.get(&*key.name).unwrap_or(&none));
            (!before.is_empty(), released.is_some() && before.is_subset(now))
        };
        let was_held = has_hold(saved) || current.is_some_and(has_hold);
        let is_held = (was_held || (has_shared_data && self.is_foreign)) && !is_used_here && !self.takes_over;
        set_hold(saved, is_held);
        // The policy also stops an external provisioner, which ignores the label.
        if let Some(spec) = saved.get_mut("spec").filter(|_| is_held && is_volume) {
            set(spec, "persistentVolumeReclaimPolicy", "Retain");
        }
        is_held
    }
}

fn has_hold(object: &Value) -> bool {
    at(object, "/metadata/labels").get(HOLD).is_some()
}

fn set_hold(object: &mut Value, is_held: bool) {
    let Some(metadata) = object.get_mut("metadata") else { return };
    match metadata.get_mut("labels").and_then(Value::as_object_mut) {
        Some(labels) if is_held => drop(labels.insert(HOLD.to_owned(), "true".into())),
        Some(labels) => drop(labels.remove(HOLD)),
        None if is_held => set(metadata, "labels", json!({ HOLD: "true" })),
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn object(spec: &Value, is_held: bool) -> Value {
        let mut object = json!({ "metadata": {}, "spec": spec });
        set_hold(&mut object, is_held);
        object
    }

    #[test]
    fn restore_holds_only_the_shared_volumes_of_another_cluster() {
        let key = ObjectKey::new(id::PERSISTENT_VOLUMES, "", "v");
        let nfs = json!({ "nfs": { "server": "nas", "path": "/a" } });
        let other = json!({ "nfs": { "server": "nas", "path": "/b" } });
        // The source, whether the backup is foreign, the flag, the cluster's volume, and the decision.
        for (source, is_foreign, takes_over, current, expected) in [
            (&nfs, true, false, None, true),
            (&json!({ "csi": { "driver": "nfs.csi.k8s.io" } }), true, false, None, true),
            (&json!({ "csi": { "driver": "local.shoal.dev" } }), true, false, None, false),
            (&nfs, false, false, None, false),
            (&nfs, true, true, Some(object(&nfs, true)), false),
            (&nfs, true, false, Some(object(&nfs, true)), true),
            (&nfs, true, false, Some(object(&nfs, false)), false),
            (&nfs, true, false, Some(object(&other, false)), true),
        ] {
            let shared = SharedVolumes { is_foreign, takes_over, ..SharedVolumes::default() };
            let mut saved = object(source, false);
            let is_held = shared.adapt(&key, &mut saved, current.as_ref());
            let is_retained = saved["spec"]["persistentVolumeReclaimPolicy"] == "Retain";
            assert_eq!([is_held, has_hold(&saved), is_retained], [expected; 3], "{source} {is_foreign} {current:?}");
        }
    }

    #[test]
    fn restore_holds_a_namespace_whose_pods_write_to_new_exports() {
        let job = ObjectKey::new(id::JOBS, "shop", "report");
        let template = |path: &str, is_read_only: bool| {
            let nfs = json!({ "server": "nas", "path": path, "readOnly": is_read_only });
            json!({ "spec": { "template": { "spec": { "volumes": [{ "nfs": nfs }] } } } })
        };
        for (is_read_only, current_path, expected) in [(false, "/b", true), (false, "/a", false), (true, "/b", false)] {
            let mut shared = SharedVolumes { is_foreign: true, ..SharedVolumes::default() };
            shared.saved.add(&job, &template("/a", is_read_only));
            shared.current.add(&job, &template(current_path, false));
            let namespace = object(&json!({}), false);
            let key = ObjectKey::new(id::NAMESPACES, "", "shop");
            assert_eq!(shared.adapt(&key, &mut namespace.clone(), Some(&namespace)), expected, "{current_path}");
        }
    }
}
