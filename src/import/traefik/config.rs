//! Reads Traefik's static configuration from its workload and its Helm values, and looks up its custom resources.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use shoal_kube::decode::{Format, Limits, decode};
use shoal_kube::json::{at, list, text};
use shoal_model::ObjectKey;

use crate::objects::{ClusterObjects, ImportContext, object_key, of_resource};

pub(super) const INGRESSES: &str = "ingresses.networking.k8s.io";
pub(super) const CLASSES: &str = "ingressclasses.networking.k8s.io";
pub(super) const TRAEFIK_CONTROLLER: &str = "traefik.io/ingress-controller";
pub(super) const LEGACY_GROUP: &str = "traefik.containo.us";
/// The prefix of Traefik's annotations.
pub(super) const ANNOTATION_PREFIX: &str = "traefik.ingress.kubernetes.io/";
/// Options with which Traefik has routes or access rules that the API does not show, or ignores some objects.
const OPAQUE_OPTIONS: [&str; 7] = [
    "configfile",
    "providers.file.directory",
    "providers.file.filename",
    "providers.kubernetescrd.labelselector",
    "providers.kubernetescrd.namespaces",
    "providers.kubernetesingress.labelselector",
    "providers.kubernetesingress.namespaces",
];

/// The Traefik installation of the source.
pub(super) struct TraefikConfig<'a> {
    pub context: ImportContext<'a>,
    /// The Deployments and DaemonSets that run Traefik.
    pub workloads: Vec<&'a ObjectKey>,
    /// The names of its IngressClasses.
    pub classes: BTreeSet<&'a str>,
    /// Command-line options, in lower case and without dashes.
    pub options: BTreeMap<String, String>,
    /// `None` if the image's tag does not show it.
    pub major_version: Option<u32>,
    /// Why no route can be translated.
    pub fault: Option<String>,
    /// Its custom resources, those of `traefik.io` first.
    resources: Vec<(&'a ObjectKey, &'a Value)>,
}

impl<'a> TraefikConfig<'a> {
    pub fn read(context: &ImportContext<'a>) -> Self {
        let source = context.source;
        let of_group = |group: &'static str| source.iter().filter(move |(key, _)| key.group_plural().0 == group);
        let mut config = Self {
            context: *context,
            workloads: Vec::new(),
            classes: traefik_classes(source).collect(),
            options: BTreeMap::new(),
            major_version: None,
            fault: None,
            resources: of_group("traefik.io").chain(of_group(LEGACY_GROUP)).collect(),
        };
        if !source.contains_key(&object_key(CLASSES, "", "traefik")) {
            config.classes.insert("traefik");
        }
        for resource in ["helmcharts.helm.cattle.io", "helmchartconfigs.helm.cattle.io"] {
            if let Some(chart) = source.get(&object_key(resource, "kube-system", "traefik")) {
                config.read_values(text(chart, "/spec/valuesContent"));
            }
        }
        for (key, workload) in of_resource(source, "deployments.apps").chain(of_resource(source, "daemonsets.apps")) {
            for container in list(workload, "/spec/template/spec/containers") {
                config.read_container(key, container);
            }
        }
        if let Some(option) = OPAQUE_OPTIONS.iter().find(|option| !config.option(option).is_empty()) {
            config.fault = Some(format!("Traefik's option {option} may restrict it"));
        }
        let service = source.get(&object_key("services", "kube-system", "traefik"));
        if service.is_some_and(|service| !list(service, "/spec/loadBalancerSourceRanges").is_empty()) {
            config.fault = Some("Traefik's Service has loadBalancerSourceRanges".to_owned());
        }
        if config.workloads.len() > 1 {
            config.fault = Some("the source runs more than one Traefik".to_owned());
        }
        config
    }

    pub fn is_installed(&self) -> bool {
        !self.workloads.is_empty() || !self.options.is_empty() || traefik_classes(self.context.source).next().is_some()
    }

    /// Whether the target has an object of the source after the import of `objects`.
    pub fn is_imported(&self, objects: &ClusterObjects, key: &ObjectKey) -> bool {
        let versions = self.context.source.get(key).zip(self.context.target.get(key));
        objects.contains_key(key)
            || versions.is_some_and(|(old, new)| at(old, "/metadata/uid") == at(new, "/metadata/uid"))
    }

    /// The value of an option; empty if it is not set.
    pub fn option(&self, name: &str) -> &str {
        self.options.get(name).map_or("", String::as_str)
    }

