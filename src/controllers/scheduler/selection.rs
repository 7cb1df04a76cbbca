//! Which pods a rule of affinity or spreading is about.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use k8s_openapi::api::core::v1::{PodAffinityTerm, PodSpec, WeightedPodAffinityTerm};
use k8s_openapi::apimachinery::pkg::apis::meta::v1 as meta;

use shoal_kube::object::Object;
use shoal_kube::resource::id;
use shoal_model::ObjectKey;
use shoal_model::selector::{LabelSelector, Operator, Requirement};
use shoal_plan::Snapshot;
use shoal_plan::select;

/// A Bloom filter of labels: it rules out most pods that a selector does not match, without a look at their labels.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct LabelBits(u64);

/// Pods by their labels and namespaces.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct PodSelection {
    /// `None` matches no pod.
    labels: Option<LabelSelector>,
    needed: LabelBits,
    namespaces: Vec<String>,
    namespace_labels: Option<LabelSelector>,
}

/// A term of pod affinity or anti-affinity.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct AffinityTerm {
    pub kind: TermKind,
    pub pods: PodSelection,
    pub topology_key: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TermKind {
    /// Required affinity.
    With,
    /// Required anti-affinity.
    Without,
    /// Preferred, with its weight: negative for anti-affinity.
    Preferred(i64),
}

impl LabelBits {
    pub fn of(pod: &Object) -> Self {
        Self::of_pairs(pod.meta.labels.iter().flatten())
    }

    fn of_pairs<'l>(pairs: impl Iterator<Item = (&'l String, &'l String)>) -> Self {
        let hashes = pairs.map(|pair| BuildHasherDefault::<DefaultHasher>::default().hash_one(pair));
        Self(hashes.fold(0, |bits, hash| bits | 1 << (hash % 64) | 1 << (hash / 64 % 64) | 1 << (hash / 4096 % 64)))
    }
}

impl PodSelection {
    /// Pods in the namespace of `pod`.
    pub fn beside(pod: &Object, labels: Option<LabelSelector>) -> Self {
        let exact = labels.iter().flat_map(|labels| &labels.requirements).filter_map(|one| match &one.operator {
            Operator::In(values) if values.len() == 1 => Some((&one.key, values.first()?)),
            _ => None,
        });
        let needed = LabelBits::of_pairs(exact);
        Self { labels, needed, namespaces: vec![pod.key.namespace.to_string()], namespace_labels: None }
    }

    /// Whether it asks nothing of labels.
    pub fn is_unrestricted(&self) -> bool {
        self.labels.as_ref().is_some_and(LabelSelector::is_empty)
    }

    /// Whether a pod, whose labels have these bits, is among them.
    pub fn covers(&self, pod: &Object, bits: LabelBits, snapshot: &Snapshot) -> bool {
        bits.0 & self.needed.0 == self.needed.0
            && self.labels.as_ref().is_some_and(|labels| select::matches(labels, pod))
            && self.covers_namespace(&pod.key.namespace, snapshot)
    }

    fn covers_namespace(&self, name: &str, snapshot: &Snapshot) -> bool {
        let by_labels = |labels: &LabelSelector| {
            let namespace = snapshot.get(&ObjectKey::new(id::NAMESPACES, "", name));
            labels.matches_with(|key| select::label(namespace?, key))
        };
        self.namespaces.iter().any(|one| one == name) || self.namespace_labels.as_ref().is_some_and(by_labels)
    }
}

impl AffinityTerm {
    /// Every term of a pod.
    pub fn all(pod: &Object, spec: &PodSpec) -> Vec<Self> {
        let mut terms = Vec::new();
        let mut add = |required: Option<&[PodAffinityTerm]>,
                       kind,
                       preferred: Option<&[WeightedPodAffinityTerm]>,
                       sign: i64| {
            terms.extend(required.into_iter().flatten().map(|term| Self::read(pod, kind, term)));
            for one in preferred.into_iter().flatten() {
                terms.push(Self::read(pod, TermKind::Preferred(sign * i64::from(one.weight)), &one.pod_affinity_term));
            }
        };
        if let Some(rules) = spec.affinity.as_ref().and_then(|all| all.pod_affinity.as_ref()) {
            let required = rules.required_during_scheduling_ignored_during_execution.as_deref();
            add(required, TermKind::With, rules.preferred_during_scheduling_ignored_during_execution.as_deref(), 1);
        }
        if let Some(rules) = spec.affinity.as_ref().and_then(|all| all.pod_anti_affinity.as_ref()) {
            let required = rules.required_during_scheduling_ignored_during_execution.as_deref();
            add(required, TermKind::Without, rules.preferred_during_scheduling_ignored_during_execution.as_deref(), -1);
        }
        terms
    }

    fn read(pod: &Object, kind: TermKind, term: &PodAffinityTerm) -> Self {
        let (same, other) = (term.match_label_keys.as_deref(), term.mismatch_label_keys.as_deref());
        let mut pods = PodSelection::beside(pod, with_label_keys(pod, term.label_selector.as_ref(), same, other));
        let named = term.namespaces.clone().unwrap_or_default();
        pods.namespace_labels = term.namespace_selector.as_ref().map(select::of_object);
        if !named.is_empty() || pods.namespace_labels.is_some() {
            pods.namespaces = named;
        }
        Self { kind, pods, topology_key: term.topology_key.clone() }
    }
}

/// A selector, narrowed to pods that have the `same` values as `pod` for some labels and `other` values for others.
pub(super) fn with_label_keys(
    pod: &Object,
    selector: Option<&meta::LabelSelector>,
    same: Option<&[String]>,
    other: Option<&[String]>,
) -> Option<LabelSelector> {
    let mut selector = select::of_object(selector?);
    for (keys, operator) in [(same, Operator::In as fn(_) -> _), (other, Operator::NotIn)] {
        let own = keys.into_iter().flatten().filter_map(|key| Some((key.clone(), select::label(pod, key)?.to_owned())));
        selector.requirements.extend(own.map(|(key, value)| Requirement { key, operator: operator(vec![value]) }));
    }
    Some(selector)
}
