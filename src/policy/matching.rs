//! Decides whether a webhook, a policy or a binding applies to a request: rules, scopes, selectors and `matchPolicy`.
//!
//! The decisions are those of `apiserver/pkg/admission/plugin/policy/matching` in Kubernetes.

#[cfg(test)]
mod tests;

use serde_json::Value;

use crate::attributes::{AdmissionAttributes, Matched};
use shoal_kube::json::{at, field, list, text};
use shoal_kube::resource::{Resource, id};
use shoal_kube::status::Status;
use shoal_model::selector::{self, LabelSelector};

/// Returns the Namespace of a request, or the error that prevents reading it. It is called only if a selector needs it.
pub type NamespaceLookup<'a, 'n> = &'a dyn Fn() -> Result<&'n Value, Status>;

/// The requests that a webhook, a policy or a binding selects.
#[derive(Debug)]
pub struct MatchResources {
    /// `None` matches every request.
    rules: Option<Vec<ResourceRule>>,
    excluded: Vec<ResourceRule>,
    matches_equivalent: bool,
    namespaces: Result<LabelSelector, selector::Error>,
    objects: Result<LabelSelector, selector::Error>,
}

#[derive(Debug)]
struct ResourceRule {
    operations: Vec<String>,
    groups: Vec<String>,
    versions: Vec<String>,
    /// Plural and subresource.
    resources: Vec<(String, String)>,
    /// Empty matches every name.
    names: Vec<String>,
    scope: String,
}

impl MatchResources {
    /// Reads one item of a configuration's `webhooks`. A webhook without rules matches nothing.
    pub fn of_webhook(webhook: &Value) -> Self {
        Self { rules: Some(read_rules(webhook, "/rules")), ..Self::of_policy(webhook) }
    }

    /// Reads a policy's `matchConstraints`. A stored policy without rules matches nothing.
    pub fn of_constraints(constraints: &Value) -> Self {
        Self { rules: Some(read_rules(constraints, "/resourceRules")), ..Self::of_policy(constraints) }
    }

    /// Reads a binding's `matchResources`. Without `resourceRules`, every resource matches.
    pub fn of_policy(resources: &Value) -> Self {
        let selector = |pointer| LabelSelector::from_value(at(resources, pointer)).map(Option::unwrap_or_default);
        Self {
            rules: Some(read_rules(resources, "/resourceRules")).filter(|rules| !rules.is_empty()),
            excluded: read_rules(resources, "/excludeResourceRules"),
            matches_equivalent: text(resources, "/matchPolicy") != "Exact",
            namespaces: selector("/namespaceSelector"),
            objects: selector("/objectSelector"),
        }
    }

    /// Tests only the rules, without allocating. If it returns false, [`Self::matches`] returns `None`.
    pub fn may_match(&self, operation: &str, resource: &Resource, subresource: &str) -> bool {
        let may_match = |rule: &ResourceRule| {
            rule.covers(operation, resource, subresource)
                && (rule.has_version(resource) || self.matches_equivalent && rule.may_have_equivalent(resource))
        };
        self.rules.as_ref().is_none_or(|rules| rules.iter().any(may_match))
    }

    /// Whether a rule names this very version of a resource, for any operation on the objects themselves.
    pub fn names_version(&self, group: &str, version: &str, plural: &str) -> bool {
        let names = |rule: &ResourceRule| {
            includes(&rule.groups, group) && includes(&rule.versions, version) && rule.names_resource(plural, "")
        };
        self.rules.as_ref().is_none_or(|rules| rules.iter().any(names))
    }

    /// Returns the matched version if the request is selected. `object` and `old` are null if the request has none.
    ///
    /// # Errors
    /// If the request matches otherwise, but its Namespace cannot be read or a selector is invalid.
    pub fn matches(
        &self,
        request: &AdmissionAttributes<'_>,
        object: &Value,
        old: &Value,
        namespace: NamespaceLookup<'_, '_>,
    ) -> Result<Option<Matched>, Status> {
        let matched = match &self.rules {
            Some(rules) => self.find(rules, request),
            None => Some(Matched::requested(request.resource)),
        };
        if matched.is_none() || self.find(&self.excluded, request).is_some() {
            return Ok(None);
        }
        let is_object_selected = self.selects_object(object, old);
        if is_object_selected == Ok(false) {
            return Ok(None);
        }
        let is_selected = self.selects_namespace(request, object, old, namespace)? && is_object_selected?;
        Ok(matched.filter(|_| is_selected))
    }

    /// Summarizes the rules, as in `CREATE, UPDATE pods, deployments.apps`.
    pub fn describe(&self) -> String {
        let Some(rules) = &self.rules else { return "* *".to_owned() };
        rules.iter().map(ResourceRule::describe).collect::<Vec<_>>().join("; ")
    }

