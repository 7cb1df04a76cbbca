//! The environment of a container: services, `envFrom`, `env` with `$(VAR)` expansion; and expanded commands.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, EnvFromSource, EnvVarSource, Pod, Service};

use super::containers;
use super::fields::SpecInputs;
use super::source_cache::{SourceCache, SourceKind};
use shoal_model::{CollectTree as _, ObjectKey};

/// Name and namespace of the service that every container is told of.
const API_SERVICE: (&str, &str) = ("kubernetes", "default");
/// Limit for the expanded environment, command, arguments and `subPathExpr` of one container. Linux's `execve` accepts
/// at most 6 MiB. The margin is for variables that later definitions replace.
const MAX_EXPANDED_BYTES: usize = 16 << 20;
/// Counted for each variable in addition to its name and value. `execve` counts 10 bytes.
const VARIABLE_BYTES: usize = 16;

/// Counts the bytes that the expansions of one container have produced.
#[derive(Debug, Default)]
pub struct EnvBudget {
    used_bytes: usize,
}

impl EnvBudget {
    fn charge(&mut self, bytes: usize) -> Result<(), String> {
        self.used_bytes += bytes;
        if self.used_bytes <= MAX_EXPANDED_BYTES {
            return Ok(());
        }
        let limit = MAX_EXPANDED_BYTES >> 20;
        Err(format!("the container's environment, command, args and subPathExpr exceed the limit of {limit} MiB"))
    }
}

/// What a container finds in its environment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Environment {
    /// Names and values, sorted by name (a later definition of a name replaces an earlier one).
    pub variables: Vec<(String, String)>,
    /// In words for the pod's owner, which keys of `envFrom` cannot be names.
    pub skipped: Vec<String>,
}

/// The environment of `container`.
///
/// # Errors
/// Why the container cannot be made yet (`CreateContainerConfigError`).
pub fn of(container: &Container, facts: &SpecInputs<'_>, budget: &mut EnvBudget) -> Result<Environment, String> {
    let services = service_variables(facts)?;
    let (mut own, mut skipped) = (BTreeMap::new(), Vec::new());
    let mut cache = SourceCache::default();
    for source in container.env_from.iter().flatten() {
        skipped.extend(from_source(source, facts, &mut cache, budget, &mut own)?);
    }
    for variable in container.env.iter().flatten() {
        let value = if let Some(source) = &variable.value_from {
            let Some(value) = from_reference(source, container, facts, &mut cache)? else { continue };
            budget.charge(value.len())?;
            value
        } else {
            let text = variable.value.as_deref().unwrap_or_default();
            expand(text, |name| own.get(name).or_else(|| services.get(name)).map(String::as_str), budget)?
        };
        budget.charge(VARIABLE_BYTES + variable.name.len())?;
        own.insert(variable.name.clone(), value);
    }
    let mut all = services;
    all.extend(own);
    Ok(Environment { variables: all.into_iter().collect(), skipped })
}

/// Whether a container of `pod` has something of its environment from the object at `key`.
pub fn refers_to(pod: &Pod, key: &ObjectKey) -> bool {
    if pod.metadata.namespace.as_deref() != Some(&*key.namespace) {
        return false;
    }
    let is_map = key.is(shoal_kube::resource::id::CONFIG_MAPS);
    let added = super::ephemeral::containers(pod);
    containers::all_slots(pod, &added).any(|slot| {
        let sources = slot.container.env_from.iter().flatten();
        let mut whole = sources.filter_map(|source| {
            if is_map {
                source.config_map_ref.as_ref().map(|named| named.name.as_str())
            } else {
                source.secret_ref.as_ref().map(|named| named.name.as_str())
            }
        });
        let sources = slot.container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref());
        let mut single = sources.filter_map(|source| {
            if is_map {
                source.config_map_key_ref.as_ref().map(|named| named.name.as_str())
            } else {
                source.secret_key_ref.as_ref().map(|named| named.name.as_str())
            }
        });
        whole.any(|name| name == &*key.name) || single.any(|name| name == &*key.name)
    })
}

/// Expands `$(VAR)` in each of `words`; `$$` is a dollar sign, and what is not known stays as it is written.
///
/// # Errors
/// If the result exceeds the budget.
pub fn expand_all(words: &[String], env: &[(String, String)], budget: &mut EnvBudget) -> Result<Vec<String>, String> {
    let env: BTreeMap<&str, &str> = env.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect_tree();
    words.iter().map(|word| expand(word, |name| env.get(name).copied(), budget)).collect()
}

