//! What every namespace is given: the `default` service account and the cluster's CA certificate. `kube-system` also gets
//! the ConfigMap with which extension API servers authenticate clients and the front proxy.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ConfigMap;
use rand::Rng;
use serde_json::json;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::aggregation::{FRONT_PROXY_CA, FRONT_PROXY_NAME};
use shoal_plan::{Command, Controller, Follows, Plan, Selection, Snapshot, write};

const ACCOUNT: &str = "default";
/// ConfigMaps with the authorities, and the field that they are in: of every namespace, for its pods, and of `kube-system`, for other
/// API servers, which know users by it.
const ROOT_CA: (&str, &str) = ("kube-root-ca.crt", "ca.crt");
const CLIENT_CA: (&str, &str) = ("extension-apiserver-authentication", "client-ca-file");
/// Namespace of what the cluster keeps about itself.
const SYSTEM: &str = "kube-system";
/// ConfigMap there: the authorities that everybody believes.
const AUTHORITIES: &str = "shoal-authorities";

/// Equips namespaces. Its keys are namespaces.
#[derive(Debug)]
pub struct ServiceAccounts {
    ca_pem: String,
}

impl ServiceAccounts {
    /// `ca_pem`: the certificate that clients inside the cluster trust the API by, until the cluster publishes it.
    pub fn new(ca_pem: String) -> Self {
        Self { ca_pem }
    }

    fn account(namespace: &str) -> Command {
        let body = json!({
            "apiVersion": "v1", "kind": "ServiceAccount",
            "metadata": { "name": ACCOUNT, "namespace": namespace },
        });
        Command::Create { resource: id::SERVICE_ACCOUNTS, namespace: namespace.to_owned(), body }
    }

    /// The authorities as the cluster publishes them: more than one while one replaces another.
    fn published(&self, snapshot: &Snapshot) -> Result<String, DecodeError> {
        let authorities = snapshot.get(&ObjectKey::new(id::CONFIG_MAPS, SYSTEM, AUTHORITIES));
        let published = authorities.map(|map| field(map, ROOT_CA.1)).transpose()?.flatten();
        Ok(published.unwrap_or_else(|| self.ca_pem.clone()))
    }

    fn authorities(
        &self,
        namespace: &str,
        (name, part): (&str, &'static str),
        mut data: BTreeMap<&'static str, String>,
        snapshot: &Snapshot,
    ) -> Result<Option<Command>, DecodeError> {
        data.insert(part, self.published(snapshot)?);
        let Some(object) = snapshot.get(&ObjectKey::new(id::CONFIG_MAPS, namespace, name)) else {
            let why = "Contains a CA bundle that can be used to verify the kube-apiserver when using internal \
                       endpoints such as the internal service IP or kubernetes.default.svc. No other usage is \
                       guaranteed across distributions of Kubernetes clusters.";
            let body = json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": {
                    "name": name, "namespace": namespace,
                    "annotations": { "kubernetes.io/description": why },
                },
                "data": data,
            });
            return Ok(Some(Command::Create { resource: id::CONFIG_MAPS, namespace: namespace.to_owned(), body }));
        };
        let view = object.view::<ConfigMap>()?;
        let stored = |key: &str| view.data.as_ref().and_then(|stored| stored.get(key));
        if data.iter().all(|(key, value)| stored(key) == Some(value)) {
            return Ok(None);
        }
        let mut body = object.value()?;
        write::set(&mut body, "data", json!(data));
        Ok(Some(write::replace(object, None, body)))
    }
}

/// The `requestheader-*` entries of `extension-apiserver-authentication`. Empty until the front-proxy CA is published.
fn request_header_entries(snapshot: &Snapshot) -> Result<BTreeMap<&'static str, String>, DecodeError> {
    let published = snapshot.get(&ObjectKey::new(id::CONFIG_MAPS, SYSTEM, FRONT_PROXY_CA));
    let Some(bundle) = published.map(|map| field(map, ROOT_CA.1)).transpose()?.flatten() else {
        return Ok(BTreeMap::new());
    };
    let lists = [
        ("requestheader-allowed-names", FRONT_PROXY_NAME),
        ("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
        ("requestheader-group-headers", "X-Remote-Group"),
        ("requestheader-uid-headers", "X-Remote-Uid"),
        ("requestheader-username-headers", "X-Remote-User"),
    ];
    let mut entries = BTreeMap::from(lists.map(|(key, value)| (key, json!([value]).to_string())));
    entries.insert("requestheader-client-ca-file", bundle);
    Ok(entries)
}

fn field(object: &std::sync::Arc<Object>, part: &str) -> Result<Option<String>, DecodeError> {
    let view = object.view::<ConfigMap>()?;
    Ok(view.data.as_ref().and_then(|data| data.get(part)).cloned())
}

impl Controller for ServiceAccounts {
    fn name(&self) -> &'static str {
        "service-account-controller"
    }

    fn follows(&self) -> Follows {
        const SELECTED: &[Selection] = &[
            Selection::of(id::SERVICE_ACCOUNTS).named(ACCOUNT),
            Selection::of(id::CONFIG_MAPS).named(ROOT_CA.0),
            Selection::of(id::CONFIG_MAPS).within(SYSTEM),
        ];
        Follows::Selected(&[id::NAMESPACES], SELECTED)
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        if object.key.is(id::CONFIG_MAPS) && &*object.key.name == AUTHORITIES && &*object.key.namespace == SYSTEM {
            return snapshot.list(id::NAMESPACES, None).map(|namespace| namespace.key.clone()).collect();
        }
        let ours = (object.key.is(id::SERVICE_ACCOUNTS) && &*object.key.name == ACCOUNT)
            || (object.key.is(id::CONFIG_MAPS)
                && [ROOT_CA.0, CLIENT_CA.0, FRONT_PROXY_CA].contains(&&*object.key.name));
        if ours {
            return vec![ObjectKey::new(id::NAMESPACES, "", &object.key.namespace)];
        }
        object.key.is(id::NAMESPACES).then(|| object.key.clone()).into_iter().collect()
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        _now: Timestamp,
        _rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        if snapshot.get(key).is_none_or(|namespace| namespace.is_terminating()) {
            return Ok(Plan::default());
        }
        let has_account = snapshot.get(&ObjectKey::new(id::SERVICE_ACCOUNTS, &key.name, ACCOUNT)).is_some();
        let mut commands: Vec<Command> = (!has_account).then(|| Self::account(&key.name)).into_iter().collect();
        commands.extend(self.authorities(&key.name, ROOT_CA, BTreeMap::new(), snapshot)?);
        if &*key.name == SYSTEM {
            commands.extend(self.authorities(&key.name, CLIENT_CA, request_header_entries(snapshot)?, snapshot)?);
        }
        Ok(Plan { commands, again_after: None })
    }
}
