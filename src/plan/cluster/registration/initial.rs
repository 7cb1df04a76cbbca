//! The labels and taints that a node registers with: `--node-label` and `--node-taint`.
//!
//! They are part of the write that creates the Node, so no pod is scheduled past a taint. As with the kubelet's
//! `--register-with-taints`, they are not reconciled afterwards.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::{Value, json};

use crate::cluster::roles::CONTROL;
use crate::{Command, write};
use shoal_kube::json::{list, text};
use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_kube::validate::syntax;
use shoal_model::ObjectKey;

/// Maximum number of labels, and of taints.
pub const MAX_ENTRIES: usize = 32;
const MAX_PROVIDER_ID_BYTES: usize = 1024;
const EFFECTS: [&str; 3] = ["NoSchedule", "PreferNoSchedule", "NoExecute"];
/// The labels that the node reports from facts about its host.
const REPORTED_LABELS: [&str; 5] = [
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "kubernetes.io/arch",
    "kubernetes.io/hostname",
    "kubernetes.io/os",
];
/// The other labels under `kubernetes.io` or `k8s.io` that a node may set on itself.
const ALLOWED_LABELS: [&str; 5] = [
    "beta.kubernetes.io/instance-type",
    "failure-domain.beta.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "topology.kubernetes.io/zone",
];
/// A node may also set labels with these prefixes and their subdomains.
const ALLOWED_PREFIXES: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// Validated labels and taints for a new Node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct InitialNodeConfig {
    labels: BTreeMap<String, String>,
    taints: Vec<InitialTaint>,
    provider_id: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct InitialTaint {
    key: String,
    value: String,
    effect: String,
}

impl InitialNodeConfig {
    /// Parses `KEY=VALUE` labels and `KEY[=VALUE]:EFFECT` taints.
    ///
    /// # Errors
    /// What was expected instead of the first invalid entry.
    pub fn parse(labels: &[String], taints: &[String]) -> Result<Self, String> {
        let mut config = Self::default();
        config.set_labels(labels)?;
        config.set_taints(taints)?;
        Ok(config)
    }

    /// Replaces the labels. The last value of a repeated key wins.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn set_labels(&mut self, labels: &[String]) -> Result<(), String> {
        if labels.len() > MAX_ENTRIES {
            return Err(format!("at most {MAX_ENTRIES} labels"));
        }
        self.labels = labels.iter().map(|label| parse_label(label)).collect::<Result<_, _>>()?;
        Ok(())
    }

    /// Replaces the taints.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn set_taints(&mut self, taints: &[String]) -> Result<(), String> {
        if taints.len() > MAX_ENTRIES {
            return Err(format!("at most {MAX_ENTRIES} taints"));
        }
        let mut parsed: Vec<InitialTaint> = Vec::new();
        for taint in taints {
            let taint = parse_taint(taint)?;
            if parsed.iter().any(|other| other.key == taint.key && other.effect == taint.effect) {
                return Err(format!("one taint for each key and effect ({}:{} is repeated)", taint.key, taint.effect));
            }
            parsed.push(taint);
        }
        self.taints = parsed;
        Ok(())
    }

    /// Sets `spec.providerID`; empty for none. The node writes it itself, so it is no part of a join request.
    ///
    /// # Errors
    /// As [`Self::parse`].
    pub fn set_provider_id(&mut self, id: &str) -> Result<(), String> {
        if id.len() > MAX_PROVIDER_ID_BYTES || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(format!("at most {MAX_PROVIDER_ID_BYTES} ASCII characters without spaces"));
        }
        id.clone_into(&mut self.provider_id);
        Ok(())
    }

    /// The ID of the machine at its cloud provider, if one is configured.
    pub fn provider_id(&self) -> Option<&str> {
        Some(self.provider_id.as_str()).filter(|id| !id.is_empty())
    }

    /// Whether there are neither labels nor taints.
    pub fn is_empty(&self) -> bool {
        self.labels.is_empty() && self.taints.is_empty()
    }

    /// The labels as [`Self::parse`] reads them.
    pub fn label_texts(&self) -> Vec<String> {
        self.labels.iter().map(|(key, value)| format!("{key}={value}")).collect()
    }

    /// The taints as [`Self::parse`] reads them.
    pub fn taint_texts(&self) -> Vec<String> {
        self.taints.iter().map(ToString::to_string).collect()
    }

    /// Adds the labels and taints to the body of a Node.
    pub fn apply_to(&self, node: &mut Value) {
        for (key, value) in &self.labels {
            write::set_at(node, &["metadata", "labels", key], value.as_str());
        }
        add_taints(node, self.taints.iter().map(InitialTaint::to_value));
    }

    /// The part of a join's write that sets the labels and taints. `existing` is the Node of a host that is replaced.
    pub fn note(&self, name: &str, existing: Option<&Object>) -> Option<Command> {
        if self.is_empty() {
            return None;
        }
        let mut body = json!({});
        // A merge patch replaces the whole list.
        if let Some(node) = existing.filter(|node| node.is_readable() && !self.taints.is_empty()) {
            add_taints(&mut body, list(&node.value().unwrap_or_default(), "/spec/taints").iter().cloned());
        }
        self.apply_to(&mut body);
        Some(Command::Patch { key: ObjectKey::new(id::NODES, "", name), subresource: None, body })
    }
}

