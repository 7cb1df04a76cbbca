//! Scopes of quotas: which pods and claims a quota counts.

use serde_json::Value;

use super::CLAIMS;
use shoal_kube::json::{at, list, text};

/// All that scopes ask of an object. Objects that are the same in it are counted by the same quotas.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ScopeFacts {
    /// Of an object that is in no scope. It sorts first.
    Unscoped,
    /// Of a pod.
    Pod {
        /// It has a deadline.
        ends: bool,
        /// Its class of service is `BestEffort`.
        best_effort: bool,
        /// Empty for none.
        priority_class: String,
        /// It wants to be near pods of other namespaces, or far from them.
        looks_elsewhere: bool,
    },
    /// Of a claim: the attributes class that it asks for, the one that it has, and the one that it is being changed to.
    Claim([String; 3]),
}

impl ScopeFacts {
    /// Of an object of `resource`, as keys spell it.
    pub fn of(resource: &str, object: &Value) -> Self {
        match resource {
            "pods" => Self::Pod {
                ends: !at(object, "/spec/activeDeadlineSeconds").is_null(),
                best_effort: text(object, "/status/qosClass") == "BestEffort",
                priority_class: text(object, "/spec/priorityClassName").to_owned(),
                looks_elsewhere: looks_elsewhere(object),
            },
            CLAIMS => {
                let fields = [
                    "/spec/volumeAttributesClassName",
                    "/status/currentVolumeAttributesClassName",
                    "/status/modifyVolumeStatus/targetVolumeAttributesClassName",
                ];
                Self::Claim(fields.map(|field| text(object, field).to_owned()))
            }
            _ => Self::Unscoped,
        }
    }

    /// Whether a quota counts such an object. One with scopes counts pods or claims only, those that are in all of them.
    pub fn is_counted_by(&self, quota: &Value) -> bool {
        let scopes = list(quota, "/spec/scopes").iter().filter_map(Value::as_str);
        let terms = list(quota, "/spec/scopeSelector/matchExpressions");
        let mut wanted = scopes
            .map(|scope| (scope, "Exists", &[][..]))
            .chain(terms.iter().map(|term| (text(term, "/scopeName"), text(term, "/operator"), list(term, "/values"))));
        wanted.all(|(scope, operator, values)| self.is_in(scope, operator, values))
    }

    fn is_in(&self, scope: &str, operator: &str, values: &[Value]) -> bool {
        match (self, scope) {
            (Self::Pod { ends, .. }, "Terminating") => *ends,
            (Self::Pod { ends, .. }, "NotTerminating") => !ends,
            (Self::Pod { best_effort, .. }, "BestEffort") => *best_effort,
            (Self::Pod { best_effort, .. }, "NotBestEffort") => !best_effort,
            (Self::Pod { priority_class, .. }, "PriorityClass") => is_class(priority_class, operator, values),
            (Self::Pod { looks_elsewhere, .. }, "CrossNamespacePodAffinity") => *looks_elsewhere,
            (Self::Claim(classes), "VolumeAttributesClass") => {
                let has_none = classes.iter().all(String::is_empty);
                let mut named = classes.iter().filter(|class| has_none || !class.is_empty());
                named.any(|class| is_class(class, operator, values))
            }
            _ => false,
        }
    }
}

fn is_class(class: &str, operator: &str, values: &[Value]) -> bool {
    let named = values.iter().any(|value| value == class);
    match operator {
        "Exists" => !class.is_empty(),
        "DoesNotExist" => class.is_empty(),
        "In" => named,
        _ => !named,
    }
}

fn looks_elsewhere(pod: &Value) -> bool {
    let kinds = ["podAffinity", "podAntiAffinity"].map(|kind| at(pod, "/spec/affinity").get(kind));
    let mut terms = kinds.into_iter().flatten().flat_map(|kind| {
        let required = list(kind, "/requiredDuringSchedulingIgnoredDuringExecution").iter();
        let preferred = list(kind, "/preferredDuringSchedulingIgnoredDuringExecution").iter();
        required.chain(preferred.map(|term| at(term, "/podAffinityTerm")))
    });
    terms.any(|term| !list(term, "/namespaces").is_empty() || !at(term, "/namespaceSelector").is_null())
}
