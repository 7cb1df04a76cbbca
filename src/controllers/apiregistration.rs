//! Local APIServices: one for each built-in group version, and for each that a CustomResourceDefinition serves.
//!
//! As in Kubernetes, the controller changes and deletes only APIServices that have the `automanaged` label. The API server
//! reports the availability of APIServices that name another server.

use std::collections::BTreeSet;

use rand::Rng;
use serde_json::{Value, json};

use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, list, text};
use shoal_kube::kinds::built_in_group_priority;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::aggregation::{
    API_SERVICE_CONTROLLER, CUSTOM_GROUP_PRIORITY, CUSTOM_VERSION_PRIORITY, RemoteApi, api_service_key,
    available_condition,
};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, select, write};

const AUTOMANAGED: &str = "kube-aggregator.kubernetes.io/automanaged";

/// Registers local APIServices. Its keys are APIServices.
#[derive(Debug, Default)]
pub struct LocalApiServices;

impl Controller for LocalApiServices {
    fn name(&self) -> &'static str {
        API_SERVICE_CONTROLLER
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::API_SERVICES, id::CUSTOM_RESOURCE_DEFINITIONS])
    }

    fn initial(&self) -> Vec<ObjectKey> {
        let versions: BTreeSet<_> =
            Catalog::built_in().resources().iter().map(|row| (row.id.group, row.version)).collect_tree();
        versions.into_iter().map(|(group, version)| api_service_key(group, version)).collect()
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::API_SERVICES) {
            return vec![object.key.clone()];
        }
        // A definition is named `PLURAL.GROUP`. It may have stopped serving a version that is still registered.
        let group = split_name(&object.key).1;
        let served = snapshot.catalog().current().versions_of(group);
        let registered = snapshot.list(id::API_SERVICES, None).map(|service| &service.key);
        let registered = registered.filter(|key| split_name(key).1 == group).cloned();
        served.into_iter().map(|version| api_service_key(group, version)).chain(registered).collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let wanted = local_service(key, &snapshot.catalog().current());
        let Some(object) = snapshot.get(key) else {
            let create = |body| Command::Create { resource: id::API_SERVICES, namespace: String::new(), body };
            return Ok(Plan::of(wanted.map(create).into_iter().collect()));
        };
        let mut body = object.value()?;
        let is_managed = matches!(select::label(object, AUTOMANAGED), Some("onstart" | "true"));
        let command = match wanted {
            None if is_managed && object.is_terminating() => None,
            None if is_managed => Some(delete_version(object)),
            Some(wanted) if is_managed && at(&body, "/spec") != at(&wanted, "/spec") => {
                write::set(&mut body, "spec", at(&wanted, "/spec").clone());
                Some(write::replace(object, None, body))
            }
            _ => report(object, &body, now),
        };
        Ok(Plan::of(command.into_iter().collect()))
    }
}

/// The APIService for `key`, if `catalog` serves its group and version.
fn local_service(key: &ObjectKey, catalog: &Catalog) -> Option<Value> {
    let (version, group) = split_name(key);
    catalog.served(group, version).next()?;
    let is_built_in = Catalog::built_in().served(group, version).next().is_some();
    let version_priority = match (group, version) {
        _ if !is_built_in => CUSTOM_VERSION_PRIORITY,
        // kube-apiserver does not register the aggregator's own group.
        ("apiregistration.k8s.io", _) => return None,
        ("", _) => 1,
        ("autoscaling", "v2") => 30,
        ("flowcontrol.apiserver.k8s.io" | "resource.k8s.io", _) => 21,
        _ => 15,
    };
    let group_priority = built_in_group_priority(group).unwrap_or(CUSTOM_GROUP_PRIORITY);
    let mut spec =
        json!({ "version": version, "groupPriorityMinimum": group_priority, "versionPriority": version_priority });
    if !group.is_empty() {
        write::set(&mut spec, "group", group.into());
    }
    let labels = json!({ AUTOMANAGED: if is_built_in { "onstart" } else { "true" } });
    Some(json!({
        "apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService",
        "metadata": { "name": &*key.name, "labels": labels }, "spec": spec,
    }))
}

/// Sets the `Available` condition of an APIService whose requests are not proxied.
fn report(object: &Object, body: &Value, now: Timestamp) -> Option<Command> {
    let condition = if at(body, "/spec/service").is_null() {
        ("Available", true, "Local", "Local APIServices are always available".to_owned())
    } else if RemoteApi::read(body).is_none() {
        let message = "this APIService is ignored: it must be named VERSION.GROUP, and its group must not be built in";
        ("Available", false, "Invalid", message.to_owned())
    } else {
        return None;
    };
    let wanted = write::condition(&condition, list(body, "/status/conditions"), now);
    let is_current =
        ["/status", "/reason"].iter().all(|field| text(available_condition(body), field) == text(&wanted, field));
    (!is_current).then(|| write::status_fields(object, json!({ "conditions": [wanted] })))
}

/// Deletes only the version that was read, because a newer one may have lost the label.
fn delete_version(object: &Object) -> Command {
    Command::Delete {
        key: object.key.clone(),
        uid: Some(object.uid().to_owned()),
        revision: Some(object.revision),
        propagation: None,
        grace_seconds: None,
    }
}

fn split_name(key: &ObjectKey) -> (&str, &str) {
    key.name.split_once('.').unwrap_or((&*key.name, ""))
}
