//! Translates StorageClasses. They keep their names, because the class of a claim or a StatefulSet is immutable.

use serde_json::{Value, json};

use super::volume::{VolumeImport, annotate, annotation, remove_annotations};
use crate::objects::{ClusterObjects, ImportContext, of_resource};
use crate::report::ImportReport;
use shoal_kube::json::{at, set, text};
use shoal_plan::storage::{DEFAULT_CLASS, PROVISIONED_BY, local};

const CLASSES: &str = "storageclasses.storage.k8s.io";
const BETA_DEFAULT_CLASS: &str = "storageclass.beta.kubernetes.io/is-default-class";
/// Provisioners of plain directories. Their users often request less than they store.
const DIRECTORY_PROVISIONERS: [&str; 4] =
    ["rancher.io/local-path", "openebs.io/local", "microk8s.io/hostpath", "k8s.io/minikube-hostpath"];

/// `volumes` must still have their original objects.
pub(super) fn translate(
    context: &ImportContext<'_>,
    volumes: &[VolumeImport],
    objects: &mut ClusterObjects,
    report: &mut ImportReport,
) {
    let mut default =
        of_resource(context.target, CLASSES).find(|(_, class)| is_default(class)).map(|(key, _)| key.clone());
    let keys: Vec<_> = of_resource(objects, CLASSES).map(|(key, _)| key.clone()).collect();
    for key in keys {
        let Some(mut class) = objects.remove(&key) else { continue };
        let provisioner = text(&class, "/provisioner").to_owned();
        let is_directory = DIRECTORY_PROVISIONERS.contains(&provisioner.as_str());
        let is_local = is_directory
            || provisioner == local::PROVISIONER
            || volumes.iter().any(|volume| annotation(&volume.object, PROVISIONED_BY) == provisioner);
        let other = context.target.get(&key).filter(|other| at(other, "/metadata/uid") != at(&class, "/metadata/uid"));
        if is_local && other.is_some_and(|other| text(other, "/provisioner") == local::PROVISIONER) {
            report.left_out(&key, "Shoal has a StorageClass of this name for local volumes");
            continue;
        }
        if is_local && provisioner != local::PROVISIONER {
            convert_to_local(&mut class, if is_directory { "none" } else { "auto" });
            report.translated(&key, format!("the provisioner {} replaces {provisioner}", local::PROVISIONER));
        }
        match &default {
            Some(default) if is_default(&class) && *default != key => {
                remove_annotations(&mut class, &[BETA_DEFAULT_CLASS]);
                annotate(&mut class, DEFAULT_CLASS, "false");
                let message = format!("the default StorageClass is {} instead", default.name);
                if is_local {
                    report.translated(&key, message);
                } else {
                    report.warning(&key, message);
                }
            }
            None if is_default(&class) => default = Some(key.clone()),
            _ => {}
        }
        objects.insert(key, class);
    }
}

fn convert_to_local(class: &mut Value, enforce: &str) {
    if let Some(fields) = class.as_object_mut() {
        fields.remove("mountOptions");
        fields.remove("allowedTopologies");
    }
    remove_annotations(class, &["defaultVolumeType"]);
    set(class, "provisioner", local::PROVISIONER);
    set(class, "parameters", json!({ local::ENFORCE: enforce }));
    set(class, "volumeBindingMode", "WaitForFirstConsumer");
    set(class, "allowVolumeExpansion", true);
}

fn is_default(class: &Value) -> bool {
    annotation(class, DEFAULT_CLASS) == "true" || annotation(class, BETA_DEFAULT_CLASS) == "true"
}
