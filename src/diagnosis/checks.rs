//! The objects of one application, and the results of checking them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::kinds::reference;
use crate::wire::{Application, ApplicationState, CertificateDetails, Defect, ObjectRef, PathLink, Unchecked};
use shoal_kube::object::Object;
use shoal_model::{CollectTree as _, SharedSort as _};

const MAX_FAULTS: usize = 20;
/// The maximum length of each list of objects or URLs.
pub(crate) const MAX_LISTED: usize = 100;
const MAX_TEXT_BYTES: usize = 1024;

/// The objects of an application that the caller may read.
#[derive(Default)]
pub(crate) struct Members<'a> {
    pub subject: Option<&'a Arc<Object>>,
    pub url: Option<&'a str>,
    pub routes: Vec<&'a Arc<Object>>,
    pub services: Vec<&'a Arc<Object>>,
    pub workloads: Vec<&'a Arc<Object>>,
    /// All pods that have not ended.
    pub pods: Vec<&'a Arc<Object>>,
    /// The pods that belong to none of `workloads`.
    pub lone_pods: Vec<&'a Arc<Object>>,
    pub claims: Vec<&'a Arc<Object>>,
    pub autoscalers: Vec<&'a Arc<Object>>,
}

#[derive(Default)]
pub(crate) struct Checks {
    pub faults: Vec<Defect>,
    pub urls: Vec<String>,
    pub certificates: Vec<CertificateDetails>,
    checked: BTreeSet<PathLink>,
    unchecked: BTreeMap<PathLink, String>,
    worst_note: Option<(ApplicationState, String)>,
}

/// A text to look for in a message, and the reason and the cure that it implies.
pub(crate) type Advice = (&'static str, &'static str, &'static str);

/// The reason and the cure of the first row that matches. Patterns are in lower case, with `|` between alternatives.
pub(crate) fn advise(table: &[Advice], message: &str) -> (&'static str, &'static str) {
    let message = message.to_lowercase();
    let row = table.iter().find(|row| row.0.split('|').any(|pattern| message.contains(pattern)));
    row.map_or_default(|row| (row.1, row.2))
}

impl<'a> Members<'a> {
    /// All members except the pods of workloads.
    pub fn listed(&self) -> Vec<&'a Arc<Object>> {
        let lists = [&self.workloads, &self.routes, &self.services, &self.autoscalers, &self.claims, &self.lone_pods];
        lists.into_iter().flatten().copied().collect()
    }
}

impl Checks {
    /// Adds a fault, unless it is already known.
    pub fn report(&mut self, mut fault: Defect) {
        for text in fault.evidence.iter_mut().chain([&mut fault.message, &mut fault.cure]) {
            shorten(text);
        }
        let is_same = |known: &Defect| known.object == fault.object && known.message == fault.message;
        if self.faults.len() < MAX_FAULTS && !self.faults.iter().any(is_same) {
            self.faults.push(fault);
        }
    }

    pub fn checked(&mut self, link: PathLink) {
        self.checked.insert(link);
    }

    /// Records that a link was not fully checked. This overrides [`Self::checked`].
    pub fn unchecked(&mut self, link: PathLink, reason: &str) {
        self.unchecked.entry(link).or_insert_with(|| reason.to_owned());
    }

    /// Records a state that is not a fault. The first of the worst notes describes an application without faults.
    pub fn note(&mut self, state: ApplicationState, summary: String) {
        if self.worst_note.as_ref().is_none_or(|(worst, _)| state < *worst) {
            self.worst_note = Some((state, summary));
        }
    }

    /// The state according to the checks so far.
    pub fn state(&self) -> ApplicationState {
        let noted = self.worst_note.as_ref().map_or(ApplicationState::Healthy, |(state, _)| *state);
        if self.faults.is_empty() { noted } else { ApplicationState::Broken }
    }

    pub fn finish(mut self, members: &Members<'_>) -> Application {
        let state = self.state();
        self.faults.shared_sort_by_key(|fault| fault.link);
        for fault in &self.faults {
            self.unchecked.remove(&fault.link);
            self.checked.insert(fault.link);
        }
        let noted = self.worst_note.map_or_else(|| "The checked links have no fault.".into(), |(_, summary)| summary);
        let mut summary = self.faults.first().map_or(noted, |fault| fault.message.clone());
        shorten(&mut summary);
        let urls: BTreeSet<String> = self.urls.into_iter().collect_tree();
        let url = || ObjectRef::new("URL", "", members.url.unwrap_or_default());
        Application {
            object: members.subject.map_or_else(url, |subject| reference(&subject.key)),
            members: members.listed().iter().take(MAX_LISTED).map(|member| reference(&member.key)).collect(),
            state,
            summary,
            urls: urls.into_iter().take(MAX_LISTED).collect(),
            certificates: self.certificates,
            findings: self.faults,
            checked: self.checked.into_iter().filter(|link| !self.unchecked.contains_key(link)).collect(),
            unchecked: self.unchecked.into_iter().map(|(link, reason)| Unchecked { link, reason }).collect(),
        }
    }
}

fn shorten(text: &mut String) {
    if text.len() > MAX_TEXT_BYTES {
        text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
        text.push_str("...");
    }
}
