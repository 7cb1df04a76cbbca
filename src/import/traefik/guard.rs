//! Admission policies for the originals, whose later edits are not translated.
//!
//! Writing an unchanged object, as most Helm upgrades do, passes. An edit that could restrict access is denied, because
//! the generated Ingresses would keep serving without it. Any other edit gets a warning.

use serde_json::{Value, json};
use shoal_kube::json::at;

use super::config::{ANNOTATION_PREFIX, LEGACY_GROUP, TraefikConfig, is_set};
use super::output::{REPLACED, TRANSLATED_FROM};
use crate::objects::{ClusterObjects, object_key};

/// The name of the policy that denies, and of its binding.
pub(super) const ACCESS_POLICY: &str = "shoal-import-traefik-access";
const EDITS_POLICY: &str = "shoal-import-traefik-edits";
const GROUP: &str = "admissionregistration.k8s.io";

const INGRESS_ROUTE_RULE: &str = "request.kind.kind != 'IngressRoute' || (oldObject == null \
    ? !object.spec.?tls.?options.hasValue() && object.spec.routes.all(r, size(r.?middlewares.orValue([])) == 0) \
    : object.spec.?entryPoints.orValue([]) == oldObject.spec.?entryPoints.orValue([]) \
    && object.spec.?tls.?options.orValue({}) == oldObject.spec.?tls.?options.orValue({}) \
    && oldObject.spec.routes.all(o, object.spec.routes.exists(r, r.match == o.match \
    && r.?priority.orValue(0) == o.?priority.orValue(0))) \
    && object.spec.routes.all(r, size(r.?middlewares.orValue([])) == 0 \
    || oldObject.spec.routes.exists(o, r.match == o.match && r.middlewares == o.?middlewares.orValue([]))))";
const MATCHER_RULE: &str = "request.kind.kind != 'IngressRoute' || object.spec.routes.all(r, \
    !r.match.matches('(?i)(clientip|header|method|query)[a-z]*[(]|!') \
    || oldObject != null && oldObject.spec.routes.exists(o, r.match == o.match))";
const MIDDLEWARE_RULE: &str = "request.kind.kind != 'Middleware' || oldObject == null || variables.unchanged \
    || object.spec.all(kind, kind in ['headers', 'redirectScheme', 'redirectRegex', 'stripPrefix', 'addPrefix'])";
const TLS_OPTION_RULE: &str = "request.kind.kind != 'TLSOption' || variables.unchanged || !has(object.spec.clientAuth)";

/// Adds both policies and their bindings.
pub(super) fn add_policies(config: &TraefikConfig<'_>, objects: &mut ClusterObjects) {
    let value =
        |object: &str| format!("{object}.metadata.?annotations[?('{ANNOTATION_PREFIX}router.' + name)].orValue('')");
    let paths = |object: &str| {
        format!(
            "{object}.spec.?rules.orValue([]).map(r, r.?http.?paths.orValue([]).map(p, r.?host.orValue('') + p.?path.orValue('')))"
        )
    };
    let new = value("object");
    let ingress_rule = format!(
        "request.kind.kind != 'Ingress' || ['middlewares', 'tls.options', 'entrypoints'].all(name, \
         {new}.matches('^(web|websecure|https?|[, ])*$') || oldObject != null && {new} == {} && {} == {})",
        value("oldObject"),
        paths("object"),
        paths("oldObject"),
    );
    let denial = format!(
        "Traefik does not run here, so this change of access rules would not be enforced. Change the Ingresses with the \
         annotation {TRANSLATED_FROM}, then allow such edits: kubectl delete validatingadmissionpolicybinding {ACCESS_POLICY}"
    );
    let class_rule = new_ingress_rule(config);
    let mut rules = vec![INGRESS_ROUTE_RULE, MATCHER_RULE, MIDDLEWARE_RULE, TLS_OPTION_RULE, ingress_rule.as_str()];
    rules.extend(class_rule.as_deref());
    add_policy(objects, ACCESS_POLICY, "Deny", policy_spec(config, &rules, &denial));
    let warning = format!("this edit is not translated; change the Ingresses with the annotation {TRANSLATED_FROM}");
    let rule = format!(
        "variables.unchanged || request.kind.kind == 'Ingress' && !object.metadata.?annotations[?'{REPLACED}'].hasValue()"
    );
    add_policy(objects, EDITS_POLICY, "Warn", policy_spec(config, &[rule.as_str()], &warning));
}

/// If Traefik protected all routes, a new Ingress of its class would lack that protection. ACME solvers need none.
fn new_ingress_rule(config: &TraefikConfig<'_>) -> Option<String> {
    let options = config.all("tlsoptions");
    let is_mutual =
        options.iter().any(|(key, object)| &*key.name == "default" && is_set(at(object, "/spec/clientAuth")));
    let has_defaults = config.has_option(".http.middlewares") || config.has_option(".http.tls.options");
    let classes: Value = config.classes.iter().copied().collect();
    (is_mutual || has_defaults || config.fault.is_some()).then(|| {
        format!(
            "request.kind.kind != 'Ingress' || oldObject != null \
             || object.metadata.?labels[?'acme.cert-manager.io/http01-solver'].hasValue() \
             || !(object.spec.?ingressClassName.orValue(\
             object.metadata.?annotations[?'kubernetes.io/ingress.class'].orValue('')) in {classes})"
        )
    })
}

fn policy_spec(config: &TraefikConfig<'_>, rules: &[&str], message: &str) -> Value {
    // Helm creates a skipped object again. Its paths are already closed.
    let skipped = config.context.options.skip.iter();
    let skipped: Value =
        skipped.map(|key| format!("{}/{}/{}", key.group_plural().1, key.namespace, key.name)).collect();
    let condition = format!(
        "oldObject != null || !((request.resource.resource + '/' + request.namespace + '/' + object.metadata.name) in {skipped})"
    );
    let resources = |groups: &[&str], resources: &[&str]| json!({ "apiGroups": groups, "apiVersions": ["*"], "operations": ["CREATE", "UPDATE"], "resources": resources });
    let validations: Value = rules.iter().map(|rule| json!({ "expression": rule, "message": message })).collect();
    json!({
        "failurePolicy": "Fail",
        "matchConstraints": { "resourceRules": [
            resources(&["traefik.io", LEGACY_GROUP], &["ingressroutes", "middlewares", "tlsoptions", "traefikservices"]),
            resources(&["networking.k8s.io"], &["ingresses"]),
        ] },
        "matchConditions": [{ "name": "not-skipped", "expression": condition }],
        "variables": [{ "name": "unchanged", "expression": "oldObject != null && object.spec == oldObject.spec" }],
        "validations": validations,
    })
}

fn add_policy(objects: &mut ClusterObjects, name: &str, action: &str, spec: Value) {
    let binding = json!({ "policyName": name, "validationActions": [action] });
    for (plural, kind, spec) in [
        ("validatingadmissionpolicies", "ValidatingAdmissionPolicy", spec),
        ("validatingadmissionpolicybindings", "ValidatingAdmissionPolicyBinding", binding),
    ] {
        let object =
            json!({ "apiVersion": format!("{GROUP}/v1"), "kind": kind, "metadata": { "name": name }, "spec": spec });
        objects.insert(object_key(&format!("{plural}.{GROUP}"), "", name), object);
    }
}
