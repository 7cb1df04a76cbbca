//! The part of the `ServiceAccount` plugin that enforces `kubernetes.io/enforce-mountable-secrets`.

use std::collections::BTreeSet;

use serde_json::Value;

use shoal_kube::json::{at, list, text};
use shoal_model::CollectTree as _;

const ANNOTATION: &str = "kubernetes.io/enforce-mountable-secrets";

/// Whether the pods of `account` may use only the Secrets that it lists. The spellings are those of Go's `ParseBool`.
pub(super) fn is_enforced(account: &Value) -> bool {
    let value = at(account, "/metadata/annotations").get(ANNOTATION).and_then(Value::as_str);
    matches!(value, Some("1" | "t" | "T" | "true" | "TRUE" | "True"))
}

/// Checks a new pod. As in Kubernetes, projected and CSI volumes are not checked.
pub(super) fn check_pod(account: &Value, pod: &Value) -> Result<(), String> {
    let secrets = Listed::of(account, "/secrets", "secret");
    for source in list(pod, "/spec/volumes").iter().filter_map(|volume| volume.get("secret")) {
        secrets.check("volume with secret.secretName", text(source, "/secretName"))?;
    }
    secrets.check_containers("init container", list(pod, "/spec/initContainers"))?;
    secrets.check_containers("container", list(pod, "/spec/containers"))?;
    let pull_secrets = Listed::of(account, "/imagePullSecrets", "imagePullSecret");
    for (index, secret) in list(pod, "/spec/imagePullSecrets").iter().enumerate() {
        pull_secrets.check(&format!("imagePullSecrets[{index}].name"), text(secret, "/name"))?;
    }
    Ok(())
}

/// Checks an update of the subresource `ephemeralcontainers`.
pub(super) fn check_ephemeral_containers(account: &Value, pod: &Value) -> Result<(), String> {
    let containers = list(pod, "/spec/ephemeralContainers");
    Listed::of(account, "/secrets", "secret").check_containers("ephemeral container", containers)
}

/// One of the two lists of Secrets of a ServiceAccount.
struct Listed<'a> {
    account: &'a str,
    names: BTreeSet<&'a str>,
    noun: &'static str,
}

impl<'a> Listed<'a> {
    fn of(account: &'a Value, field: &str, noun: &'static str) -> Self {
        let names = list(account, field).iter().map(|secret| text(secret, "/name")).collect_tree();
        Self { account: text(account, "/metadata/name"), names, noun }
    }

    fn check_containers(&self, kind: &str, containers: &[Value]) -> Result<(), String> {
        for container in containers {
            let field = |source: &str| {
                format!("{kind} {} with {source} referencing secret.secretName", text(container, "/name"))
            };
            for variable in list(container, "/env") {
                if let Some(secret) = variable.pointer("/valueFrom/secretKeyRef") {
                    self.check(&field(&format!("envVar {}", text(variable, "/name"))), text(secret, "/name"))?;
                }
            }
            for secret in list(container, "/envFrom").iter().filter_map(|source| source.get("secretRef")) {
                self.check(&field("envFrom"), text(secret, "/name"))?;
            }
        }
        Ok(())
    }

    fn check(&self, field: &str, name: &str) -> Result<(), String> {
        let Self { account, names, noun } = self;
        if names.contains(name) {
            return Ok(());
        }
        Err(format!("{field}={name:?} is not allowed because service account {account} does not reference that {noun}"))
    }
}