impl InitialTaint {
    fn to_value(&self) -> Value {
        let mut taint = json!({ "key": self.key, "effect": self.effect });
        if !self.value.is_empty() {
            write::set(&mut taint, "value", self.value.as_str().into());
        }
        taint
    }
}

impl fmt::Display for InitialTaint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let separator = if self.value.is_empty() { "" } else { "=" };
        write!(out, "{}{separator}{}:{}", self.key, self.value, self.effect)
    }
}

/// Whether a node may set this label on itself, by the rules of Kubernetes' NodeRestriction. `shoal.dev` is reserved too.
pub fn is_self_assignable(key: &str) -> bool {
    let Some((prefix, _)) = key.split_once('/') else { return true };
    let is_within =
        |domain: &str| prefix == domain || prefix.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
    let is_reserved = is_within("kubernetes.io") || is_within("k8s.io") || prefix == "shoal.dev";
    !is_reserved
        || REPORTED_LABELS.contains(&key)
        || ALLOWED_LABELS.contains(&key)
        || ALLOWED_PREFIXES.into_iter().any(is_within)
}

/// Adds taints to the body of a Node. Each replaces a taint with the same key and effect.
pub(crate) fn add_taints(node: &mut Value, taints: impl Iterator<Item = Value>) {
    for taint in taints {
        let differs =
            |other: &&Value| ["/key", "/effect"].iter().any(|field| text(other, field) != text(&taint, field));
        let mut all: Vec<Value> = list(node, "/spec/taints").iter().filter(differs).cloned().collect();
        all.push(taint);
        write::set_at(node, &["spec", "taints"], all);
    }
}

fn parse_label(label: &str) -> Result<(String, String), String> {
    let (key, value) = label.split_once('=').ok_or("labels of the form KEY=VALUE")?;
    check_syntax(key, value)?;
    let cure = if key == CONTROL {
        "set control.eligible = false to join as a worker"
    } else if REPORTED_LABELS.contains(&key) {
        "the node reports it from its host"
    } else if !is_self_assignable(key) {
        "an administrator can add it with `kubectl label node`"
    } else {
        return Ok((key.to_owned(), value.to_owned()));
    };
    Err(format!("labels that a node may set on itself ({key} is reserved: {cure})"))
}

fn parse_taint(taint: &str) -> Result<InitialTaint, String> {
    let expected = "taints of the form KEY[=VALUE]:EFFECT with the effect NoSchedule, PreferNoSchedule or NoExecute";
    let (pair, effect) = taint.rsplit_once(':').filter(|(_, effect)| EFFECTS.contains(effect)).ok_or(expected)?;
    let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
    check_syntax(key, value)?;
    Ok(InitialTaint { key: key.to_owned(), value: value.to_owned(), effect: effect.to_owned() })
}

