//! Creates the IngressClasses of the built-in proxy, and records the hosts that namespaces shared before host ownership
//! applied to them. The class `shoal` is the default class, unless another default exists.

use rand::Rng;
use serde_json::{Map, Value, json};

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey, Timestamp};
use shoal_plan::net::ingress::ownership::{SHARED_HOSTS, SHARED_NGINX_HOSTS, record_shared_hosts};
use shoal_plan::net::ingress::{
    CLASS, CONTROLLER, ClassDefaults, DEFAULT_CLASS, NGINX_CLASS, NGINX_CONTROLLER, has_controller,
};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot, select, write};

/// Reconciles the classes `shoal` and `nginx`.
#[derive(Debug, Default)]
pub struct OwnIngressClass;

impl Controller for OwnIngressClass {
    fn name(&self) -> &'static str {
        "ingress-class-controller"
    }

    fn follows(&self) -> Follows {
        // A change of the settings counts as a change of each Node, and there may be no other object to report it.
        Follows::Resources(&[id::INGRESS_CLASSES, id::INGRESSES, id::NODES])
    }

    fn initial(&self) -> Vec<ObjectKey> {
        [CLASS, NGINX_CLASS].map(|name| ObjectKey::new(id::INGRESS_CLASSES, "", name)).into()
    }

    fn marks(&self, _object: &Object, _snapshot: &Snapshot) -> Vec<ObjectKey> {
        Vec::new()
    }

    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        let mut keys = if changed.is_empty() { Vec::new() } else { self.initial() };
        keys.retain(|key| is_pending(key, snapshot));
        keys
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        if !is_pending(key, snapshot) {
            return Ok(Plan::default());
        }
        let command = match snapshot.get(key) {
            Some(class) => {
                let lists = missing_lists(class, snapshot);
                let lists =
                    lists.map(|(name, defaults)| (name.to_owned(), record_shared_hosts(snapshot, defaults).into()));
                write::annotations_at(
                    key.clone(),
                    Some(class.revision),
                    Value::Object(lists.collect_tree::<Map<_, _>>()),
                )
            }
            None if &*key.name == NGINX_CLASS => create(NGINX_CLASS, NGINX_CONTROLLER, json!({})),
            None => create(CLASS, CONTROLLER, initial_annotations(snapshot)),
        };
        Ok(Plan::of(vec![command]))
    }
}

/// Whether a class must be created or annotated. A class of another controller is never changed.
fn is_pending(key: &ObjectKey, snapshot: &Snapshot) -> bool {
    let settings = snapshot.ingress_settings();
    let is_own = &*key.name == CLASS;
    settings.is_enabled
        && match snapshot.get(key) {
            Some(class) => {
                is_own && missing_lists(class, snapshot).next().is_some() && has_controller(class, CONTROLLER)
            }
            None => is_own || &*key.name == NGINX_CLASS && settings.serves_nginx_class,
        }
}

fn missing_lists<'a>(
    class: &'a Object,
    snapshot: &Snapshot,
) -> impl Iterator<Item = (&'static str, ClassDefaults)> + 'a {
    let nginx = snapshot.ingress_settings().serves_nginx_class.then_some((SHARED_NGINX_HOSTS, ClassDefaults::Nginx));
    let lists = [(SHARED_HOSTS, ClassDefaults::Shoal)].into_iter().chain(nginx);
    lists.filter(|(name, _)| select::annotation(class, name).is_none())
}

fn initial_annotations(snapshot: &Snapshot) -> Value {
    let mut classes = snapshot.list(id::INGRESS_CLASSES, None);
    let has_default = classes.any(|class| select::annotation(class, DEFAULT_CLASS) == Some("true"));
    // If there are Ingresses, the list follows in a second write: they are served only once the class exists.
    let has_ingresses = snapshot.list(id::INGRESSES, None).next().is_some();
    let annotations =
        [(!has_default).then_some((DEFAULT_CLASS, "true")), (!has_ingresses).then_some((SHARED_HOSTS, ""))];
    annotations.into_iter().flatten().collect()
}

fn create(name: &str, controller: &str, annotations: Value) -> Command {
    let body = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
        "metadata": { "name": name, "annotations": annotations }, "spec": { "controller": controller },
    });
    Command::Create { resource: id::INGRESS_CLASSES, namespace: String::new(), body }
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::tests::TestCluster;
    use shoal_plan::cluster::quorum::QuorumPolicy;
    use shoal_plan::cluster::settings::LiveValues;
    use shoal_plan::net::proxy_settings::IngressSettings;

    /// Changes the settings, and reports a Node as changed, like the cache.
    pub fn configure(cluster: &mut TestCluster, is_enabled: bool, serves_nginx_class: bool) {
        cluster.snapshot.set_input(LiveValues {
            failure_policy: Default::default(),
            pools: Vec::new(),
            routed_from: Vec::new(),
            ingress: IngressSettings { is_enabled, serves_nginx_class, ..IngressSettings::default() },
            acme: Default::default(),
            decide_after: Duration::ZERO,
            quorum: QuorumPolicy { voters_max: 1, replace_after: Duration::ZERO },
            standbys: 0,
            replace_before_eviction: false,
            replace_standby_after: Duration::ZERO,
        });
        cluster.put(json!({ "apiVersion": "v1", "kind": "Node", "metadata": { "name": "other" } }));
    }

    #[test]
    fn ingress_classes_follow_the_settings() {
        let mut cluster = TestCluster::new();
        for (is_enabled, serves_nginx, expected) in
            [(false, true, &[][..]), (true, false, &["shoal"]), (true, true, &["nginx", "shoal"])]
        {
            configure(&mut cluster, is_enabled, serves_nginx);
            cluster.settle(&[&OwnIngressClass]);
            assert_eq!(cluster.names(id::INGRESS_CLASSES), expected);
        }
        let class = cluster.value(&ObjectKey::new(id::INGRESS_CLASSES, "", CLASS));
        let annotations = json!({ DEFAULT_CLASS: "true", SHARED_HOSTS: "", SHARED_NGINX_HOSTS: "" });
        assert_eq!(class["metadata"]["annotations"], annotations);
    }

    #[test]
    fn ingress_classes_of_other_controllers_stay_unchanged() {
        let mut cluster = TestCluster::new();
        configure(&mut cluster, true, true);
        for name in [CLASS, NGINX_CLASS] {
            cluster.put(json!({
                "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
                "metadata": { "name": name }, "spec": { "controller": "k8s.io/ingress-nginx" },
            }));
        }
        cluster.settle(&[&OwnIngressClass]);
        assert_eq!(cluster.writes, Vec::<String>::new());
    }
}
