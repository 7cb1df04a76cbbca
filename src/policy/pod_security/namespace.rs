//! The Pod Security policy of a namespace, and the cluster's defaults and exemptions.

use serde_json::Value;

use super::standard::{SecurityLevel, Standard, StandardVersion};
use shoal_kube::json::text;
use shoal_kube::status::Cause;

/// The prefix of the namespace labels and of the audit annotations.
pub const LABEL_PREFIX: &str = "pod-security.kubernetes.io/";
/// The label that selects the enforced level.
pub const ENFORCE_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// The labels of one mode.
#[derive(Clone, Copy)]
struct Mode {
    name: &'static str,
    level: &'static str,
    version: &'static str,
}

const ENFORCE: Mode =
    Mode { name: "enforce", level: ENFORCE_LABEL, version: "pod-security.kubernetes.io/enforce-version" };
const AUDIT: Mode = Mode {
    name: "audit",
    level: "pod-security.kubernetes.io/audit",
    version: "pod-security.kubernetes.io/audit-version",
};
const WARN: Mode =
    Mode { name: "warn", level: "pod-security.kubernetes.io/warn", version: "pod-security.kubernetes.io/warn-version" };

/// The standard of each mode.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct NamespacePolicy {
    /// A pod that violates it is rejected.
    pub enforce: Standard,
    /// A violation is recorded in the audit log.
    pub audit: Standard,
    /// A violation is returned as a warning.
    pub warn: Standard,
}

/// The cluster settings `pod_security.*`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PodSecurityConfig {
    /// Applies if a namespace lacks the label.
    pub defaults: NamespacePolicy,
    pub exempt_usernames: Vec<String>,
    pub exempt_runtime_classes: Vec<String>,
    pub exempt_namespaces: Vec<String>,
}

impl NamespacePolicy {
    /// Reads the `metadata.labels` of a namespace. Also returns an error for each invalid label.
    ///
    /// As in Kubernetes, an invalid level is `restricted` for `enforce` and `privileged` for the other modes, and an
    /// invalid version is `latest`.
    pub fn from_labels(labels: &Value, defaults: Self) -> (Self, Vec<Cause>) {
        let mut errors = Vec::new();
        let enforce = ENFORCE.read(labels, defaults.enforce, SecurityLevel::Restricted, &mut errors);
        let audit = AUDIT.read(labels, defaults.audit, SecurityLevel::Privileged, &mut errors);
        let mut warn = WARN.read(labels, defaults.warn, SecurityLevel::Privileged, &mut errors);
        // Workloads are never rejected, so a namespace that enforces a level warns of it too.
        let has_enforce_label = labels.get(ENFORCE.level).is_some_and(|level| level == enforce.level.as_str());
        if has_enforce_label && labels.get(WARN.level).is_none() && enforce.level > warn.level {
            warn.level = enforce.level;
            if labels.get(WARN.version).is_none() {
                warn.version = enforce.version;
            }
        }
        (Self { enforce, audit, warn }, errors)
    }

    /// Whether all modes allow every pod.
    pub fn is_privileged(&self) -> bool {
        self.modes().iter().all(|(_, standard)| standard.is_privileged())
    }

    /// Whether it may reject a pod that `old` allows.
    pub fn may_enforce_more_than(&self, old: &Self) -> bool {
        let is_relaxed = self.enforce.version == old.enforce.version && self.enforce.level <= old.enforce.level;
        !self.enforce.is_privileged() && !is_relaxed
    }

    fn modes(&self) -> [(Mode, Standard); 3] {
        [(ENFORCE, self.enforce), (AUDIT, self.audit), (WARN, self.warn)]
    }
}

impl PodSecurityConfig {
    /// Reads the stored cluster settings, which `get` looks up by key. An invalid value is ignored, as nodes do.
    pub fn from_settings<'a>(get: impl Fn(&str) -> Option<&'a str>) -> Self {
        let standard = |key: &str| get(key).and_then(|value| value.parse().ok()).unwrap_or_default();
        let names = |key: &str| {
            let value = get(key).unwrap_or_default();
            let items = value.split(',').map(str::trim).filter(|item| !item.is_empty());
            serde_json::from_str(value).unwrap_or_else(|_| items.map(String::from).collect::<Vec<_>>())
        };
        Self {
            defaults: NamespacePolicy {
                enforce: standard("pod_security.enforce"),
                audit: standard("pod_security.audit"),
                warn: standard("pod_security.warn"),
            },
            exempt_usernames: names("pod_security.exempt_usernames"),
            exempt_runtime_classes: names("pod_security.exempt_runtime_classes"),
            exempt_namespaces: names("pod_security.exempt_namespaces"),
        }
    }

    pub fn is_exempt_user(&self, name: &str) -> bool {
        is_listed(&self.exempt_usernames, name)
    }

    pub fn is_exempt_namespace(&self, name: &str) -> bool {
        is_listed(&self.exempt_namespaces, name)
    }

    /// Whether a pod or a pod template has an exempt RuntimeClass.
    pub fn is_exempt_runtime_class(&self, pod: &Value) -> bool {
        is_listed(&self.exempt_runtime_classes, text(pod, "/spec/runtimeClassName"))
    }

    /// The warning for an exempt namespace whose `labels` ask for more than the defaults.
    pub fn ignored_policy_warning(&self, namespace: &str, labels: &Value) -> Option<String> {
        let (policy, _) = NamespacePolicy::from_labels(labels, self.defaults);
        let is_default = policy
            .modes()
            .into_iter()
            .zip(self.defaults.modes())
            .all(|((_, own), (_, default))| own == default || (own.is_privileged() && default.is_privileged()));
        if policy.is_privileged() || is_default {
            return None;
        }
        let labeled = policy.modes().into_iter().filter(|(mode, standard)| {
            !standard.is_privileged() && (labels.get(mode.level).is_some() || labels.get(mode.version).is_some())
        });
        let modes = labeled.map(|(mode, standard)| format!("{}={standard}", mode.name)).collect::<Vec<_>>().join(", ");
        Some(format!("namespace {namespace:?} is exempt from Pod Security, and the policy ({modes}) will be ignored"))
    }
}

impl Mode {
    fn read(self, labels: &Value, default: Standard, if_invalid: SecurityLevel, errors: &mut Vec<Cause>) -> Standard {
        Standard {
            level: read_label(labels, self.level, if_invalid, errors).unwrap_or(default.level),
            version: read_label(labels, self.version, StandardVersion::Latest, errors).unwrap_or(default.version),
        }
    }
}

fn read_label<T: std::str::FromStr<Err = &'static str>>(
    labels: &Value,
    key: &str,
    if_invalid: T,
    errors: &mut Vec<Cause>,
) -> Option<T> {
    let value = labels.get(key)?.as_str().unwrap_or_default();
    Some(value.parse().unwrap_or_else(|detail| {
        errors.push(Cause::invalid(format!("metadata.labels[{key}]"), &value.into(), detail));
        if_invalid
    }))
}

fn is_listed(names: &[String], name: &str) -> bool {
    !name.is_empty() && names.iter().any(|listed| listed == name)
}