/// Expands `$(VAR)` in `text`.
///
/// # Errors
/// If the result exceeds the budget.
pub fn expand<'v>(
    text: &str,
    lookup: impl Fn(&str) -> Option<&'v str>,
    budget: &mut EnvBudget,
) -> Result<String, String> {
    let mut out = String::with_capacity(text.len());
    let mut push = |part: &str| budget.charge(part.len()).map(|()| out.push_str(part));
    // Searching the text after the last `)` for each `$(` in it would be quadratic.
    let tail_bytes = text.rsplit_once(')').map_or(text, |(_, tail)| tail).len();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        push(before)?;
        let reference = after.strip_prefix('(').filter(|after| after.len() > tail_bytes);
        if let Some((name, after)) = reference.and_then(|after| after.split_once(')')) {
            match lookup(name) {
                Some(value) => push(value)?,
                None => push(&format!("$({name})"))?,
            }
            rest = after;
        } else {
            push("$")?;
            rest = after.strip_prefix('$').unwrap_or(after);
        }
    }
    push(rest)?;
    Ok(out)
}

fn from_reference(
    source: &EnvVarSource,
    container: &Container,
    facts: &SpecInputs<'_>,
    cache: &mut SourceCache,
) -> Result<Option<String>, String> {
    let namespace = facts.namespace();
    if let Some(field) = &source.field_ref {
        return facts.field(&field.field_path).map(Some);
    }
    if let Some(resource) = &source.resource_field_ref {
        return facts.resource(resource, Some(container)).map(Some);
    }
    let (kind, noun, name, key, optional) = match (&source.config_map_key_ref, &source.secret_key_ref) {
        (Some(map), _) => (SourceKind::ConfigMapText, "ConfigMap", &map.name, &map.key, map.optional),
        (_, Some(secret)) => (SourceKind::Secret, "Secret", &secret.name, &secret.key, secret.optional),
        _ => return Err("the source of the variable is not supported".to_owned()),
    };
    let optional = optional == Some(true);
    match cache.get(kind, name, optional, facts)?.and_then(|data| data.get(key)) {
        Some(value) => Ok(Some(text(value))),
        None if optional => Ok(None),
        None => Err(format!("couldn't find key {key} in {noun} {namespace}/{name}")),
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Answers what to tell the pod's owner of keys that were left out.
fn from_source(
    source: &EnvFromSource,
    facts: &SpecInputs<'_>,
    cache: &mut SourceCache,
    budget: &mut EnvBudget,
    out: &mut BTreeMap<String, String>,
) -> Result<Vec<String>, String> {
    let prefix = source.prefix.as_deref().unwrap_or_default();
    let namespace = facts.namespace();
    let mut skipped = Vec::new();
    let map = source.config_map_ref.iter().map(|map| (SourceKind::ConfigMapText, "configMap", &map.name, map.optional));
    let secret = source.secret_ref.iter().map(|secret| (SourceKind::Secret, "secret", &secret.name, secret.optional));
    for (kind, noun, name, optional) in map.chain(secret) {
        let mut keys = Vec::new();
        for (key, value) in cache.get(kind, name, optional == Some(true), facts)?.into_iter().flatten() {
            let key = format!("{prefix}{key}");
            let value = text(value);
            budget.charge(VARIABLE_BYTES + key.len() + value.len())?;
            if is_name(&key) {
                out.insert(key, value);
            } else {
                keys.push(key);
            }
        }
        if !keys.is_empty() {
            skipped.push(format!(
                "Keys [{}] from the EnvFrom {noun} {namespace}/{name} were skipped since they are considered invalid \
                 environment variable names.",
                keys.join(", ")
            ));
        }
    }
    Ok(skipped)
}

/// What Kubernetes takes for the name of a variable: characters of ASCII that print, but for `=`.
fn is_name(name: &str) -> bool {
    !name.is_empty() && name.bytes().all(|byte| matches!(byte, b' '..=b'~') && byte != b'=')
}

/// Variables that tell of services: those of the pod's namespace where `enableServiceLinks` allows it, and always the
/// cluster's API.
fn service_variables(facts: &SpecInputs<'_>) -> Result<BTreeMap<String, String>, String> {
    let mut out = BTreeMap::new();
    let links = facts.pod.spec.as_ref().and_then(|spec| spec.enable_service_links).unwrap_or(true);
    for service in facts.sources.services(API_SERVICE.1)? {
        if service.metadata.name.as_deref() == Some(API_SERVICE.0) {
            service_into(&service, &mut out);
        }
    }
    if links {
        for service in facts.sources.services(facts.namespace())? {
            service_into(&service, &mut out);
        }
    }
    Ok(out)
}

fn service_into(service: &Service, out: &mut BTreeMap<String, String>) {
    let Some(spec) = &service.spec else { return };
    let Some(ip) = spec.cluster_ip.as_deref().filter(|ip| !ip.is_empty() && *ip != "None") else { return };
    let ports = spec.ports.as_deref().unwrap_or_default();
    let Some(first) = ports.first() else { return };
    let upper = |text: &str| text.to_uppercase().replace('-', "_");
    let name = upper(service.metadata.name.as_deref().unwrap_or_default());
    let host = if ip.contains(':') { format!("[{ip}]") } else { ip.to_owned() };
    let mut put = |suffix: String, value: String| out.insert(format!("{name}_{suffix}"), value);
    put("SERVICE_HOST".into(), ip.to_owned());
    put("SERVICE_PORT".into(), first.port.to_string());
    for (index, port) in ports.iter().enumerate() {
        if let Some(port_name) = port.name.as_deref().filter(|name| !name.is_empty()) {
            put(format!("SERVICE_PORT_{}", upper(port_name)), port.port.to_string());
        }
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let url = format!("{}://{host}:{}", protocol.to_lowercase(), port.port);
        if index == 0 {
            put("PORT".into(), url.clone());
        }
        let prefix = format!("PORT_{}_{protocol}", port.port);
        put(prefix.clone(), url);
        put(format!("{prefix}_PROTO"), protocol.to_lowercase());
        put(format!("{prefix}_PORT"), port.port.to_string());
        put(format!("{prefix}_ADDR"), ip.to_owned());
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::{ConfigMap, Secret};
    use serde_json::json;

    use super::*;
    use crate::pod::fields::Sources;

    /// One config map with a good key and bad ones.
    struct Map;

    impl Sources for Map {
        fn config_map(&self, _: &str, _: &str) -> Result<Option<ConfigMap>, String> {
            let data = json!({ "data": { "GOOD.one": "1", "a=b": "2", "line\nbreak": "3" } });
            serde_json::from_value(data).map(Some).map_err(|error| error.to_string())
        }

        fn secret(&self, _: &str, _: &str) -> Result<Option<Secret>, String> {
            Ok(None)
        }

        fn token(&self, _: &str, _: i64) -> Result<String, String> {
            Err("none".into())
        }

        fn services(&self, _: &str) -> Result<Vec<Service>, String> {
            Ok(Vec::new())
        }
    }

    #[test]
    fn keys_that_cannot_be_names_are_left_out_and_told() {
        let container = json!({ "name": "a", "envFrom": [{ "prefix": "P_", "configMapRef": { "name": "m" } }],
            "env": [{ "name": "X", "valueFrom": { "secretKeyRef": { "name": "s", "key": "k", "optional": true } } }] });
        let pod = json!({ "metadata": { "namespace": "n" }, "spec": { "containers": [container] } });
        let pod: Pod = serde_json::from_value(pod).unwrap();
        let facts =
            SpecInputs { pod: &pod, node_ips: &[], pod_ips: &[], allocatable: Default::default(), sources: &Map };
        let found = of(&pod.spec.as_ref().unwrap().containers[0], &facts, &mut EnvBudget::default()).unwrap();
        assert_eq!(found.variables, [("P_GOOD.one".to_owned(), "1".to_owned())]);
        assert_eq!(found.skipped.len(), 1, "{found:?}");
        assert!(
            found.skipped[0].starts_with("Keys [P_a=b, P_line\nbreak] from the EnvFrom configMap n/m"),
            "{found:?}"
        );

        use shoal_kube::resource::id;
        let named = |what, namespace: &str, name: &str| refers_to(&pod, &ObjectKey::new(what, namespace, name));
        assert!(named(id::CONFIG_MAPS, "n", "m") && named(id::SECRETS, "n", "s"));
        assert!(
            !named(id::CONFIG_MAPS, "n", "s") && !named(id::CONFIG_MAPS, "o", "m") && !named(id::SECRETS, "n", "m")
        );
    }
}
