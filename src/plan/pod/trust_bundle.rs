//! The file of a `clusterTrustBundle` source in a projected volume.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::ClusterTrustBundleProjection;

use crate::select;
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::pem;
use shoal_kube::validate::trust_bundle::name_prefix;

/// Whether `source` can select the ClusterTrustBundle `name`. The name of a bundle begins with that of its signer.
pub fn may_select(source: &ClusterTrustBundleProjection, name: &str) -> bool {
    source.name.as_deref() == Some(name)
        || source.signer_name.as_deref().is_some_and(|signer| name.starts_with(&name_prefix(signer)))
}

/// Returns the certificates that `source` selects from `bundles`, each once and sorted, so that the file changes only
/// with its content.
///
/// # Errors
/// If a required source selects no bundle, or if a selected bundle is unreadable.
pub fn content(source: &ClusterTrustBundleProjection, bundles: &[Object]) -> Result<String, String> {
    // A source without a selector selects nothing, and an empty selector selects all bundles of the signer.
    let selector = source.label_selector.as_ref().map(select::of_object);
    let is_selected = |bundle: &&Object| {
        may_select(source, &bundle.key.name)
            && (source.name.is_some() || selector.as_ref().is_some_and(|selector| select::matches(selector, bundle)))
    };
    let mut anchors = BTreeSet::new();
    for bundle in bundles.iter().filter(is_selected) {
        let bundle = bundle.value().map_err(|error| error.to_string())?;
        anchors.extend(pem::certificates(text(&bundle, "/spec/trustBundle")));
    }
    if anchors.is_empty() && source.optional != Some(true) {
        return Err(match &source.name {
            Some(name) => format!("clustertrustbundle {name:?} not found"),
            None => "combination of signerName and labelSelector matched zero ClusterTrustBundles".to_owned(),
        });
    }
    Ok(anchors.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use shoal_kube::resource::id;
    use shoal_model::{ObjectKey, Revision};

    fn pem_of(bodies: &[&str]) -> String {
        bodies
            .iter()
            .flat_map(|body| ["-----BEGIN CERTIFICATE-----\n", body, "\n-----END CERTIFICATE-----\n"])
            .collect()
    }

    fn bundle(name: &str, label: &str, bodies: &[&str]) -> Object {
        let object = json!({
            "metadata": { "name": name, "labels": { "state": label } },
            "spec": { "trustBundle": pem_of(bodies) },
        });
        Object::new(ObjectKey::new(id::CLUSTER_TRUST_BUNDLES, "", name), Revision(1), object.to_string().into())
            .unwrap()
    }

    #[test]
    fn trust_bundle_sources_select_by_name_or_by_signer_and_labels() {
        let bundles = [
            bundle("a.b:c:1", "live", &["BBBB", "AAAA"]),
            bundle("a.b:c:2", "old", &["AAAA", "CCCC"]),
            bundle("a.b:cd:1", "live", &["DDDD"]),
            bundle("plain", "live", &["EEEE"]),
        ];
        let live = json!({ "matchLabels": { "state": "live" } });
        for (source, expected) in [
            (json!({ "name": "plain" }), Some(pem_of(&["EEEE"]))),
            (json!({ "name": "missing" }), None),
            (json!({ "name": "missing", "optional": true }), Some(String::new())),
            (json!({ "signerName": "a.b/c", "labelSelector": {} }), Some(pem_of(&["AAAA", "BBBB", "CCCC"]))),
            (json!({ "signerName": "a.b/c", "labelSelector": live }), Some(pem_of(&["AAAA", "BBBB"]))),
            (json!({ "signerName": "a.b/c" }), None),
            (json!({ "signerName": "a.b/c", "optional": true }), Some(String::new())),
        ] {
            let typed = serde_json::from_value(source.clone()).unwrap();
            assert_eq!(content(&typed, &bundles).ok(), expected, "{source}");
        }
    }
}
