//! `ServiceAccount`: a pod acts as an account that exists, `default` where it names none, with a token of that account; and pulls
//! images with the account's secrets where it names none of its own.

use async_trait::async_trait;
use serde_json::{Map, Value, json};

use super::mountable_secrets;
use super::plugin::{Admission, Reinvocation};
use super::request::AdmissionRequest;
use crate::errors::parse;
use shoal_kube::Typed;
use shoal_kube::json::{at, list, text};
use shoal_kube::resource::id;
use shoal_kube::status::Status;
use shoal_model::ObjectKey;
use shoal_model::id::name_suffix;
use shoal_plan::references::References;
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

    fn matches(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::PODS)
            || (request.resource.id == id::PODS && request.subresource == Some("ephemeralcontainers"))
    }

    fn mutates(&self, request: &AdmissionRequest<'_>) -> bool {
        request.creates(id::PODS)
    }

    async fn validate(&self, request: &AdmissionRequest<'_>, pod: &Value) -> Result<(), Status> {
        let key = ObjectKey::new(id::SERVICE_ACCOUNTS, request.namespace, text(pod, "/spec/serviceAccountName"));
        let Some(record) = request.store.get(&key) else { return Ok(()) };
        if !given(&record)?.limits_secrets {
            return Ok(());
        }
        let account = parse(&record.value)?;
        let checked = match request.subresource {
            None => mountable_secrets::check_pod(&account, pod),
            Some(_) => mountable_secrets::check_ephemeral_containers(&account, pod),
        };
        checked.map_err(|reason| request.forbidden(pod, &reason))
    }

    async fn mutate(
        &self,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
        _: &mut Reinvocation,
    ) -> Result<(), Status> {
        if is_mirror(object) {
            return check_mirror_pod(object).map_err(|reason| request.forbidden(object, reason));
        }
        let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) else { return Ok(()) };
        let named = spec.get("serviceAccountName").and_then(Value::as_str).filter(|name| !name.is_empty());
        let account = named.unwrap_or(DEFAULT).to_owned();
        let key = ObjectKey::new(id::SERVICE_ACCOUNTS, request.namespace, &account);
        let Some(record) = request.store.get(&key) else {
            let why = format!(
                "error looking up service account {}/{account}: serviceaccount {account:?} not found",
                request.namespace
            );
            return Err(request.forbidden(object, &why));
        };
        let given = given(&record)?;
        if spec.get("imagePullSecrets").and_then(Value::as_array).is_none_or(Vec::is_empty)
            && let Some(secrets) = given.pull_secrets
        {
            spec.insert("imagePullSecrets".into(), secrets);
        }
        if spec.get(AUTOMOUNT).and_then(Value::as_bool).unwrap_or(given.token) {
            mount_token(spec, request.entropy);
        }
        spec.insert("serviceAccountName".into(), account.clone().into());
        spec.insert("serviceAccount".into(), account.into());
        Ok(())
    }
}

/// What an account gives to its pods, where they do not say otherwise.
struct Given {
    token: bool,
    limits_secrets: bool,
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
        let limits_secrets = mountable_secrets::is_enforced(&account);
        Ok(format!("{}{} {}", u8::from(token), u8::from(limits_secrets), secrets.unwrap_or_default()))
    };
    let found = account.decoded.field(SECRETS, read)?;
    let (flags, secrets) = found.split_once(' ').unwrap_or_default();
    let pull_secrets = if secrets.is_empty() { None } else { Some(parse(secrets.as_bytes())?) };
    Ok(Given { token: flags.starts_with('1'), limits_secrets: flags.ends_with('1'), pull_secrets })
}

/// Mounts the token, the certificate that the API is known by, and the namespace where every client library looks for them.
fn mount_token(pod: &mut Map<String, Value>, entropy: &dyn Entropy) {
    // On a second pass, a container that an external plugin injected shares the volume from the first pass.
    let volumes = pod.get("volumes").and_then(Value::as_array).into_iter().flatten();
    let existing = volumes.map(|volume| text(volume, "/name")).find(|name| name.starts_with(VOLUME_PREFIX));
    let is_new = existing.is_none();
    let volume = existing.map_or_else(|| format!("{VOLUME_PREFIX}{}", name_suffix(&mut entropy.fork())), str::to_owned);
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
    let volumes = pod.entry("volumes").or_insert_with(|| json!([])).as_array_mut().filter(|_| used && is_new);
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

/// A mirror pod skips the ServiceAccount check, so it must not reference any credentials.
fn check_mirror_pod(pod: &Value) -> Result<(), &'static str> {
    if !text(pod, "/spec/serviceAccountName").is_empty() {
        return Err("a mirror pod may not reference service accounts");
    }
    let volumes = list(pod, "/spec/volumes");
    // `References` covers only the volume types that Shoal mounts.
    let mut sources = volumes.iter().filter_map(Value::as_object).flat_map(Map::values);
    let has_secret_volume = sources.any(|source| source.get("secretRef").or(source.get("secretName")).is_some());
    let spec = Typed::from_value(at(pod, "/spec"));
    if has_secret_volume || spec.is_ok_and(|spec| !References::of(&spec).secrets.is_empty()) {
        return Err("a mirror pod may not reference secrets");
    }
    let mut projected = volumes.iter().flat_map(|volume| list(volume, "/projected/sources"));
    if projected.any(|source| source.get("serviceAccountToken").is_some()) {
        return Err("a mirror pod may not use ServiceAccountToken volume projections");
    }
    Ok(())
}

fn is_mirror(object: &Value) -> bool {
    at(object, "/metadata/annotations").get("kubernetes.io/config.mirror").is_some()
}
