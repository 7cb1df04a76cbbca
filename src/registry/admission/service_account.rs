//! `ServiceAccount`: a pod acts as an account that exists, `default` where it names none, with a token of that account; and pulls
//! images with the account's secrets where it names none of its own.

use async_trait::async_trait;
use serde_json::{Map, Value, json};

use super::{Admission, Attempt, Matcher};
use crate::parse;
use shoal_kube::json::text;
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ObjectKey;
use shoal_model::id::name_suffix;
use shoal_store::Record;
use shoal_world::entropy::Entropy;

const DEFAULT: &str = "default";
/// Whether pods are given a token: a field of accounts and of pods.
const AUTOMOUNT: &str = "automountServiceAccountToken";
const VOLUME_PREFIX: &str = "kube-api-access-";
const MOUNT_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// How long a pod's token lives. Kubernetes knows by the odd seconds which ones it made itself.
const SECONDS: i64 = 3607;

/// See the module.
pub struct ServiceAccount;

#[async_trait]
impl Admission for ServiceAccount {
    fn name(&self) -> &'static str {
        "ServiceAccount"
    }

    fn matcher(&self) -> Matcher {
        Matcher::NEW_PODS
    }

    async fn admit(&self, attempt: &Attempt<'_>, object: &mut Value) -> Result<(), Status> {
        if is_mirror(object) {
            return Ok(());
        }
        let pod = object.pointer("/metadata/name").and_then(Value::as_str).unwrap_or_default().to_owned();
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
        let named = spec.get("serviceAccountName").and_then(Value::as_str).filter(|name| !name.is_empty());
        let account = named.unwrap_or(DEFAULT).to_owned();
        let key = ObjectKey::new(id::SERVICE_ACCOUNTS, attempt.namespace, &account);
        let Some(record) = attempt.store.get(&key) else {
            let why = format!(
                "error looking up service account {}/{account}: serviceaccount {account:?} not found",
                attempt.namespace
            );
            return Err(Status::forbidden("", "pods", &pod, &why));
        };
        let given = given(&record)?;
        if spec.get("imagePullSecrets").and_then(Value::as_array).is_none_or(Vec::is_empty)
            && let Some(secrets) = given.pull_secrets
        {
            spec.insert("imagePullSecrets".into(), secrets);
        }
        if spec.get(AUTOMOUNT).and_then(Value::as_bool).unwrap_or(given.token) {
            mount_token(spec, attempt.entropy);
        }
        spec.insert("serviceAccountName".into(), account.clone().into());
        spec.insert("serviceAccount".into(), account.into());
        Ok(())
    }
}

/// What an account gives to its pods, where they do not say otherwise.
struct Given {
    token: bool,
    /// To pull images with.
    pull_secrets: Option<Value>,
}

/// Found out once a version: every new pod wants to know.
fn given(account: &Record) -> Result<Given, Status> {
    const SECRETS: &str = "imagePullSecrets";
    let read = || {
        let account = parse(&account.value)?;
        let token = account.get(AUTOMOUNT).and_then(Value::as_bool).unwrap_or(true);
        let secrets = account.get(SECRETS).filter(|secrets| secrets.is_array()).map(Value::to_string);
        Ok(format!("{} {}", u8::from(token), secrets.unwrap_or_default()))
    };
    let found = account.decoded.field(SECRETS, read)?;
    let (token, secrets) = found.split_once(' ').unwrap_or_default();
    let pull_secrets = if secrets.is_empty() { None } else { Some(parse(secrets.as_bytes())?) };
    Ok(Given { token: token == "1", pull_secrets })
}

/// Mounts the token, the certificate that the API is known by, and the namespace where every client library looks for them.
fn mount_token(pod: &mut Map<String, Value>, entropy: &dyn Entropy) {
    let volume = format!("{VOLUME_PREFIX}{}", name_suffix(&mut entropy.fork()));
    let mut used = false;
    for list in ["initContainers", "containers"] {
        let containers = pod.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for container in containers.filter_map(Value::as_object_mut) {
            let mounts = container.entry("volumeMounts").or_insert_with(|| json!([]));
            let Some(mounts) = mounts.as_array_mut() else { continue };
            if !mounts.iter().any(|mount| text(mount, "/mountPath") == MOUNT_PATH) {
                mounts.push(json!({ "name": volume, "mountPath": MOUNT_PATH, "readOnly": true }));
                used = true;
            }
        }
    }
    let volumes = pod.entry("volumes").or_insert_with(|| json!([])).as_array_mut().filter(|_| used);
    volumes.into_iter().for_each(|volumes| {
        volumes.push(json!({ "name": volume, "projected": { "defaultMode": 0o644, "sources": [
            { "serviceAccountToken": { "expirationSeconds": SECONDS, "path": "token" } },
            { "configMap": { "name": "kube-root-ca.crt", "items": [{ "key": "ca.crt", "path": "ca.crt" }] } },
            { "downwardAPI": { "items": [
                { "path": "namespace", "fieldRef": { "apiVersion": "v1", "fieldPath": "metadata.namespace" } },
            ] } },
        ] } }));
    });
}

fn is_mirror(object: &Value) -> bool {
    object.pointer("/metadata/annotations/kubernetes.io~1config.mirror").is_some()
}
