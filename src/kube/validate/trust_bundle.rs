//! Validation of a ClusterTrustBundle and of the `clusterTrustBundle` source of a projected volume.

use std::collections::BTreeMap;

use x509_parser::pem::Pem;

use super::causes::{Causes, Limit};
use super::field::Field;
use super::{names, syntax};
use crate::pem::CERTIFICATE;

const MAX_BUNDLE_BYTES: usize = 1024 * 1024;
const OMITTED: &str = "<value omitted>";

/// Returns the prefix of the names of a signer's bundles, such as `example.com:signer:`.
pub fn name_prefix(signer: &str) -> String {
    format!("{}:", signer.replace('/', ":"))
}

/// Whether `text` is valid as the `trustBundle` of a ClusterTrustBundle.
pub fn is_valid(text: &str) -> bool {
    anchor_errors(text).is_empty()
}

pub(crate) fn bundle(object: &Field, found: &mut Causes) {
    let metadata = object.get("metadata");
    let spec = object.get("spec");
    let name = metadata.get("name");
    let signer = spec.get("signerName");
    let anchors = spec.get("trustBundle");
    for error in name_errors(name.text(), signer.text()) {
        found.invalid(&name, &error);
    }
    if !signer.is_empty() {
        names::signer(&signer, found);
    }
    if anchors.text().len() > MAX_BUNDLE_BYTES {
        return found.too_long(&anchors, MAX_BUNDLE_BYTES);
    }
    for error in anchor_errors(anchors.text()) {
        found.invalid_as(&anchors, OMITTED, &error);
    }
}

/// The caller validates the syntax of the label selector.
pub(crate) fn projection(source: &Field, found: &mut Causes) {
    let name = source.get("name");
    let signer = source.get("signerName");
    let labels = source.get("labelSelector");
    match (name.is_set(), signer.is_set()) {
        (true, true) => found.invalid_whole(source, "only one of name and signerName may be used"),
        (true, false) => {
            if name.is_empty() {
                found.required(&name, "must be a valid object name");
            }
            let signer = name.text().rsplit_once(':').map_or("", |(signer, _)| signer);
            for error in name_errors(name.text(), signer) {
                found.invalid(&name, &format!("not a valid clustertrustbundlename: {error}"));
            }
            if labels.is_set() {
                found.invalid_whole(&labels, "labelSelector must be unset if name is specified");
            }
        }
        (false, true) => {
            if signer.is_empty() {
                found.required(&signer, "must be a valid signer name");
            }
            names::signer(&signer, found);
        }
        (false, false) => found.required(source, "either name or signerName must be specified"),
    }
    let path = source.get("path");
    found.limit(&path, Limit::Required);
    found.syntax(&path, syntax::volume_path);
}

fn name_errors(name: &str, signer: &str) -> Vec<String> {
    if signer.is_empty() && name.contains(':') {
        return vec!["ClusterTrustBundle without signer name must not have \":\" in its name".to_owned()];
    }
    let prefix = if signer.is_empty() { String::new() } else { name_prefix(signer) };
    match name.strip_prefix(&prefix) {
        Some(rest) => syntax::subdomain_name(rest),
        None => vec![format!("ClusterTrustBundle for signerName {signer} must be named with prefix {prefix}")],
    }
}

fn anchor_errors(text: &str) -> Vec<String> {
    let mut errors = Vec::new();
    let mut indexes: BTreeMap<Vec<u8>, Vec<String>> = BTreeMap::new();
    for (index, block) in Pem::iter_from_buffer(text.as_bytes()).enumerate() {
        let Ok(block) = block else {
            errors.push(format!("entry {index} has PEM block headers or is not valid PEM"));
            break;
        };
        match anchor_error(&block) {
            Some(error) => errors.push(format!("entry {index} {error}")),
            None => indexes.entry(block.contents).or_default().push(index.to_string()),
        }
    }
    if !errors.is_empty() {
        return errors;
    }
    if indexes.is_empty() {
        return vec!["at least one trust anchor must be provided".to_owned()];
    }
    let repeated = indexes.values().filter(|indexes| indexes.len() > 1);
    repeated.map(|indexes| format!("duplicate trust anchor (indices [{}])", indexes.join(" "))).collect()
}

fn anchor_error(block: &Pem) -> Option<String> {
    if block.label != CERTIFICATE {
        return Some(format!("has bad block type: {}", block.label));
    }
    match block.parse_x509() {
        Ok(certificate) => (!certificate.is_ca()).then(|| "does not have the CA bit set".to_owned()),
        Err(_) => Some("does not parse as X.509".to_owned()),
    }
}