    fn find(&self, rules: &[ResourceRule], request: &AdmissionAttributes<'_>) -> Option<Matched> {
        let requested = request.resource;
        let covering = rules.iter().filter(|rule| {
            rule.covers(request.operation, requested, request.subresource)
                && (rule.names.is_empty() || rule.names.iter().any(|name| name == request.name))
        });
        if covering.clone().any(|rule| rule.has_version(requested)) {
            return Some(Matched::requested(requested));
        }
        covering.filter(|rule| self.matches_equivalent && rule.may_have_equivalent(requested)).find_map(|rule| {
            let found = request.catalog.resources().iter().find(|other| {
                other.storage() == requested.storage()
                    && rule.has_version(other)
                    && (request.subresource.is_empty() || other.subresource(request.subresource).is_some())
            });
            found.map(Matched::equivalent)
        })
    }

    fn selects_object(&self, object: &Value, old: &Value) -> Result<bool, Status> {
        let selector = self.objects.as_ref().map_err(|error| Status::internal(error.to_string()))?;
        // The options of a CONNECT have no metadata, so only the empty selector matches them.
        let selects = |object: &Value| field(object, "metadata").is_some() && has_labels(selector, object);
        Ok(selector.is_empty() || selects(object) || selects(old))
    }

    fn selects_namespace(
        &self,
        request: &AdmissionAttributes<'_>,
        object: &Value,
        old: &Value,
        namespace: NamespaceLookup<'_, '_>,
    ) -> Result<bool, Status> {
        let is_namespace = request.resource.id == id::NAMESPACES;
        if request.namespace.is_empty() && !is_namespace {
            return Ok(true);
        }
        let selector = self.namespaces.as_ref().map_err(|error| Status::internal(error.to_string()))?;
        if selector.is_empty() {
            return Ok(true);
        }
        if !is_namespace {
            return Ok(has_labels(selector, namespace()?));
        }
        let sets_labels = request.subresource.is_empty() && !object.is_null();
        Ok(has_labels(selector, if sets_labels { object } else { old }))
    }
}

impl ResourceRule {
    /// Tests everything that all versions of a resource have in common.
    fn covers(&self, operation: &str, resource: &Resource, subresource: &str) -> bool {
        let is_in_scope = match self.scope.as_str() {
            "" | "*" => true,
            "Namespaced" => resource.namespaced,
            "Cluster" => !resource.namespaced,
            _ => false,
        };
        is_in_scope && includes(&self.operations, operation) && self.names_resource(resource.id.plural, subresource)
    }

    fn names_resource(&self, plural: &str, subresource: &str) -> bool {
        self.resources
            .iter()
            .any(|(name, part)| (name == "*" || name == plural) && (part == "*" || part == subresource))
    }

    fn has_version(&self, resource: &Resource) -> bool {
        includes(&self.groups, resource.id.group) && includes(&self.versions, resource.version)
    }

    /// Events are the only resource that is served in two groups.
    fn may_have_equivalent(&self, resource: &Resource) -> bool {
        includes(&self.groups, resource.id.group) || resource.storage() == id::EVENTS
    }

    fn describe(&self) -> String {
        let mut names = Vec::new();
        for group in &self.groups {
            for (plural, part) in &self.resources {
                let dot = if group.is_empty() { "" } else { "." };
                let slash = if part.is_empty() { "" } else { "/" };
                names.push(format!("{plural}{dot}{group}{slash}{part}"));
            }
        }
        format!("{} {}", self.operations.join(", "), names.join(", "))
    }
}

/// Whether `resource` configures admission. Webhooks and policies never apply to it, so that a broken one can be removed.
pub fn is_admission_configuration(resource: &Resource) -> bool {
    resource.id.group == "admissionregistration.k8s.io"
}

/// Whether the labels of `object` satisfy `selector`.
pub fn has_labels(selector: &LabelSelector, object: &Value) -> bool {
    let labels = at(object, "/metadata/labels");
    selector.matches_with(|key| field(labels, key)?.as_str())
}

fn read_rules(holder: &Value, pointer: &str) -> Vec<ResourceRule> {
    let read = |rule: &Value| {
        let texts = |pointer| list(rule, pointer).iter().map(|item| item.as_str().unwrap_or_default());
        let owned = |pointer| texts(pointer).map(str::to_owned).collect();
        let resources = texts("/resources").map(|name| name.split_once('/').unwrap_or((name, "")));
        ResourceRule {
            operations: owned("/operations"),
            groups: owned("/apiGroups"),
            versions: owned("/apiVersions"),
            resources: resources.map(|(plural, part)| (plural.to_owned(), part.to_owned())).collect(),
            names: owned("/resourceNames"),
            scope: text(rule, "/scope").to_owned(),
        }
    };
    list(holder, pointer).iter().map(read).collect()
}

fn includes(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| pattern == "*" || pattern == name)
}
