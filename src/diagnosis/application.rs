//! Selects the applications of a request, and runs the checks on each.

use std::collections::BTreeSet;

use crate::checks::{Checks, Members};
use crate::extension::{self, ApiExtensions};
use crate::facts::{DiagnosisInput, Facts, Lookup};
use crate::grouping::{self, Grouping};
use crate::network::{self, Network};
use crate::wire::{Application, ApplicationState, Diagnosis, DiagnosisRequest};
use crate::{autoscaler, claim, kinds, pod, workload};
use shoal_kube::resource::id;
use shoal_model::{CollectTree as _, ResourceId, SharedSort as _};

const MAX_APPLICATIONS: usize = 2000;

/// Why the object of a request cannot be diagnosed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SubjectError {
    /// The kind is not supported, or the request has only one of a kind and a name.
    UnknownKind,
    Forbidden,
    NotFound,
}

/// The resources that a diagnosis reads from the snapshot.
pub fn sources() -> Vec<ResourceId> {
    let others = [id::NODES, id::PERSISTENT_VOLUMES, id::STORAGE_CLASSES, id::CSI_DRIVERS];
    let all = kinds::SUBJECTS.concat().into_iter().chain(others).chain(network::SOURCES.iter().copied());
    all.chain(extension::SOURCES).collect_tree::<BTreeSet<_>>().into_iter().collect()
}

/// Diagnoses the applications that `request` selects.
pub fn diagnose(input: &DiagnosisInput<'_>, request: &DiagnosisRequest) -> Result<Diagnosis, SubjectError> {
    let facts = &Facts::new(input);
    let network = Network::new(facts);
    let extensions = ApiExtensions::new(facts);
    let scope = request.namespace.as_deref().filter(|namespace| !namespace.is_empty());
    let namespace = scope.unwrap_or("default");
    let mut applications = Vec::new();
    match (request.url.as_deref(), request.kind.as_deref(), request.name.as_deref()) {
        (Some(url), ..) => {
            let mut checks = Checks::default();
            let members = Members { url: Some(url), ..network.resolve_url(url, namespace, &mut checks) };
            let namespace = members.subject.map_or(namespace, |subject| &*subject.key.namespace);
            let members = Grouping::new(facts, Some(namespace), usize::MAX).behind_services(members);
            applications.push(check(facts, &network, &extensions, &members, checks));
        }
        (None, Some(kind), Some(name)) => {
            let subject = match facts.get(kinds::resource_of(kind).ok_or(SubjectError::UnknownKind)?, namespace, name) {
                Lookup::Found(subject) => subject,
                Lookup::Missing => return Err(SubjectError::NotFound),
                Lookup::Hidden => return Err(SubjectError::Forbidden),
            };
            let members = Grouping::new(facts, Some(namespace), usize::MAX).around(subject);
            applications.push(check(facts, &network, &extensions, &members, Checks::default()));
        }
        (None, None, None) => {
            for members in grouping::all(facts, scope) {
                applications.push(check(facts, &network, &extensions, &members, Checks::default()));
            }
            applications.retain(|one| !is_built_in(one) || one.state == ApplicationState::Broken);
        }
        _ => return Err(SubjectError::UnknownKind),
    }
    applications.shared_sort_by_key(|one| (one.state, one.object.namespace.clone(), one.object.name.clone()));
    let truncated = applications.len() > MAX_APPLICATIONS;
    applications.truncate(MAX_APPLICATIONS);
    Ok(Diagnosis { applications, truncated })
}

/// Checks causes before their effects, so that a later check can omit a symptom.
fn check<'a>(
    facts: &Facts<'_>,
    network: &Network<'a>,
    extensions: &ApiExtensions<'_>,
    members: &Members<'a>,
    mut checks: Checks,
) -> Application {
    if let Some(error) = members.subject.and_then(|subject| subject.fault()) {
        checks.note(ApplicationState::Unknown, error.to_string());
        return checks.finish(members);
    }
    for object in &members.workloads {
        let (state, summary) = workload::check(facts, object, &mut checks);
        // A stopped workload does not describe an application that has running ones.
        if state != ApplicationState::Asleep || members.workloads.len() == 1 || members.pods.is_empty() {
            checks.note(state, summary);
        }
    }
    pod::check_lone(facts, &members.lone_pods, &mut checks);
    for object in &members.claims {
        claim::check(facts, object, &mut checks);
    }
    network.check(members, &mut checks);
    autoscaler::check(facts, members, &mut checks);
    extensions.check(members, &mut checks);
    checks.finish(members)
}

/// Whether it is only the Service of the API or of cluster DNS, which every cluster has.
fn is_built_in(application: &Application) -> bool {
    let [only] = application.members.as_slice() else { return false };
    only.kind == "Service"
        && [("default", "kubernetes"), ("kube-system", "kube-dns")]
            .contains(&(only.namespace.as_str(), only.name.as_str()))
}