    /// An option below `entrypoints.NAME.http`.
    pub fn http_option(&self, entry_point: &str, name: &str) -> &str {
        self.option(&format!("entrypoints.{entry_point}.http.{name}"))
    }

    /// Whether an option whose name contains `part` is set.
    pub fn has_option(&self, part: &str) -> bool {
        self.options.iter().any(|(name, value)| name.contains(part) && !["", "false"].contains(&value.as_str()))
    }

    /// The objects of a custom resource in both API groups.
    pub fn all(&self, plural: &str) -> Vec<(&'a ObjectKey, &'a Value)> {
        self.resources.iter().copied().filter(|(key, _)| key.group_plural().1 == plural).collect()
    }

    /// Traefik 3 ignores the legacy group, and Traefik 2 prefers an object of the same name in the current group.
    pub fn is_ignored(&self, key: &ObjectKey) -> bool {
        let (group, plural) = key.group_plural();
        let current = || object_key(&format!("{plural}.traefik.io"), &key.namespace, &key.name);
        group == LEGACY_GROUP && (self.major_version >= Some(3) || self.context.source.contains_key(&current()))
    }

    /// Resolves `NAME` in `namespace`, or `NAMESPACE-NAME@kubernetescrd`. Returns the key and the `spec`.
    pub fn find(&self, plural: &str, namespace: &str, name: &str) -> Result<(&'a ObjectKey, &'a Value), String> {
        let is_named = |key: &ObjectKey| match name.strip_suffix("@kubernetescrd") {
            Some(id) => id.strip_prefix(&*key.namespace).and_then(|rest| rest.strip_prefix('-')) == Some(&*key.name),
            None => *key.namespace == *namespace && *key.name == *name,
        };
        let named = self.resources.iter().copied().filter(|(key, _)| is_named(key));
        let mut found = named.filter(|(key, _)| key.group_plural().1 == plural && !self.is_ignored(key));
        match (found.next(), found.next()) {
            (Some((key, object)), None) => Ok((key, at(object, "/spec"))),
            _ => Err(format!("{name:?} is missing or ambiguous among the {plural}")),
        }
    }

    /// Resolves a reference with `name` and `namespace` in an object of the namespace `own`.
    pub fn resolve(&self, plural: &str, own: &str, reference: &Value) -> Result<(&'a ObjectKey, &'a Value), String> {
        let namespace = non_empty(text(reference, "/namespace")).unwrap_or(own);
        let (key, spec) = self.find(plural, namespace, text(reference, "/name"))?;
        if *key.namespace != *own && self.option("providers.kubernetescrd.allowcrossnamespace") != "true" {
            return Err(format!("{} is in another namespace, and Traefik lacks allowCrossNamespace", key.name));
        }
        Ok((key, spec))
    }

    fn read_container(&mut self, key: &'a ObjectKey, container: &Value) {
        let image = text(container, "/image").rsplit('/').next().unwrap_or_default();
        let (name, tag) = image.split_once([':', '@']).unwrap_or((image, ""));
        let arguments = [strings(container, "/command"), strings(container, "/args")].concat();
        let is_bundled = &*key.namespace == "kube-system" && text(container, "/name") == "traefik";
        let is_controller = arguments.iter().any(|one| one.to_ascii_lowercase().starts_with("--providers.kubernetes"));
        if !(is_bundled || is_controller || name == "traefik" && key.name.contains("traefik")) {
            return;
        }
        self.workloads.push(key);
        if name.ends_with("traefik") {
            self.major_version = tag.trim_start_matches('v').split('.').next().and_then(|major| major.parse().ok());
        }
        self.read_environment(container);
        self.read_arguments(&arguments);
        let is_config =
            |path: &str| path.trim_end_matches('/') == "/etc/traefik" || path.starts_with("/etc/traefik/traefik.");
        if list(container, "/volumeMounts").iter().any(|mount| is_config(text(mount, "/mountPath"))) {
            self.fault = Some("Traefik's configuration file may restrict it".to_owned());
        }
    }