fn check_syntax(key: &str, value: &str) -> Result<(), String> {
    if let Some(problem) = syntax::qualified_name(key).first() {
        return Err(format!("valid keys ({key:?}: {problem})"));
    }
    syntax::label_value(value).first().map_or(Ok(()), |problem| Err(format!("valid values ({value:?}: {problem})")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::cloud::CloudProvider;
    use crate::cluster::joining::{self, Registered};
    use shoal_model::{Revision, Timestamp};

    fn parse(labels: &str, taints: &str) -> Result<InitialNodeConfig, String> {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        InitialNodeConfig::parse(&words(labels), &words(taints))
    }

    fn taint_keys(node: &Value) -> Vec<&str> {
        list(node, "/spec/taints").iter().map(|taint| text(taint, "/key")).collect()
    }

    #[test]
    fn initial_config_survives_a_round_trip() {
        let config = parse("disk=ssd a.io/b= node.kubernetes.io/pool=x", "gpu=1:NoSchedule gpu:NoExecute").unwrap();
        assert_eq!(config.taint_texts(), ["gpu=1:NoSchedule", "gpu:NoExecute"]);
        assert_eq!(InitialNodeConfig::parse(&config.label_texts(), &config.taint_texts()).unwrap(), config);
    }

    #[test]
    fn initial_config_rejects_malformed_and_reserved_entries() {
        for (labels, taints, expect) in [
            ("disk", "", "KEY=VALUE"),
            ("=a", "", "valid keys"),
            ("a=b=c", "", "valid values"),
            ("node-role.kubernetes.io/control-plane=true", "", "kubectl label node"),
            ("kubernetes.io/role=master", "", "kubectl label node"),
            ("a.node-restriction.kubernetes.io/pci=true", "", "kubectl label node"),
            ("kubernetes.io/hostname=other", "", "from its host"),
            ("shoal.dev/control=true", "", "control.eligible"),
            (&"a=b ".repeat(MAX_ENTRIES + 1), "", "at most"),
            ("", "gpu=true", "EFFECT"),
            ("", "gpu=true:noschedule", "EFFECT"),
            ("", ":NoSchedule", "valid keys"),
            ("", "a=1:NoSchedule a=2:NoSchedule", "repeated"),
        ] {
            let error = parse(labels, taints).unwrap_err();
            assert!(error.contains(expect), "{labels} {taints}: {error}");
        }
    }

    #[test]
    fn initial_taints_are_in_the_write_that_creates_the_node() {
        let note = parse("disk=ssd", "gpu=true:NoSchedule").unwrap().note("b", None).unwrap();
        let command = joining::register("b", None, 0, "10.244.1.0/24", CloudProvider::BuiltIn, Timestamp(0));
        let Command::Create { body, .. } = joining::with_notes(command, &[note]) else { panic!("not a create") };
        assert_eq!(body["metadata"]["labels"]["disk"], "ssd");
        assert_eq!(taint_keys(&body), ["node.kubernetes.io/not-ready", "node.kubernetes.io/not-ready", "gpu"]);
    }

    #[test]
    fn initial_taints_of_a_replacement_host_keep_the_existing_taints() {
        let taints = json!([{ "key": "old", "effect": "NoSchedule" }, { "key": "gpu", "effect": "NoSchedule" }]);
        let body = json!({ "metadata": { "name": "b", "uid": "u" }, "spec": { "taints": taints } });
        let node = Object::new(ObjectKey::new(id::NODES, "", "b"), Revision(1), body.to_string().into()).unwrap();
        let note = parse("", "gpu=true:NoSchedule").unwrap().note("b", Some(&node)).unwrap();
        let command = joining::register("b", Some(&Registered::default()), 0, "", CloudProvider::BuiltIn, Timestamp(0));
        let Command::Patch { body, .. } = joining::with_notes(command, &[note]) else { panic!("not a patch") };
        assert_eq!(taint_keys(&body), ["old", "gpu"]);
        assert_eq!(body["spec"]["taints"][1]["value"], "true");
    }
}
