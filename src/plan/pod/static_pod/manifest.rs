//! Turns a manifest file into a static pod, with the defaults and checks of the kubelet's `pkg/kubelet/config`.

use std::fmt::Write as _;

use serde_json::{Value, json};

use super::standalone::needed_resource;
use super::{HASH, MIRROR, SOURCE, StaticPod, UID_DIGITS};
use crate::cluster::fencing::{AT_MOST_ONE, FENCED};
use crate::write::set_at;
use shoal_kube::catalog::Catalog;
use shoal_kube::json::{at, list, set, text};
use shoal_kube::kinds::SYSTEM_CLASSES;
use shoal_kube::manifest::{Manifest, ParsedFile};
use shoal_kube::resource::{Resource, id};
use shoal_kube::schema::{self, Fault};
use shoal_kube::{default, no_effect, validate};

/// Maximum number of faults that one error lists.
const MAX_FAULTS: usize = 5;

/// Parses the content of `file` as a pod of `node`. Returns the pod and warnings.
///
/// # Errors
/// If the file does not hold exactly one valid Pod, or the pod needs an API object. The message names the file.
pub fn parse(file: &str, bytes: &[u8], node: &str) -> Result<(StaticPod, Vec<String>), String> {
    let ParsedFile { manifests, mut warnings } = ParsedFile::parse(file, bytes).map_err(|error| error.to_string())?;
    let [Manifest { object, place }] = manifests.as_slice() else {
        return Err(format!("{file}: expected one Pod, found {} objects", manifests.len()));
    };
    let pods = Catalog::built_in().by_id(id::PODS).ok_or("the resource pods is unknown")?;
    let pod = check_schema(pods, object).and_then(|()| complete(pods, object, node));
    let pod = pod.map_err(|cause| format!("{place}: {cause}"))?;
    warnings.extend(no_effect::of(pods, &pod).into_iter().map(|warning| format!("{place}: {warning}")));
    Ok((StaticPod(pod), warnings))
}

/// Unlike a kubelet, this rejects unknown fields: no client is there to report a misspelled one.
fn check_schema(pods: &Resource, object: &Value) -> Result<(), String> {
    let (version, kind) = (text(object, "/apiVersion"), text(object, "/kind"));
    if version != "v1" || kind != "Pod" {
        return Err(format!("expected a Pod of v1, found a {kind} of {version}"));
    }
    if text(object, "/metadata/name").is_empty() {
        return Err("a static pod needs metadata.name".to_owned());
    }
    reject(schema::check(pods.type_name, object).into_iter().map(|finding| match finding.fault {
        Fault::Unknown => format!("unknown field {:?}", finding.path),
        Fault::SwitchedOff => format!("{}: its feature gate is off", finding.path),
        Fault::WrongType(cause) => format!("{}: {cause}", finding.path),
    }))
}

/// Applies the defaults to a manifest and validates the result.
fn complete(pods: &Resource, object: &Value, node: &str) -> Result<Value, String> {
    let namespace = Some(text(object, "/metadata/namespace")).filter(|namespace| !namespace.is_empty());
    let name = format!("{}-{node}", text(object, "/metadata/name"));
    let mut metadata = json!({ "name": name, "namespace": namespace.unwrap_or("default") });
    for field in ["labels", "annotations"] {
        set(&mut metadata, field, at(object, &format!("/metadata/{field}")).clone());
    }
    let mut pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": at(object, "/spec") });
    set_at(&mut pod, &["spec", "nodeName"], node);
    // The hash precedes the defaults, so that a release with other defaults does not restart the pod.
    let uid = hash(&mut pod);
    for (name, value) in [(HASH, uid.as_str()), (SOURCE, "file")] {
        set_at(&mut pod, &["metadata", "annotations", name], value);
    }
    if let Some(annotations) = pod.pointer_mut("/metadata/annotations").and_then(Value::as_object_mut) {
        annotations.remove(MIRROR);
    }
    set_at(&mut pod, &["metadata", "uid"], uid);
    tolerate_node_problems(&mut pod);
    let class = text(&pod, "/spec/priorityClassName");
    if let Some((_, priority, _)) = SYSTEM_CLASSES.iter().find(|(name, ..)| *name == class) {
        set_at(&mut pod, &["spec", "priority"], *priority);
    }
    default::apply(pods, &mut pod);
    default::pod_level_resources(&mut pod);
    check_references(&pod)?;
    reject(validate::create(pods, &pod).into_iter().map(|cause| format!("{}: {}", cause.field, cause.message)))?;
    Ok(pod)
}

/// Comments, formatting, the order of keys and the name of the file do not count.
fn hash(pod: &mut Value) -> String {
    pod.sort_all_objects();
    let digest = ring::digest::digest(&ring::digest::SHA256, pod.to_string().as_bytes());
    digest.as_ref().iter().take(UID_DIGITS / 2).fold(String::new(), |mut hex, byte| {
        let _ = write!(hex, "{byte:02x}");
        hex
    })
}

/// No taint may evict the mirror pod, because the pod would keep running.
fn tolerate_node_problems(pod: &mut Value) {
    let everything = json!({ "operator": "Exists", "effect": "NoExecute" });
    let mut tolerations = list(pod, "/spec/tolerations").to_vec();
    if !tolerations.contains(&everything) {
        tolerations.push(everything);
    }
    set_at(pod, &["spec", "tolerations"], tolerations);
}

fn check_references(pod: &Value) -> Result<(), String> {
    let annotations = at(pod, "/metadata/annotations");
    if let Some(name) = [AT_MOST_ONE, FENCED].into_iter().find(|name| annotations.get(name).is_some()) {
        return Err(format!("static pods run without a quorum, so they may not have the annotation {name}"));
    }
    match needed_resource(at(pod, "/spec")).map_err(|error| error.to_string())? {
        Some(resource) => Err(format!("static pods may not reference {resource}")),
        None => Ok(()),
    }
}

fn reject(faults: impl Iterator<Item = String>) -> Result<(), String> {
    let faults: Vec<String> = faults.take(MAX_FAULTS).collect();
    if faults.is_empty() { Ok(()) } else { Err(format!("invalid pod: {}", faults.join("; "))) }
}
