//! Puts the closed defaults of the built-in proxy in force in an upgraded cluster, after exempting the routes in use.

use rand::Rng;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::cluster::defaults::{self, ClosedDefault};
use shoal_plan::cluster::restore;
use shoal_plan::cluster::worker_scope::gateway::{GRPC_ROUTES, HTTP_ROUTES, TCP_ROUTES, TLS_ROUTES, UDP_ROUTES};
use shoal_plan::net::ingress::upgrade::{exempt_backends, exempt_from_redirect};
use shoal_plan::{Controller, Follows, Plan, Snapshot};

/// Adopts [`ClosedDefault::ProxyBackends`] and [`ClosedDefault::HttpsRedirect`].
#[derive(Debug, Default)]
pub struct ProxyDefaults;

impl Controller for ProxyDefaults {
    fn name(&self) -> &'static str {
        "proxy-defaults-controller"
    }

    fn follows(&self) -> Follows {
        Follows::Selected(
            &[
                id::INGRESSES,
                id::INGRESS_CLASSES,
                id::SERVICES,
                HTTP_ROUTES,
                GRPC_ROUTES,
                TLS_ROUTES,
                TCP_ROUTES,
                UDP_ROUTES,
            ],
            &[defaults::RECORD, restore::MARK],
        )
    }

    fn marks(&self, _object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        let is_due = ClosedDefault::ProxyBackends.is_due(snapshot) || ClosedDefault::HttpsRedirect.is_due(snapshot);
        Vec::from_iter(is_due.then(defaults::key))
    }

    fn reconcile(
        &self,
        _key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        // The executor stops at the first command that fails, so a label always follows all its exemptions.
        let mut commands = Vec::new();
        if ClosedDefault::ProxyBackends.is_due(snapshot)
            && let Some(exemptions) = exempt_backends(snapshot)
        {
            commands.extend(exemptions);
            commands.push(ClosedDefault::ProxyBackends.put_in_force());
        }
        if ClosedDefault::HttpsRedirect.is_due(snapshot) {
            commands.extend(exempt_from_redirect(snapshot));
            commands.push(ClosedDefault::HttpsRedirect.put_in_force());
        }
        Ok(Plan::of(commands))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::tests::TestCluster;
    use shoal_plan::net::ingress::upgrade::{ADMITTED_BACKENDS, affected_by_redirect, backend_exemptions};
    use shoal_plan::net::ingress::{ALLOW_HTTP_WRITES, CLASS, CONTROLLER};
    use shoal_plan::snapshot::ClosedDefaultsLevel;

    fn put_ingress(cluster: &mut TestCluster, name: &str, has_tls: bool, annotations: &Value) -> ObjectKey {
        let backend = json!({ "service": { "name": "alias", "port": { "number": 80 } } });
        let paths = json!([{ "path": "/", "pathType": "Prefix", "backend": backend }]);
        let rules = json!([{ "host": format!("{name}.test"), "http": { "paths": paths } }]);
        cluster.put(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": { "name": name, "namespace": "shop", "annotations": annotations },
            "spec": { "ingressClassName": CLASS, "rules": rules, "tls": has_tls.then(|| json!([{ "secretName": "tls" }])) },
        }))
    }

    #[test]
    fn proxy_defaults_exempt_only_the_routes_that_exist_at_the_upgrade() {
        let mut cluster = TestCluster::new();
        cluster.put(json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": { "name": "kube-system" } }));
        let class = cluster.put(json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "IngressClass",
            "metadata": { "name": CLASS }, "spec": { "controller": CONTROLLER },
        }));
        cluster.put(json!({
            "apiVersion": "v1", "kind": "Service", "metadata": { "name": "alias", "namespace": "shop" },
            "spec": { "type": "ExternalName", "externalName": "Web.other.svc." },
        }));
        let auth = json!({ "nginx.ingress.kubernetes.io/auth-url": "$scheme://$host/auth" });
        let secure = put_ingress(&mut cluster, "secure", true, &json!({}));
        let plain = put_ingress(&mut cluster, "plain", false, &auth);
        let opted_out =
            put_ingress(&mut cluster, "out", true, &json!({ "nginx.ingress.kubernetes.io/ssl-redirect": "false" }));
        cluster.settle(&[&ProxyDefaults]);
        assert_eq!(cluster.writes, Vec::<String>::new(), "the upgrade is not finalized");
        assert_eq!(affected_by_redirect(&cluster.snapshot).len(), 1);

        cluster.snapshot.set_input(ClosedDefaultsLevel);
        cluster.edit(&defaults::key(), |namespace| namespace["metadata"]["labels"] = json!({ "a": "b" }));
        cluster.settle(&[&ProxyDefaults]);
        assert!(ClosedDefault::HttpsRedirect.is_in_force(&cluster.snapshot));
        assert!(ClosedDefault::ProxyBackends.is_in_force(&cluster.snapshot));
        let later = put_ingress(&mut cluster, "later", true, &auth);
        cluster.settle(&[&ProxyDefaults]);
        let annotation = |key: &ObjectKey, name: &str| cluster.value(key)["metadata"]["annotations"][name].clone();
        let exemptions = [secure, plain, opted_out, later].map(|key| annotation(&key, ALLOW_HTTP_WRITES));
        assert_eq!(exemptions, [json!("inherited"), Value::Null, Value::Null, Value::Null]);
        assert_eq!(
            annotation(&class, ADMITTED_BACKENDS),
            "shop=plain.test:443 shop=plain.test:80 shop=web.other.svc:80"
        );
        assert_eq!(backend_exemptions(&cluster.snapshot).len(), 3);
    }
}