    /// Reads the values of Traefik's chart, which the workload may not reflect yet.
    fn read_values(&mut self, content: &str) {
        if content.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#')) {
            return;
        }
        let Ok(decoded) = decode(content.as_bytes(), Format::Yaml, Limits::REQUEST) else {
            self.fault = Some("the values of Traefik's chart are not valid YAML".to_owned());
            return;
        };
        let values = &decoded.value;
        for (name, port) in fields(at(values, "/ports")) {
            // Older charts have the HTTP options directly in the port.
            self.flatten(&format!("entrypoints.{name}.http"), port);
            self.flatten(&format!("entrypoints.{name}"), port);
        }
        self.flatten("providers", at(values, "/providers"));
        self.flatten("core", at(values, "/core"));
        self.read_environment(values);
        self.read_arguments(&strings(values, "/globalArguments"));
        self.read_arguments(&strings(values, "/additionalArguments"));
        if is_set(at(values, "/tlsOptions/default/clientAuth")) || self.option("providers.file.enabled") == "true" {
            self.fault = Some("the values of Traefik's chart have client certificates or a file provider".to_owned());
        }
    }

    fn flatten(&mut self, name: &str, value: &Value) {
        let flat = match value {
            Value::Null | Value::Object(_) => {
                fields(value).for_each(|(field, value)| self.flatten(&format!("{name}.{field}"), value));
                return;
            }
            Value::Array(_) => strings(value, "").join(","),
            Value::String(string) => string.clone(),
            other => other.to_string(),
        };
        self.set_option(name, &flat);
    }

    fn read_environment(&mut self, holder: &Value) {
        for variable in list(holder, "/env") {
            if let Some(name) = text(variable, "/name").strip_prefix("TRAEFIK_") {
                self.set_option(&name.replace('_', "."), at(variable, "/value").as_str().unwrap_or("valueFrom"));
            }
        }
    }

    fn read_arguments(&mut self, arguments: &[&str]) {
        for (index, argument) in arguments.iter().enumerate().filter(|(_, argument)| argument.starts_with('-')) {
            let option = argument.trim_start_matches('-');
            let next = arguments.get(index + 1).copied().filter(|next| !next.starts_with('-'));
            let (name, value) = option.split_once('=').unwrap_or((option, next.unwrap_or("true")));
            self.set_option(name.split('[').next().unwrap_or(name), value);
        }
    }

    /// Middlewares accumulate, so that no source of configuration hides those of another.
    fn set_option(&mut self, name: &str, value: &str) {
        let name = name.to_ascii_lowercase();
        let known = if name.ends_with("middlewares") { self.option(&name) } else { "" };
        let added = items(value).filter(|item| items(known).all(|other| other != *item));
        let joined = items(known).chain(added).collect::<Vec<_>>().join(",");
        self.options.insert(name, joined);
    }
}

/// The names of the IngressClasses with Traefik's controller.
pub(super) fn traefik_classes(objects: &ClusterObjects) -> impl Iterator<Item = &str> {
    let classes = of_resource(objects, CLASSES);
    classes.filter(|(_, class)| text(class, "/spec/controller") == TRAEFIK_CONTROLLER).map(|(key, _)| &*key.name)
}

/// The value of one of Traefik's annotations, whose names ignore case; empty if it is absent.
pub(super) fn annotation<'v>(object: &'v Value, name: &str) -> &'v str {
    let is_named = |key: &str| key.strip_prefix(ANNOTATION_PREFIX).is_some_and(|key| key.eq_ignore_ascii_case(name));
    let found = fields(at(object, "/metadata/annotations")).find(|(key, _)| is_named(key));
    found.and_then(|(_, value)| value.as_str()).unwrap_or_default().trim()
}

/// Fails if a field is set that is not in `known`, a list with spaces.
pub(super) fn check_fields(object: &Value, known: &str) -> Result<(), String> {
    let unknown = fields(object).find(|(name, value)| is_set(value) && known.split(' ').all(|one| one != *name));
    unknown.map_or(Ok(()), |(name, _)| Err(format!("the field {name:?} is not supported")))
}

/// Whether a value differs from Go's zero value.
pub(super) fn is_set(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_i64() != Some(0),
        Value::String(string) => !string.is_empty(),
        Value::Array(values) => !values.is_empty(),
        Value::Object(map) => map.values().any(is_set),
    }
}

pub(super) fn fields(object: &Value) -> impl Iterator<Item = (&str, &Value)> {
    object.as_object().into_iter().flatten().map(|(name, value)| (name.as_str(), value))
}

pub(super) fn strings<'v>(object: &'v Value, pointer: &str) -> Vec<&'v str> {
    list(object, pointer).iter().filter_map(Value::as_str).collect()
}

/// The items of a list with commas.
pub(super) fn items(value: &str) -> impl Iterator<Item = &str> {
    value.split(',').map(str::trim).filter(|item| !item.is_empty())
}

pub(super) fn non_empty(value: &str) -> Option<&str> {
    (!value.is_empty()).then_some(value)
}
