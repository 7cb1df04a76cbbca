//! Claims of a StatefulSet's pods. The retention policy is expressed as owners; the garbage collector deletes.

use std::collections::BTreeSet;
use std::sync::Arc;

use k8s_openapi::api::apps::v1::StatefulSetSpec;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use serde_json::{Value, json};

use crate::workload::BurstBudget;
use shoal_kube::json::{list, text};
use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ObjectKey};
use shoal_plan::owner;
use shoal_plan::{Plan, Snapshot, write};
use shoal_procedure::undo::scale::is_protection;

/// The claim templates of a set.
pub(super) struct VolumeClaims<'a> {
    pub set: &'a Object,
    pub spec: &'a StatefulSetSpec,
    pub snapshot: &'a Snapshot,
    pub budget: &'a BurstBudget,
}

impl VolumeClaims<'_> {
    /// Why the pod cannot be made yet: a claim of its predecessor is about to go.
    pub(super) fn obstacle(&self, pod: &str) -> Option<String> {
        let of_former = |claim: &Object| {
            claim.meta.owner_references.iter().flatten().any(|one| one.kind == "Pod" && one.name == pod)
        };
        let going = self.existing(pod).into_iter().find(|claim| claim.is_terminating() || of_former(claim))?;
        Some(format!("pvc {} is being deleted", going.key.name))
    }

    /// Creates the pod's missing claims. Returns `false` if the budget leaves some of them to the next plan.
    pub(super) fn provide(&self, pod: &str, plan: &mut Plan) -> Result<bool, DecodeError> {
        for (template, name) in self.named(pod).into_iter().filter(|(_, name)| self.get(name).is_none()) {
            if self.budget.is_spent() {
                return Ok(false);
            }
            let metadata = template.metadata.clone();
            let mut claim = PersistentVolumeClaim { metadata, spec: template.spec.clone(), status: None };
            claim.metadata.name = Some(name.clone());
            claim.metadata.namespace = None;
            claim
                .metadata
                .labels
                .get_or_insert_default()
                .extend(self.spec.selector.match_labels.clone().unwrap_or_default());
            let mut body = write::to_value(self.set, &claim)?;
            if let Some(owner) = self.owner(None) {
                write::set_at(&mut body, &["metadata", "ownerReferences"], vec![owner::reference(owner)]);
            }
            self.budget.charge(&body);
            let message = format!("Create Claim {name} Pod {pod} in StatefulSet {} success", self.set.key.name);
            plan.commands.push(write::create(self.set, id::PERSISTENT_VOLUME_CLAIMS, body));
            plan.commands.push(write::event(self.set, false, "SuccessfulCreate", message));
        }
        Ok(true)
    }

    /// Gives the pod a volume for each claim, in place of one of that name.
    pub(super) fn mount(&self, pod: &str, body: &mut Value) {
        let volume = |(template, name): (&PersistentVolumeClaim, String)| json!({ "name": template.metadata.name, "persistentVolumeClaim": { "claimName": name } });
        let claimed: Vec<Value> = self.named(pod).into_iter().map(volume).collect();
        let names: BTreeSet<&str> = claimed.iter().map(|one| text(one, "/name")).collect_tree();
        let own = list(body, "/spec/volumes").iter().filter(|own| !names.contains(text(own, "/name")));
        let all: Vec<Value> = claimed.iter().chain(own).cloned().collect();
        if !all.is_empty() {
            write::set_at(body, &["spec", "volumes"], all);
        }
    }

    /// Makes the owners of a pod's claims what the policy says. A claim that something else controls gets none.
    pub(super) fn retain(&self, pod: &Object, is_wanted: bool, plan: &mut Plan) -> Result<(), DecodeError> {
        let is_ours = |uid: &str| uid == pod.uid() || uid == self.set.uid();
        for claim in self.existing(&pod.key.name) {
            let is_free = owner::controller(claim).is_none_or(|one| is_ours(&one.uid));
            let owner = self.owner((!is_wanted).then_some(pod)).filter(|_| is_free);
            let lacks_controller = owner.is_some() && owner::controller(claim).is_none();
            // An undo protects the claim only until its pod is wanted again.
            let ends_protection = is_wanted && is_protected(claim);
            if lacks_controller
                || ends_protection
                || !claim.owner_uids().filter(|uid| is_ours(uid)).eq(owner.map(Object::uid))
            {
                plan.commands.push(owner::edit_references(claim, |references| {
                    references.retain(|one| !is_ours(text(one, "/uid")));
                    references.retain(|one| !(ends_protection && is_protection(one)));
                    references.extend(owner.map(owner::reference));
                })?);
            }
        }
        Ok(())
    }

    fn owner<'o>(&'o self, condemned: Option<&'o Object>) -> Option<&'o Object> {
        let policy = self.spec.persistent_volume_claim_retention_policy.as_ref()?;
        let pod = condemned.filter(|_| policy.when_scaled.as_deref() == Some("Delete"));
        pod.or((policy.when_deleted.as_deref() == Some("Delete")).then_some(self.set))
    }

    fn named(&self, pod: &str) -> Vec<(&PersistentVolumeClaim, String)> {
        let templates = self.spec.volume_claim_templates.iter().flatten();
        templates.map(|one| (one, format!("{}-{pod}", one.metadata.name.as_deref().unwrap_or_default()))).collect()
    }

    fn existing(&self, pod: &str) -> Vec<&Arc<Object>> {
        self.named(pod).iter().filter_map(|(_, name)| self.get(name)).filter(|claim| claim.is_readable()).collect()
    }

    fn get(&self, name: &str) -> Option<&Arc<Object>> {
        self.snapshot.get(&ObjectKey::new(id::PERSISTENT_VOLUME_CLAIMS, &self.set.key.namespace, name))
    }
}

fn is_protected(claim: &Object) -> bool {
    claim.meta.owner_references.iter().flatten().any(|one| one.kind == "Namespace")
        && claim.value().is_ok_and(|body| list(&body, "/metadata/ownerReferences").iter().any(is_protection))
}
