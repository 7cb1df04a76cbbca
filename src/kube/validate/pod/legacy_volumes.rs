//! Rules of the volume sources that are older than CSI.

use std::sync::LazyLock;

use regex::Regex;

use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::syntax;

pub const LUN: Limit = Limit::Between(0, 255);
const TENANT_MAX: usize = 64;

/// The source of a persistent volume: `rule` is that of pods, and what it refers to has a namespace.
pub fn persistent(kind: &str, source: &Field, rule: Option<fn(&Field, &mut Causes)>, found: &mut Causes) {
    if kind == "iscsi" {
        iscsi_names(source, "", found);
        return named_secret(source, found);
    }
    rule.into_iter().for_each(|rule| rule(source, found));
    let (secret, of_secret, of_endpoints) =
        (source.get("secretRef"), source.get("secretNamespace"), source.get("endpointsNamespace"));
    match kind {
        "cinder" | "storageos" if secret.is_set() => found.limit(&secret.get("namespace"), Limit::Required),
        "azureFile" if of_secret.is_set() => found.limit(&of_secret, Limit::Required),
        "glusterfs" if of_endpoints.value() == "" => {
            found.invalid(&of_endpoints, "if the endpointnamespace is set, it must be a valid namespace name");
        }
        _ => found.limit(&of_endpoints, Limit::Text(syntax::label_name)),
    }
}

pub fn partition(source: &Field, found: &mut Causes) {
    found.limit(&source.get("partition"), Limit::Between(1, 255));
}

pub fn iscsi(source: &Field, found: &mut Causes) {
    iscsi_names(source, " starting with iqn, eui, or naa", found);
}

fn iscsi_names(source: &Field, hint: &str, found: &mut Causes) {
    const FORMS: &str =
        r"^(iqn\.[0-9]{4}-[0-9]{2}\.[-.[:alnum:]]+:[^,;*&$|[:space:]]+|eui.[[:alnum:]]{16}|naa.[[:alnum:]]{32})$";
    static NAME: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new(FORMS).ok());
    let (target, initiator) =
        (source.get("iqn"), source.get("initiatorname").holding(source.get("initiatorName").value()));
    for (name, is_given) in [(target, !target.is_empty()), (initiator, initiator.is_set())] {
        if is_given && !NAME.as_ref().is_some_and(|form| form.is_match(name.text())) {
            let hint = if matches!(name.text().get(..3), Some("iqn" | "eui" | "naa")) { "" } else { hint };
            found.invalid(&name, &format!("must be valid format{hint}"));
        }
    }
    let secret = source.get("secretRef");
    if ["chapAuthDiscovery", "chapAuthSession"].iter().any(|name| source.get(name).is_true()) && !secret.is_set() {
        found.required(&secret, "");
    }
}

pub fn quobyte(source: &Field, found: &mut Causes) {
    const PAIRS: &str = "must be a host:port pair or multiple pairs separated by commas";
    let (registry, tenant) = (source.get("registry"), source.get("tenant"));
    if registry.is_empty() {
        found.required(&registry, PAIRS);
    } else if tenant.text().len() > TENANT_MAX {
        found.required(&tenant, "must be a UUID and may not exceed a length of 64 characters");
    } else if !registry.text().split(',').all(|pair| pair.contains(':')) {
        found.invalid(&registry, PAIRS);
    }
    found.limit(&source.get("volume"), Limit::Required);
}

pub fn azure_disk(source: &Field, found: &mut Causes) {
    const MANAGED: &str =
        "/subscriptions/{sub-id}/resourcegroups/{group-name}/providers/microsoft.compute/disks/{disk-id}";
    const BLOB: &str = "https://{account-name}.blob.core.windows.net/{container-name}/{disk-name}.vhd";
    let (uri, form) = (source.get("diskURI"), if source.get("kind").text() == "Managed" { MANAGED } else { BLOB });
    if !uri.text().starts_with(form.split('{').next().unwrap_or(form)) {
        found.not_supported(&uri, &[form]);
    }
}

pub fn flocker(source: &Field, found: &mut Causes) {
    let (name, uuid) = (source.get("datasetName"), source.get("datasetUUID"));
    match (name.is_empty(), uuid.is_empty()) {
        (true, true) => found.required(source, "one of datasetName and datasetUUID is required"),
        (false, false) => {
            found.invalid_as(source, "resource", "datasetName and datasetUUID can not be specified simultaneously");
        }
        _ => {}
    }
    if name.text().contains('/') {
        found.invalid(&name, "must not contain '/'");
    }
}

pub fn named_secret(source: &Field, found: &mut Causes) {
    let secret = source.get("secretRef");
    if secret.is_set() {
        found.limit(&secret.get("name"), Limit::Required);
    }
}

pub fn fibre_channel(source: &Field, found: &mut Causes) {
    let (names, ids, lun) = (source.get("targetWWNs"), source.get("wwids"), source.get("lun"));
    match (names.is_empty(), ids.is_empty()) {
        (true, true) => found.required(&names, "must specify either targetWWNs or wwids, but not both"),
        (false, false) => found.invalid(&names, "targetWWNs and wwids can not be specified simultaneously"),
        _ => {}
    }
    if !names.is_empty() && !lun.is_set() {
        found.required(&lun, "lun is required if targetWWNs is specified");
    }
    if !names.is_empty() {
        found.limit(&lun, LUN);
    }
}

pub fn flex_volume(source: &Field, found: &mut Causes) {
    for (key, option) in source.get("options").entries() {
        let domain = format!(".{}", key.split('/').next().unwrap_or_default().to_lowercase());
        if [".kubernetes.io", ".k8s.io"].iter().any(|reserved| domain.ends_with(reserved)) {
            found.invalid_as(&option, key, "kubernetes.io and k8s.io namespaces are reserved");
        }
    }
}
