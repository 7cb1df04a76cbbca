//! `shoal.dev/restart-on-change: "true"`: a workload is rolled out again when a ConfigMap or Secret that it uses changes.

use std::collections::BTreeMap;
use std::time::Duration;

use k8s_openapi::api::core::v1::PodSpec;
use rand::Rng;
use serde_json::json;

use shoal_kube::Typed;
use shoal_kube::json::at;
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::references::References;
use shoal_plan::select;
use shoal_plan::{Controller, Follows, Plan, Snapshot, write};

const ASKED: &str = "shoal.dev/restart-on-change";
/// On the workload: the digest of each object that it uses, as JSON.
pub(super) const DIGEST: &str = "shoal.dev/config-digests";
/// On the workload and its template.
pub(super) const RESTARTED_AT: &str = "shoal.dev/restarted-at";
const LEAST_INTERVAL: Duration = Duration::from_mins(1);

type Digests = BTreeMap<String, String>;

/// Restarts Deployments, StatefulSets and DaemonSets that ask for it.
#[derive(Debug, Default)]
pub struct RestartOnChange;

impl Controller for RestartOnChange {
    fn name(&self) -> &'static str {
        "restart-on-change-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Resources(&[id::DEPLOYMENTS, id::STATEFUL_SETS, id::DAEMON_SETS, id::CONFIG_MAPS, id::SECRETS])
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if !object.key.is(id::CONFIG_MAPS) && !object.key.is(id::SECRETS) {
            return asks(object).then(|| object.key.clone()).into_iter().collect();
        }
        let kinds = [id::DEPLOYMENTS, id::STATEFUL_SETS, id::DAEMON_SETS].into_iter();
        kinds
            .flat_map(|kind| snapshot.list(kind, Some(&object.key.namespace)))
            .filter(|one| asks(one))
            .map(|one| one.key.clone())
            .collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let mut plan = Plan::default();
        let Some(object) = snapshot.get(key).filter(|one| asks(one)) else { return Ok(plan) };
        let mut body = object.value()?;
        let known: Digests =
            select::annotation(object, DIGEST).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default();
        let spec = Typed::from_value(at(&body, "/spec/template/spec"));
        let spec = spec.map_err(|error| DecodeError { key: key.clone(), reason: error.to_string() })?;
        let current = digests(spec, &key.namespace, &known, snapshot);
        let changed = current.iter().find(|(name, digest)| known.get(*name).is_some_and(|was| was != *digest));
        if changed.is_some() {
            let last = select::annotation(object, RESTARTED_AT)
                .and_then(Timestamp::parse)
                .filter(|last| *last < now + LEAST_INTERVAL);
            if last.is_some_and(|last| plan.waits((last + LEAST_INTERVAL).since(now))) {
                return Ok(plan);
            }
            write::set_at(&mut body, &["metadata", "annotations", RESTARTED_AT], now.rfc3339_micro());
            write::set_at(&mut body, &["spec", "template", "metadata", "annotations", RESTARTED_AT], now.rfc3339());
        }
        if current != known {
            write::set_at(&mut body, &["metadata", "annotations", DIGEST], json!(current).to_string());
            plan.commands.push(write::replace(object, None, body));
            plan.commands.extend(
                changed.map(|(name, _)| write::event(object, false, "RestartedOnChange", format!("{name} changed"))),
            );
        }
        Ok(plan)
    }
}

fn asks(object: &Object) -> bool {
    select::annotation(object, ASKED) == Some("true") && !object.is_terminating()
}

/// An object that is missing keeps the digest that it had: new pods could not start without it.
fn digests(spec: PodSpec, namespace: &str, known: &Digests, snapshot: &Snapshot) -> Digests {
    let used = References::of(&PodSpec { image_pull_secrets: None, ..spec });
    let all = used
        .config_maps
        .iter()
        .map(|name| (id::CONFIG_MAPS, name))
        .chain(used.secrets.iter().map(|name| (id::SECRETS, name)));
    all.filter_map(|(resource, name)| {
        let found = snapshot.get(&ObjectKey::new(resource, namespace, name)).and_then(|object| digest(object));
        let name = format!("{}/{name}", resource.plural);
        found.or_else(|| known.get(&name).cloned()).map(|digest| (name, digest))
    })
    .collect_tree()
}

/// That of a Secret is salted with its uid, so that readers of the workload cannot test guesses of its contents.
fn digest(object: &Object) -> Option<String> {
    let (body, salt) = (object.value().ok()?, object.key.is(id::SECRETS).then(|| object.uid()));
    let contents = json!([salt, at(&body, "/data"), at(&body, "/binaryData")]).to_string();
    Some(
        ring::digest::digest(&ring::digest::SHA256, contents.as_bytes())
            .as_ref()
            .iter()
            .take(8)
            .map(|byte| format!("{byte:02x}"))
            .collect(),
    )
}
