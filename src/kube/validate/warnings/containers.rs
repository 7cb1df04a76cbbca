//! Containers: variables that hide each other, fractions of bytes, annotations that fields have taken the place of.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Warnings, whole_bytes};
use crate::validate::field::Field;
use crate::validate::pod::each_container;

const SECCOMP_POD: &str = "seccomp.security.alpha.kubernetes.io/pod";
const SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";
const APPARMOR: &str = "container.apparmor.security.beta.kubernetes.io/";
const SECCOMP_IS_A_FIELD: &str = "non-functional in v1.27+; use the \"seccompProfile\" field instead";
const APPARMOR_IS_A_FIELD: &str = "deprecated since v1.30; use the \"appArmorProfile\" field instead";

/// All containers of a pod, with its annotations.
pub fn containers(annotations: &Field, spec: &Field, found: &mut Warnings) {
    let context = spec.get("securityContext");
    let of_pod = annotations.entry(SECCOMP_POD);
    if of_pod.is_set() && !context.get("seccompProfile").is_set() {
        found.of(&of_pod, SECCOMP_IS_A_FIELD);
    }
    each_container(spec, |container| {
        if !annotations.is_empty() {
            profiles(container, annotations, &context, found);
        }
        let resources = container.get("resources");
        for resource in ["memory", "ephemeral-storage"] {
            for list in ["limits", "requests"] {
                whole_bytes(&resources.get(list).entry(resource), found);
            }
        }
        variables(&container.get("env"), found);
    });
}

fn profiles(container: &Field, annotations: &Field, of_pod: &Field, found: &mut Warnings) {
    let (name, context) = (container.get("name").text(), container.get("securityContext"));
    let key = format!("{SECCOMP}{name}");
    let seccomp = annotations.entry(&key);
    if seccomp.is_set() && !context.get("seccompProfile").is_set() {
        found.of(&seccomp, SECCOMP_IS_A_FIELD);
    }
    let key = format!("{APPARMOR}{name}");
    let apparmor = annotations.entry(&key);
    if apparmor.is_set()
        && !context.get("appArmorProfile").is_set()
        && apparmor_field(apparmor.text()).as_ref() != Some(of_pod.get("appArmorProfile").value())
    {
        found.of(&apparmor, APPARMOR_IS_A_FIELD);
    }
}

/// The field that says what an annotation says.
fn apparmor_field(annotation: &str) -> Option<Value> {
    match annotation {
        "unconfined" => Some(json!({ "type": "Unconfined" })),
        "runtime/default" => Some(json!({ "type": "RuntimeDefault" })),
        text => {
            let profile = text.strip_prefix("localhost/").filter(|profile| !profile.is_empty())?;
            Some(json!({ "type": "Localhost", "localhostProfile": profile }))
        }
    }
}

/// A later variable hides an earlier one of its name, unless it is made of that.
fn variables(variables: &Field, found: &mut Warnings) {
    let mut known = BTreeSet::new();
    for variable in variables.items() {
        let name = variable.get("name").text();
        if known.insert(name) {
            continue;
        }
        let value = variable.get("value").text();
        let earlier = format!("$({name})");
        let is_made_of_it = value != earlier && value.contains(&earlier) && !variable.get("valueFrom").is_set();
        if !is_made_of_it {
            found.of(
                &variable,
                &format!("hides previous definition of {name:?}, which may be dropped when using apply"),
            );
        }
    }
}
