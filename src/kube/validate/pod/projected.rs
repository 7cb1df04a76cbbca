//! Projected volumes: several sources in one directory, no two files of which have the same path.

use std::collections::BTreeSet;

use super::volumes::{downward_api, keys};
use crate::validate::causes::{Causes, Limit};
use crate::validate::field::Field;
use crate::validate::{pod_certificate, selector, syntax, trust_bundle};

/// A token must live as long, and may not live longer, in seconds.
const TOKEN_SECONDS_MIN: i64 = 600;
const TOKEN_SECONDS_MAX: i64 = 1 << 32;

const KINDS: [&str; 6] =
    ["secret", "configMap", "downwardAPI", "serviceAccountToken", "clusterTrustBundle", "podCertificate"];

/// All sources of a volume.
pub fn sources(volume: &Field, found: &mut Causes) {
    let mut paths = BTreeSet::new();
    for source in volume.get("sources").items() {
        let given: Vec<_> = KINDS.into_iter().filter(|kind| source.get(kind).is_set()).collect();
        for kind in &given {
            let projection = source.get(kind);
            match *kind {
                "secret" | "configMap" => {
                    found.limit(&projection.get("name"), Limit::Required);
                    keys(&projection, found);
                }
                "downwardAPI" => downward_api(&projection, found),
                "clusterTrustBundle" => {
                    trust_bundle::projection(&projection, found);
                    if !projection.get("name").is_set() && projection.get("signerName").is_set() {
                        selector::selector(&projection.get("labelSelector"), found);
                    }
                }
                "podCertificate" => pod_certificate::projection(&projection, found),
                _ => token(volume, &projection, found),
            }
            let own = pod_certificate::PATHS.into_iter().chain((*kind == "clusterTrustBundle").then_some("path"));
            for path in own.map(|name| projection.get(name).text()) {
                if !path.is_empty() && !paths.insert(path) {
                    found.invalid_as(volume, path, "conflicting duplicate paths");
                }
            }
            let named = projection.get("name");
            let items = projection.get("items");
            for path in items.items().map(|item| item.get("path").text()) {
                if !path.is_empty() && !paths.insert(path) {
                    let told = if named.is_empty() { path } else { named.text() };
                    found.invalid_as(volume, told, "conflicting duplicate paths");
                }
            }
        }
        if given.len() > 1 {
            found.forbidden(&source, "may not specify more than 1 volume type per source");
        }
    }
}

fn token(volume: &Field, token: &Field, found: &mut Causes) {
    let lifetime = token.get("expirationSeconds");
    let seconds = lifetime.int().unwrap_or(0);
    if seconds < TOKEN_SECONDS_MIN {
        found.invalid(&lifetime, "may not specify a duration less than 10 minutes");
    } else if seconds > TOKEN_SECONDS_MAX {
        found.invalid(&lifetime, "may not specify a duration larger than 2^32 seconds");
    }
    // Kubernetes tells it on the volume.
    let (told, path) = (volume.get("path"), token.get("path"));
    if path.is_empty() {
        found.required(&told, "");
    }
    found.syntax_of(&told, path.text(), syntax::volume_path);
}
